//! Builds the API's create request from the flags of `run` and `create`. The functions are pure,
//! except that they read the files which flags name.

use anyhow::{Context as _, bail};
use serde_json::{Map, Value, json};
use shoal_cli_client::look::{Look as _, set, set_list, set_some};
use shoal_proto::extension::host::LIMIT_BANDWIDTH;
use shoal_proto::spec::Device;

use super::devices;
use super::options::ContainerOptions;
use crate::commands::service::spec::{healthcheck, parse_all};
use crate::parse::optional::given;
use crate::parse::{csv, limit, pair, port, size, volume};

/// Standard streams of a container that the command line attaches to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attached {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
}

impl ContainerOptions {
    /// Returns the streams to attach to. A detached container has none.
    pub(crate) fn attached(&self, detach: bool) -> Attached {
        if detach {
            return Attached {
                stdin: false,
                stdout: false,
                stderr: false,
            };
        }

        if self.attach.is_empty() {
            return Attached {
                stdin: self.interactive,
                stdout: true,
                stderr: true,
            };
        }

        let named = |stream: &str| {
            self.attach
                .iter()
                .any(|name| name.eq_ignore_ascii_case(stream))
        };

        Attached {
            stdin: self.interactive || named("stdin"),
            stdout: named("stdout"),
            stderr: named("stderr"),
        }
    }

    /// Returns the body of the create request.
    pub(crate) fn body(
        &self,
        image: &str,
        command: &[String],
        attached: Attached,
    ) -> anyhow::Result<Value> {
        if self.rm && self.restart != "no" && !self.restart.is_empty() {
            bail!("conflicting options: cannot specify both --restart and --rm");
        }

        let mut body = json!({
            "Image": image,
            "AttachStdin": attached.stdin,
            "AttachStdout": attached.stdout,
            "AttachStderr": attached.stderr,
            "OpenStdin": self.interactive,
            "StdinOnce": self.interactive && attached.stdin,
            "Tty": self.tty,
            "Env": pair::environment(&self.env, &self.env_file)?,
            "Cmd": if command.is_empty() { Value::Null } else { json!(command) },
            "Labels": self.labels()?,
            "HostConfig": {},
        });
        set_some(&mut body, "User", self.security.user.clone());
        set_some(&mut body, "WorkingDir", self.workdir.clone());
        // As in docker, an empty text resets the image's entry point.
        set_some(
            &mut body,
            "Entrypoint",
            self.entrypoint.as_ref().map(|command| json!([command])),
        );
        set_some(&mut body, "StopSignal", self.stop_signal.clone());
        set_some(&mut body, "StopTimeout", self.stop_timeout);
        set_some(
            &mut body,
            "Healthcheck",
            healthcheck(None, &self.health)?.map(|check| json!(check)),
        );
        self.ports(&mut body)?;
        self.storage(&mut body)?;
        self.networks(&mut body)?;
        let host = &mut body["HostConfig"];
        self.limits(host);
        self.block_io(host)?;
        self.security(host)?;
        self.host(host)?;
        Ok(body)
    }

    fn labels(&self) -> anyhow::Result<Map<String, Value>> {
        let mut labels = Map::new();
        for file in &self.label_file {
            labels.extend(pair::map(&pair::lines_of(file)?));
        }
        labels.extend(pair::map(&self.label));
        if let Some(limit) = self.limits.limit_bandwidth {
            labels.insert(LIMIT_BANDWIDTH.to_owned(), limit.to_string().into());
        }
        Ok(labels)
    }

    fn ports(&self, body: &mut Value) -> anyhow::Result<()> {
        let mut exposed = Map::new();
        let mut bindings = Map::<String, Value>::new();
        for flag in &self.publish {
            for mapping in port::mappings(flag).map_err(anyhow::Error::msg)? {
                let key = format!("{}/{}", mapping.container_port, mapping.protocol);
                exposed.insert(key.clone(), json!({}));
                let binding = json!({"HostIp": mapping.host_ip, "HostPort": mapping.host_port});
                if let Value::Array(list) = bindings.entry(key).or_insert_with(|| json!([])) {
                    list.push(binding);
                }
            }
        }

        for flag in &self.expose {
            for key in port::exposed(flag).map_err(anyhow::Error::msg)? {
                exposed.insert(key, json!({}));
            }
        }

        if !exposed.is_empty() {
            set(body, "ExposedPorts", exposed);
        }

        if !bindings.is_empty() {
            set(body, "HostConfig.PortBindings", bindings);
        }

        if self.publish_all {
            set(body, "HostConfig.PublishAllPorts", true);
        }

        Ok(())
    }

    fn storage(&self, body: &mut Value) -> anyhow::Result<()> {
        let mut anonymous = Map::new();
        let mut binds = Vec::new();
        for flag in &self.volume {
            match volume::volume(flag).map_err(anyhow::Error::msg)? {
                volume::Volume::Anonymous(path) => drop(anonymous.insert(path, json!({}))),
                volume::Volume::Bind(bind) if binds.contains(&bind) => {}
                volume::Volume::Bind(bind) => binds.push(bind),
            }
        }

        if !anonymous.is_empty() {
            set(body, "Volumes", anonymous);
        }

        set_list(body, "HostConfig.Binds", binds);
        let mounts = Vec::from_iter(self.mount.iter().map(|mount| json!(mount)));
        set_list(body, "HostConfig.Mounts", mounts);
        set_list(body, "HostConfig.VolumesFrom", self.volumes_from.clone());
        set_some(body, "HostConfig.VolumeDriver", self.volume_driver.clone());
        if !self.tmpfs.is_empty() {
            let split = |flag: &String| {
                let (path, options) = flag.split_once(':').unwrap_or((flag, ""));
                (path.to_owned(), Value::from(options))
            };
            set(
                body,
                "HostConfig.Tmpfs",
                self.tmpfs.iter().map(split).collect::<Map<_, _>>(),
            );
        }

        if !self.storage_opt.is_empty() {
            set(body, "HostConfig.StorageOpt", pair::map(&self.storage_opt));
        }

        Ok(())
    }

    /// Refuses the options that need `--network`.
    fn check_default_network(&self) -> anyhow::Result<()> {
        let options = &self.network;
        if given(options.ip.as_ref()).is_some()
            || given(options.ip6.as_ref()).is_some()
            || !options.network_alias.is_empty()
        {
            bail!("--ip, --ip6 and --network-alias need --network with a user-defined network");
        }
        if !options.link_local_ip.is_empty() {
            bail!("--link-local-ip needs --network");
        }
        Ok(())
    }

    fn networks(&self, body: &mut Value) -> anyhow::Result<()> {
        let options = &self.network;
        set_some(body, "Hostname", options.hostname.clone());
        set_some(body, "Domainname", options.domainname.clone());
        set_list(body, "HostConfig.Dns", options.dns.clone());
        set_list(body, "HostConfig.DnsOptions", options.dns_option.clone());
        set_list(body, "HostConfig.DnsSearch", options.dns_search.clone());
        let hosts = options.add_host.iter();
        let hosts = hosts.map(|(name, address)| format!("{name}:{address}"));
        set_list(body, "HostConfig.ExtraHosts", hosts.collect());
        set_list(body, "HostConfig.Links", options.link.clone());
        let mut endpoints = Map::new();
        let mut mode = None;
        for (index, flag) in options.network.iter().enumerate() {
            let (name, mut endpoint) = endpoint(flag)?;
            if index == 0 {
                let mut aliases = endpoint.texts("Aliases");
                aliases.extend_from_slice(&options.network_alias);
                set_list(&mut endpoint, "Aliases", aliases);
                set_some(
                    &mut endpoint,
                    "IPAMConfig.IPv4Address",
                    given(options.ip.as_ref()).map(ToString::to_string),
                );
                set_some(
                    &mut endpoint,
                    "IPAMConfig.IPv6Address",
                    given(options.ip6.as_ref()).map(ToString::to_string),
                );
                set_list(
                    &mut endpoint,
                    "IPAMConfig.LinkLocalIPs",
                    options.link_local_ip.clone(),
                );
                set_some(&mut endpoint, "MacAddress", options.mac_address.clone());
                mode = Some(name.clone());
            }
            let special = ["none", "host", "default"].contains(&name.as_str())
                || name.starts_with("container:");
            if special && options.network.len() > 1 {
                bail!(
                    "conflicting options: cannot attach both user-defined and non-user-defined \
                     network-modes"
                );
            }
            if endpoints.insert(name.clone(), endpoint).is_some() {
                bail!("network {name:?} is specified multiple times");
            }
        }

        if mode.is_none() {
            self.check_default_network()?;
            if let Some(address) = &options.mac_address {
                endpoints.insert("default".to_owned(), json!({"MacAddress": address}));
            }
        }

        set(
            body,
            "HostConfig.NetworkMode",
            mode.unwrap_or_else(|| "default".to_owned()),
        );
        endpoints.retain(|_, endpoint| {
            endpoint
                .as_object()
                .is_some_and(|fields| !fields.is_empty())
                || options.network.len() > 1
        });
        if !endpoints.is_empty() {
            set(body, "NetworkingConfig.EndpointsConfig", endpoints);
        }

        Ok(())
    }

    fn limits(&self, host: &mut Value) {
        let options = &self.limits;

        set_some(host, "Memory", options.memory);
        set_some(host, "MemoryReservation", options.memory_reservation);
        set_some(host, "MemorySwap", options.memory_swap);
        set_some(host, "MemorySwappiness", options.memory_swappiness);
        set_some(
            host,
            "OomKillDisable",
            options.oom_kill_disable.then_some(true),
        );
        set_some(host, "OomScoreAdj", options.oom_score_adj);
        set_some(host, "NanoCpus", options.cpus);
        set_some(host, "CpuShares", options.cpu_shares);
        set_some(host, "CpuPeriod", options.cpu_period);
        set_some(host, "CpuQuota", options.cpu_quota);
        set_some(host, "CpuRealtimePeriod", options.cpu_rt_period);
        set_some(host, "CpuRealtimeRuntime", options.cpu_rt_runtime);
        set_some(host, "CpusetCpus", options.cpuset_cpus.clone());
        set_some(host, "CpusetMems", options.cpuset_mems.clone());
        set_some(host, "PidsLimit", options.pids_limit);
        set_some(host, "ShmSize", options.shm_size);
        set_some(host, "CgroupParent", options.cgroup_parent.clone());
        set_some(host, "CgroupnsMode", options.cgroupns.clone());
        let ulimits = limit::last_ulimits(&options.ulimit);
        let ulimits = Vec::from_iter(ulimits.iter().map(|limit| json!(limit)));
        set_list(host, "Ulimits", ulimits);
    }

    /// Sets the weights and rate limits of block devices.
    fn block_io(&self, host: &mut Value) -> anyhow::Result<()> {
        let options = &self.limits;
        set_some(host, "BlkioWeight", options.blkio_weight);

        let weights = per_device(&options.blkio_weight_device, "Weight", integer)?;
        set_list(host, "BlkioWeightDevice", weights);

        let read_bps = per_device(&options.device_read_bps, "Rate", bytes)?;
        set_list(host, "BlkioDeviceReadBps", read_bps);

        let write_bps = per_device(&options.device_write_bps, "Rate", bytes)?;
        set_list(host, "BlkioDeviceWriteBps", write_bps);

        let read_iops = per_device(&options.device_read_iops, "Rate", integer)?;
        set_list(host, "BlkioDeviceReadIOps", read_iops);

        let write_iops = per_device(&options.device_write_iops, "Rate", integer)?;
        set_list(host, "BlkioDeviceWriteIOps", write_iops);

        Ok(())
    }

    fn security(&self, host: &mut Value) -> anyhow::Result<()> {
        let options = &self.security;

        set_some(host, "ReadonlyRootfs", options.read_only.then_some(true));
        set_some(host, "Privileged", options.privileged.then_some(true));
        set_some(host, "IpcMode", options.ipc.clone());
        set_some(host, "PidMode", options.pid.clone());
        set_some(host, "UTSMode", options.uts.clone());
        set_some(host, "UsernsMode", options.userns.clone());
        set_list(host, "GroupAdd", options.group_add.clone());
        set_list(host, "CapAdd", options.cap_add.clone());
        set_list(host, "CapDrop", options.cap_drop.clone());
        let security_options = parse_all(&options.security_opt, security_option)?;
        set_list(host, "SecurityOpt", security_options);
        let mut files = options.device.clone();
        files.retain(|flag| !Device::is_cdi_name(flag));
        set_list(host, "Devices", parse_all(&files, device)?);
        let requests = devices::requests(&options.gpus, &options.device)?;
        set_list(host, "DeviceRequests", requests);
        set_list(
            host,
            "DeviceCgroupRules",
            options.device_cgroup_rule.clone(),
        );
        if !options.sysctl.is_empty() {
            set(host, "Sysctls", pair::map(&options.sysctl));
        }

        Ok(())
    }

    fn host(&self, host: &mut Value) -> anyhow::Result<()> {
        set(host, "RestartPolicy", restart_policy(&self.restart)?);
        set(host, "AutoRemove", self.rm);
        set_some(host, "Init", self.init);
        set_some(host, "Runtime", self.runtime.clone());
        set_some(
            host,
            "ContainerIDFile",
            given(self.cidfile.as_ref()).map(|file| file.to_string_lossy().into_owned()),
        );
        if self.log_driver.is_some() || !self.log_opt.is_empty() {
            set(
                host,
                "LogConfig",
                json!({
                    "Type": self.log_driver.clone().unwrap_or_default(),
                    "Config": pair::map(&self.log_opt),
                }),
            );
        }

        if !self.annotation.is_empty() {
            set(host, "Annotations", pair::map(&self.annotation));
        }

        Ok(())
    }
}

/// Parses a restart policy such as `on-failure:3` into the API's JSON.
pub(crate) fn restart_policy(text: &str) -> anyhow::Result<Value> {
    let (name, count) = text
        .split_once(':')
        .map_or((text, None), |(name, count)| (name, Some(count)));
    let count = count.map(str::parse::<u32>).transpose().with_context(|| {
        format!("invalid restart policy format '{text}': maximum retry count must be an integer")
    })?;
    match name {
        "" | "no" | "always" | "unless-stopped" if count.unwrap_or_default() == 0 => {
            Ok(json!({"Name": if name.is_empty() { "no" } else { name }, "MaximumRetryCount": 0}))
        }
        "on-failure" => Ok(json!({"Name": name, "MaximumRetryCount": count.unwrap_or_default()})),
        _ => {
            bail!("invalid restart policy '{text}' (no, always, unless-stopped, on-failure[:max])")
        }
    }
}

/// Parses `--network name` or `--network name=web,alias=www,ip=10.0.0.5` into the network's name
/// and the API's endpoint settings.
pub(crate) fn endpoint(flag: &str) -> anyhow::Result<(String, Value)> {
    if !flag.contains('=') {
        return Ok((flag.to_owned(), json!({})));
    }

    let mut name = String::new();
    let mut endpoint = json!({});
    let (mut aliases, mut link_local) = (Vec::new(), Vec::new());
    for (key, value) in csv::pairs(flag).map_err(anyhow::Error::msg)? {
        let value = value
            .with_context(|| format!("invalid field '{key}' in --network: expected key=value"))?;
        match key.as_str() {
            "name" => name = value,
            "alias" => aliases.push(value),
            "ip" => set(&mut endpoint, "IPAMConfig.IPv4Address", value),
            "ip6" => set(&mut endpoint, "IPAMConfig.IPv6Address", value),
            "link-local-ip" => link_local.push(value),
            "mac-address" => set(&mut endpoint, "MacAddress", value),
            "gw-priority" => set(
                &mut endpoint,
                "GwPriority",
                value.parse::<i64>().context("invalid gw-priority")?,
            ),
            "driver-opt" => {
                let (key, value) = value
                    .split_once('=')
                    .context("driver-opt must be key=value")?;
                shoal_cli_client::look::object_at(&mut endpoint, "DriverOpts")
                    .insert(key.to_owned(), value.into());
            }
            _ => bail!(
                "invalid field key {key} in --network (name, alias, ip, ip6, link-local-ip, \
                 mac-address, driver-opt, gw-priority)"
            ),
        }
    }

    set_list(&mut endpoint, "Aliases", aliases);
    set_list(&mut endpoint, "IPAMConfig.LinkLocalIPs", link_local);
    if name.is_empty() {
        bail!("network name is required in '{flag}'")
    } else {
        Ok((name, endpoint))
    }
}

/// Parses flags such as `/dev/sda:1mb` into the API's list of devices. The number after the colon,
/// such as a rate, is stored in the device's field `key`.
fn per_device(
    flags: &[String],
    key: &str,
    parse: fn(&str) -> anyhow::Result<i64>,
) -> anyhow::Result<Vec<Value>> {
    let device = |flag: &String| {
        let (path, value) = flag
            .split_once(':')
            .with_context(|| format!("bad format: {flag} (expected <device-path>:<number>)"))?;
        if !path.starts_with("/dev/") {
            bail!("bad format for device path: {flag} (expected /dev/...)");
        }
        anyhow::Ok(json!({"Path": path, key: parse(value)?}))
    };

    flags.iter().map(device).collect()
}

fn bytes(text: &str) -> anyhow::Result<i64> {
    size::bytes(text).map_err(anyhow::Error::msg)
}

fn integer(text: &str) -> anyhow::Result<i64> {
    text.parse::<i64>()
        .with_context(|| format!("invalid rate '{text}'"))
}

/// Parses `/dev/sda[:/dev/xvda[:rwm]]` into the API's device mapping.
fn device(flag: &str) -> anyhow::Result<Value> {
    let Some(Device::File {
        source,
        target,
        permissions,
    }) = Device::parse(flag)
    else {
        bail!("invalid device specification: {flag}");
    };
    Ok(json!({"PathOnHost": source, "PathInContainer": target, "CgroupPermissions": permissions}))
}

/// Replaces the file name of a seccomp profile with the profile's content, since the daemon may run
/// on another host.
pub(crate) fn security_option(option: &str) -> anyhow::Result<String> {
    match option.split_once('=').or_else(|| option.split_once(':')) {
        Some(("seccomp", file)) if !["unconfined", "builtin"].contains(&file) => {
            let text = shoal_proto::syntax::text::read(file)
                .with_context(|| format!("opening seccomp profile ({file}) failed"))?;
            let profile: Value = serde_json::from_str(&text)
                .with_context(|| format!("compacting json for seccomp profile ({file}) failed"))?;
            Ok(format!("seccomp={profile}"))
        }
        _ => Ok(option.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(disable_help_flag = true)]
    struct Run {
        #[command(flatten)]
        options: ContainerOptions,
    }

    fn body(words: &[&str]) -> anyhow::Result<Value> {
        use clap::{CommandFactory as _, FromArgMatches as _};
        let command = crate::parse::flags::adapt(Run::command());
        let matches = command
            .try_get_matches_from(std::iter::once("run").chain(words.iter().copied()))
            .unwrap_or_else(|error| panic!("{error}"));
        let options = Run::from_arg_matches(&matches).unwrap().options;
        options.body("busybox", &["true".to_owned()], options.attached(false))
    }

    fn host(words: &[&str]) -> Value {
        body(words).unwrap()["HostConfig"].clone()
    }

    #[test]
    fn the_least_container() {
        let want = json!({
            "Image": "busybox", "Cmd": ["true"], "Env": [], "Labels": {}, "Tty": false, "OpenStdin": false, "StdinOnce": false,
            "AttachStdin": false, "AttachStdout": true, "AttachStderr": true,
            "HostConfig": {"NetworkMode": "default", "AutoRemove": false, "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0}}
        });
        assert_eq!(body(&[]).unwrap(), want);
    }

    #[test]
    fn a_terminal() {
        let body = body(&["-it", "--rm"]).unwrap();
        assert_eq!(
            (
                &body["Tty"],
                &body["OpenStdin"],
                &body["StdinOnce"],
                &body["AttachStdin"],
                &body["HostConfig"]["AutoRemove"]
            ),
            (
                &json!(true),
                &json!(true),
                &json!(true),
                &json!(true),
                &json!(true)
            )
        );
    }

    #[test]
    fn ports_volumes_and_limits() {
        let host = host(&[
            "-p",
            "8080:80",
            "-p",
            "127.0.0.1::53/udp",
            "-v",
            "data:/data:ro",
            "-v",
            "/anon",
            "--tmpfs",
            "/run:size=1m",
            "--mount",
            "type=bind,src=/a,dst=/b",
            "-m",
            "64m",
            "--memory-swap",
            "-1",
            "--cpus",
            "1.5",
            "--pids-limit",
            "10",
            "--ulimit",
            "nofile=10",
            "--shm-size",
            "1m",
            "--cgroup-parent",
            "/x",
            "--device-read-bps",
            "/dev/sda:1mb",
            "--blkio-weight",
            "300",
            "--oom-score-adj",
            "-5",
        ]);
        assert_eq!(
            host["PortBindings"],
            json!({"80/tcp": [{"HostIp": "", "HostPort": "8080"}], "53/udp": [{"HostIp": "127.0.0.1", "HostPort": ""}]})
        );
        assert_eq!(host["Binds"], json!(["data:/data:ro"]));
        assert_eq!(host["Tmpfs"], json!({"/run": "size=1m"}));
        assert_eq!(
            host["Mounts"],
            json!([{"Type": "bind", "Source": "/a", "Target": "/b"}])
        );
        assert_eq!(
            (&host["Memory"], &host["MemorySwap"], &host["NanoCpus"]),
            (&json!(64 << 20), &json!(-1), &json!(1_500_000_000))
        );
        assert_eq!(
            (&host["PidsLimit"], &host["ShmSize"], &host["CgroupParent"]),
            (&json!(10), &json!(1 << 20), &json!("/x"))
        );
        assert_eq!(
            host["Ulimits"],
            json!([{"Name": "nofile", "Soft": 10, "Hard": 10}])
        );
        assert_eq!(
            host["BlkioDeviceReadBps"],
            json!([{"Path": "/dev/sda", "Rate": 1 << 20}])
        );
        assert_eq!(
            (&host["BlkioWeight"], &host["OomScoreAdj"]),
            (&json!(300), &json!(-5))
        );
    }

    #[test]
    fn networks() {
        let one = body(&[
            "--network",
            "web",
            "--network-alias",
            "www",
            "--ip",
            "172.18.0.9",
            "-h",
            "box",
            "--add-host",
            "db:10.0.0.1",
        ])
        .unwrap();
        assert_eq!(one["HostConfig"]["NetworkMode"], "web");
        assert_eq!(
            one["NetworkingConfig"]["EndpointsConfig"],
            json!({"web": {"Aliases": ["www"], "IPAMConfig": {"IPv4Address": "172.18.0.9"}}})
        );
        assert_eq!(
            (&one["Hostname"], &one["HostConfig"]["ExtraHosts"]),
            (&json!("box"), &json!(["db:10.0.0.1"]))
        );
        let two = body(&["--network", "name=a,alias=x", "--network", "b"]).unwrap();
        assert_eq!(
            two["NetworkingConfig"]["EndpointsConfig"],
            json!({"a": {"Aliases": ["x"]}, "b": {}})
        );
        let local = body(&["--network", "name=a,link-local-ip=169.254.1.1"]).unwrap();
        assert_eq!(
            local["NetworkingConfig"]["EndpointsConfig"]["a"]["IPAMConfig"],
            json!({"LinkLocalIPs": ["169.254.1.1"]})
        );
        assert!(body(&["--network", "host", "--network", "b"]).is_err());
        assert!(body(&["--ip", "172.18.0.9"]).is_err());
        assert_eq!(host(&["--network", "none"])["NetworkMode"], "none");
    }

    #[test]
    fn security() {
        let host = host(&[
            "--cap-add",
            "NET_ADMIN",
            "--cap-drop",
            "ALL",
            "--read-only",
            "--security-opt",
            "no-new-privileges",
            "--security-opt",
            "seccomp=unconfined",
            "--device",
            "/dev/null:/dev/x:r",
            "--sysctl",
            "net.core.somaxconn=5",
            "--init",
            "--group-add",
            "video",
            "--pid",
            "host",
        ]);
        assert_eq!(
            (&host["CapAdd"], &host["CapDrop"]),
            (&json!(["NET_ADMIN"]), &json!(["ALL"]))
        );
        assert_eq!(
            host["SecurityOpt"],
            json!(["no-new-privileges", "seccomp=unconfined"])
        );
        assert_eq!(
            host["Devices"],
            json!([{"PathOnHost": "/dev/null", "PathInContainer": "/dev/x", "CgroupPermissions": "r"}])
        );
        assert_eq!(
            (&host["ReadonlyRootfs"], &host["Init"], &host["PidMode"]),
            (&json!(true), &json!(true), &json!("host"))
        );
    }

    #[test]
    fn restarts_and_health() {
        assert_eq!(
            restart_policy("on-failure:3").unwrap(),
            json!({"Name": "on-failure", "MaximumRetryCount": 3})
        );
        assert!(restart_policy("always:3").is_err() && restart_policy("often").is_err());
        assert!(body(&["--rm", "--restart", "always"]).is_err());
        let checked = body(&[
            "--health-cmd",
            "true",
            "--health-interval",
            "1s",
            "--entrypoint",
            "sh",
        ])
        .unwrap();
        assert_eq!(
            checked["Healthcheck"],
            json!({"Test": ["CMD-SHELL", "true"], "Interval": 1_000_000_000})
        );
        assert_eq!(checked["Entrypoint"], json!(["sh"]));
        assert_eq!(
            body(&["--no-healthcheck"]).unwrap()["Healthcheck"],
            json!({"Test": ["NONE"]})
        );
    }
}
