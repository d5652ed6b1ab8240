//! Tests the daemon: options, configuration file, signals, metrics, TLS, and several daemons on one
//! host.

mod checkpoint;
mod client;
mod devices;
mod docker_paths;
mod firewall;
mod folders;
mod habits;
mod host;
mod ipv6;
mod leave;
mod links;
mod names;
mod plugins;
mod programs;
mod reboot;
mod released;
mod subnets;

use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

use host::{Daemon, Host};

#[test]
fn options_are_checked_as_dockerd_checks_them() -> anyhow::Result<()> {
    let host = Host::new("options")?;
    let dockerd = host.dockerd()?;
    let good = host.write(
        "good.json",
        r#"{"debug": true, "log-opts": {"max-size": "1m"}, "proxies": {"no-proxy": "a"}}"#,
    )?;
    let empty = host.write("empty.json", "")?;
    let bad = host.write("bad.json", r#"{"lables": ["a=b"]}"#)?;
    ensure!(run(&dockerd, &["--validate", "--config-file", &good])?.ok()? == "configuration OK");
    let early = ["--validate", "--config-file", &empty, "--bridge", "later0"];
    ensure!(run(&dockerd, &early)?.ok()? == "configuration OK");
    let refused = |words: &[&str]| run(&dockerd, words)?.refused();
    let unknown = refused(&["--validate", "--config-file", &bad])?;
    ensure!(
        unknown.contains("don't match any configuration option: lables"),
        "{unknown}"
    );
    let two = host.write("two.json", r#"{"rootless": true, "selinux-enabled": true}"#)?;
    let said = refused(&["--validate", "--config-file", &two])?;
    ensure!(
        said.contains("rootless is") && said.contains("selinux-enabled is"),
        "{said}"
    );
    let both = refused(&["--validate", "--config-file", &good, "-D"])?;
    ensure!(
        both.contains(
            "as a flag and in the configuration file: debug: (from flag: true, from file: true)"
        ),
        "{both}"
    );
    let nobody = [
        "--validate",
        "--config-file",
        &good,
        "--userns-remap",
        "nobody-of-this-name",
    ];
    ensure!(refused(&nobody)?.contains("user \"nobody-of-this-name\" has no entry in /etc/passwd"));
    for (name, value, expected) in [
        (
            "--log-driver",
            "carrier-pigeon",
            "plugin \"carrier-pigeon\" not found",
        ),
        ("--log-opt", "foo=bar", "unknown log opt 'foo'"),
        ("--group", "nosuch-group", "group nosuch-group not found"),
        (
            "--bip=172.30.1.1/24",
            "--fixed-cidr=172.30.2.0/24",
            "fixed-cidr must lie in 172.30.1.0/24",
        ),
        (
            "--backup-to=/b",
            "--backup-passphrase-file=/absent",
            "passphrase file /absent",
        ),
    ] {
        let said = refused(&["--validate", "--config-file", &empty, name, value])?;
        ensure!(said.contains(expected), "{name}: {said}");
    }
    ensure!(run(&dockerd, &["--nonsense"])?.code == 125);
    let data = host.path("data");
    let exec = host.path("exec");
    let pid = host.path("pid");
    let socket = format!("unix://{}", host.path("x.sock"));
    let folders = [
        "--data-root",
        &data,
        "--exec-root",
        &exec,
        "--pidfile",
        &pid,
        "-H",
        &socket,
        "--config-file",
        &good,
    ];
    let log: Vec<&str> = folders
        .into_iter()
        .chain(["--log-driver", "carrier-pigeon"])
        .collect();
    let driver = host
        .run(&[&[dockerd.as_str()], log.as_slice()].concat())?
        .refused()?;
    ensure!(
        driver.contains("plugin \"carrier-pigeon\" not found"),
        "{driver}"
    );
    Ok(())
}

#[test]
fn a_reload_takes_effect_and_a_bad_file_does_not() -> anyhow::Result<()> {
    let host = Host::new("reload")?;
    host.write(
        "a.json",
        r#"{"labels": ["zone=a"], "insecure-registries": ["reg.local:5000"]}"#,
    )?;
    let daemon = host.start("a", &["--shutdown-timeout", "1"])?;
    let info = |field: &str| daemon.ok(&["info", "--format", field]);
    ensure!(info("{{json .Labels}} {{.Debug}}")? == r#"["zone=a"] false"#);
    ensure!(info("{{(index .RegistryConfig.IndexConfigs \"reg.local:5000\").Secure}}")? == "false");
    daemon.reload(r#"{"labels": ["zone=b"], "debug": true, "data-root": "/elsewhere"}"#)?;
    // `data-root` is also set on the command line, so the daemon rejects the whole file.
    until(10, "the daemon rejects the file", || {
        daemon
            .log()
            .contains("specified both as a flag")
            .then_some(())
            .context("not yet")
    })?;
    ensure!(info("{{json .Labels}} {{.Debug}}")? == r#"["zone=a"] false"#);
    daemon.reload(
        r#"{"labels": ["zone=b"], "debug": true, "default-shm-size": "1m",
            "registry-mirrors": ["https://m.local"], "mtu": 1400}"#,
    )?;
    until(10, "the new settings are in effect", || {
        ensure!(
            info("{{json .Labels}} {{.Debug}} {{.RegistryConfig.Mirrors}}")?
                == r#"["zone=b"] true [https://m.local/]"#
        );
        Ok(())
    })?;
    until(10, "the log names the option that needs a restart", || {
        daemon.log().contains("mtu").then_some(()).context("none")
    })?;
    let past = [
        "events",
        "--since",
        "0",
        "--until",
        "0s",
        "--filter",
        "type=daemon",
        "--format",
        "{{json .}}",
    ];
    until(10, "the event of the reload appears", || {
        let event: serde_json::Value =
            serde_json::from_str(daemon.ok(&past)?.lines().last().context("none")?)?;
        let attributes = &event["Actor"]["Attributes"];
        ensure!(
            event["Action"] == "reload" && attributes["labels"] == r#"["zone=b"]"#,
            "{event}"
        );
        ensure!(attributes["default-shm-size"] == "1048576", "{event}");
        Ok(())
    })?;
    daemon.load_image()?;
    ensure!(
        daemon
            .ok(&[
                "run",
                "--rm",
                image::NAME,
                "grep",
                "/dev/shm",
                "/proc/mounts"
            ])?
            .contains("size=1024k")
    );
    // The cluster receives new labels immediately.
    daemon.ok(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?;
    let labels = [
        "node",
        "inspect",
        "self",
        "--format",
        "{{json .Description.Engine.Labels}}",
    ];
    let are = |wanted: &str| {
        let shown = daemon.ok(&labels)?;
        ensure!(shown == wanted, "{shown}");
        Ok(())
    };
    until(10, "the cluster has the labels", || are(r#"{"zone":"b"}"#))?;
    daemon.reload(r#"{"labels": ["zone=c"]}"#)?;
    until(10, "the cluster has the new labels", || {
        are(r#"{"zone":"c"}"#)
    })?;
    daemon.ok(&["swarm", "leave", "--force"])?;
    daemon.reload("{")?;
    until(10, "the daemon rejects the file", || {
        ensure!(
            daemon
                .log()
                .matches("cannot reload the configuration")
                .count()
                == 2,
            "not yet"
        );
        Ok(())
    })?;
    ensure!(info("{{json .Labels}}")? == r#"["zone=c"]"#);
    // A named pipe as configuration file must not block the handling of other signals.
    let file = host.path("a.json");
    std::fs::remove_file(&file)?;
    host.run(&["mkfifo", &file])?.ok()?;
    daemon.signal("-HUP")?;
    until(10, "the daemon rejects the file", || {
        daemon
            .log()
            .contains("not a regular file")
            .then_some(())
            .context("not yet")
    })?;
    // The cleanup after the test reads the configuration file, so replace the pipe by a valid file.
    std::fs::remove_file(&file)?;
    host.write("a.json", "{}")?;
    daemon.stop()
}

/// Starts a container that serves a page with the name of the daemon.
fn serve(daemon: &Daemon<'_>, port: &str) -> anyhow::Result<()> {
    let page = format!(
        "echo {} > /www/index.html; exec httpd -f -h /www",
        daemon.name
    );
    let publish = format!("{port}:80");
    let run = [
        "run",
        "-d",
        "--name",
        "web",
        "-p",
        &publish,
        image::NAME,
        "sh",
        "-c",
        &page,
    ];
    daemon.ok(&run).map(drop)
}

/// Requests the page at a port of the host.
fn fetch(host: &Host, port: &str) -> anyhow::Result<String> {
    host.run(&[
        "timeout",
        "2",
        "busybox",
        "wget",
        "-q",
        "-O",
        "-",
        &format!("http://127.0.0.1:{port}/"),
    ])?
    .ok()
}

#[test]
fn two_daemons_on_one_host_do_not_disturb_each_other() -> anyhow::Result<()> {
    let host = Host::new("two")?;
    let one = host.start("one", &["--bip", "10.91.0.1/24"])?;
    let two = host.start("two", &["--bip", "10.92.0.1/24"])?;
    for (daemon, port) in [(&one, "8001"), (&two, "8002")] {
        daemon.load_image()?;
        serve(daemon, port)?;
    }
    let serves = |port: &str, page: &str| {
        until(10, "the page is available", || {
            ensure!(fetch(&host, port)? == page, "another page");
            Ok(())
        })
    };
    serves("8001", "one")?;
    serves("8002", "two")?;
    for (daemon, subnet) in [(&one, "10.91.0."), (&two, "10.92.0.")] {
        let addr = daemon.ok(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web"])?;
        ensure!(addr.starts_with(subnet), "{addr}");
    }
    let tables = host.run(&["nft", "list", "tables"])?.ok()?;
    ensure!(tables.matches(" shoal").count() == 2, "{tables}");
    let words = format!(
        "{} --data-root {} --exec-root {} -H unix://{} --pidfile {} --config-file {}",
        host.dockerd()?,
        host.path("third"),
        host.path("one/exec"),
        host.path("third.sock"),
        host.path("third.pid"),
        host.path("one.json")
    );
    let third = host.run(&words.split(' ').collect::<Vec<_>>())?.refused()?;
    ensure!(third.contains("is in use by another daemon"), "{third}");
    // Restart one daemon; the other one must not be affected.
    one.ok(&["rm", "-f", "web"])?;
    one.stop()?;
    serves("8002", "two")?;
    let one = host.start("one", &["--bip", "10.91.0.1/24"])?;
    serves("8002", "two")?;
    one.stop()?;
    two.ok(&["rm", "-f", "web"])?;
    two.stop()
}

#[test]
fn options_reach_containers_and_networks() -> anyhow::Result<()> {
    let host = Host::new("reach")?;
    let options = "--bip 10.94.0.1/24 --fixed-cidr 10.94.0.64/28 --icc=false --mtu 1400 \
        --default-ulimit nofile=99:99 --dns 192.0.2.53 --init --no-new-privileges --log-opt \
        max-size=1m --ip 127.0.0.1 --default-address-pool base=10.95.0.0/16,size=24 \
        --default-network-opt bridge=com.docker.network.driver.mtu=1234";
    let daemon = host.start("a", &options.split_whitespace().collect::<Vec<_>>())?;
    daemon.load_image()?;
    serve(&daemon, "8001")?;
    until(10, "the page is available", || {
        fetch(&host, "8001").map(drop)
    })?;
    ensure!(
        daemon
            .line("info")?
            .contains("Base: 10.95.0.0/16, Size: 24")
    );
    let inside = |script: &str| daemon.ok(&["exec", "web", "sh", "-c", script]);
    ensure!(inside("ulimit -n")? == "99");
    ensure!(inside("cat /etc/resolv.conf")?.contains("nameserver 192.0.2.53"));
    ensure!(inside("cat /proc/1/cmdline")?.contains("init"), "no init");
    ensure!(inside("grep NoNewPrivs /proc/self/status")?.ends_with('1'));
    ensure!(inside("ip link show eth0")?.contains("mtu 1400"));
    let inspect = |format: &str| daemon.ok(&["inspect", "-f", format, "web"]);
    ensure!(inspect("{{.HostConfig.LogConfig.Config}}")? == "map[max-size:1m]");
    ensure!(
        inspect("{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostIp}}")? == "127.0.0.1"
    );
    let addr = inspect("{{.NetworkSettings.IPAddress}}")?;
    ensure!(
        addr.starts_with("10.94.0.6"),
        "{addr} is not in --fixed-cidr"
    );
    let page = format!("http://{addr}/");
    let neighbour = daemon.docker(&[
        "run",
        "--rm",
        image::NAME,
        "timeout",
        "2",
        "wget",
        "-q",
        "-O",
        "-",
        &page,
    ])?;
    ensure!(
        neighbour.code != 0,
        "containers can connect despite --icc=false"
    );
    daemon.ok(&["network", "create", "more"])?;
    let network = daemon.ok(&[
        "network",
        "inspect",
        "-f",
        "{{(index .IPAM.Config 0).Subnet}} {{.Options}}",
        "more",
    ])?;
    ensure!(
        network == "10.95.0.0/24 map[com.docker.network.driver.mtu:1234]",
        "{network}"
    );
    daemon.ok(&["rm", "-f", "web"])?;

    daemon.ok(&[
        "create",
        "--name",
        "older",
        image::NAME,
        "sh",
        "-c",
        "ulimit -n",
    ])?;
    daemon.stop()?;
    let changed = options.replace("nofile=99:99", "nofile=200:200");
    let daemon = host.start("a", &changed.split_whitespace().collect::<Vec<_>>())?;
    ensure!(daemon.ok(&["start", "-a", "older"])? == "200");
    let shown = "{{range .HostConfig.Ulimits}}{{.Soft}}{{end}}";
    ensure!(daemon.ok(&["inspect", "-f", shown, "older"])? == "200");
    daemon.stop()
}

#[test]
fn disk_usage_is_measured() -> anyhow::Result<()> {
    let host = Host::new("disk")?;
    let daemon = host.start("a", &["--bridge", "none"])?;
    daemon.load_image()?;
    daemon.ok(&["volume", "create", "unused"])?;
    let script = "head -c 100000 /dev/zero > /x; head -c 5000 /dev/zero > /data/y; exec sleep 1000";
    daemon.ok(&[
        "run",
        "-d",
        "--name",
        "writer",
        "-v",
        "used:/data",
        image::NAME,
        "sh",
        "-c",
        script,
    ])?;
    until(10, "the disk usage of the container", || {
        let usage = daemon.ok(&[
            "system",
            "df",
            "--format",
            "{{.Type}}: {{.TotalCount}} {{.Active}} {{.Size}}",
        ])?;
        ensure!(
            usage.contains("Images: 1 1 ") && usage.contains("Containers: 1 1 100kB"),
            "{usage}"
        );
        ensure!(usage.contains("Local Volumes: 2 1 5kB"), "{usage}");
        Ok(())
    })?;
    let detailed = daemon.ok(&["system", "df", "-v"])?;
    let line = |name: &str| {
        let words = detailed
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        words
            .into_iter()
            .find(|words| words.first() == Some(&name))
            .with_context(|| detailed.clone())
    };
    ensure!(
        line("used")?[1..] == ["1", "5kB"] && line("unused")?[1..] == ["0", "0B"],
        "{detailed}"
    );
    ensure!(
        line("page")?.contains(&"0B") && line("page")?.ends_with(&["1"]),
        "{detailed}"
    );
    daemon.ok(&["rm", "-f", "writer"])?;
    daemon.stop()
}

#[test]
fn containers_stop_with_the_daemon_without_live_restore() -> anyhow::Result<()> {
    let host = Host::new("ends")?;
    let options = [
        "--live-restore=false",
        "--shutdown-timeout",
        "1",
        "--bridge",
        "none",
    ];
    let daemon = host.start("a", &options)?;
    daemon.load_image()?;
    ensure!(daemon.ok(&["info", "--format", "{{.LiveRestoreEnabled}}"])? == "false");
    ensure!(
        !daemon
            .ok(&["network", "ls", "--format", "{{.Name}}"])?
            .contains("bridge")
    );
    // `sleep` as process 1 ignores SIGTERM, so the daemon kills it after `--shutdown-timeout`.
    daemon.ok(&[
        "run",
        "-d",
        "--name",
        "again",
        "--restart",
        "always",
        image::NAME,
        "sleep",
        "1000",
    ])?;
    daemon.ok(&["run", "-d", "--name", "once", image::NAME, "sleep", "1000"])?;
    ensure!(
        daemon
            .ok(&["exec", "once", "ip", "-o", "link"])?
            .lines()
            .count()
            == 1,
        "only loopback"
    );
    let pid: u32 = daemon
        .ok(&["inspect", "-f", "{{.State.Pid}}", "once"])?
        .parse()?;
    daemon.stop()?;
    ensure!(
        !Path::new(&format!("/proc/{pid}")).exists(),
        "the container is still running after the daemon stopped"
    );
    let daemon = host.start("a", &options)?;
    until(10, "the container with the restart policy always", || {
        ensure!(
            daemon.ok(&["inspect", "-f", "{{.State.Running}}", "again"])? == "true",
            "not yet"
        );
        Ok(())
    })?;
    ensure!(daemon.ok(&["inspect", "-f", "{{.State.Status}}", "once"])? == "exited");
    daemon.ok(&["rm", "-f", "again", "once"])?;
    daemon.stop()
}

#[test]
fn metrics_and_dumps_describe_the_daemon() -> anyhow::Result<()> {
    let host = Host::new("metrics")?;
    let daemon = host.start(
        "a",
        &[
            "--metrics-addr",
            "127.0.0.1:9323",
            "--log-format",
            "json",
            "--debug",
        ],
    )?;
    daemon.load_image()?;
    daemon.ok(&[
        "run",
        "-d",
        "--name",
        "sick",
        "--health-cmd",
        "false",
        "--health-interval",
        "100ms",
        image::NAME,
        "sleep",
        "1000",
    ])?;
    let page = || {
        host.run(&[
            "busybox",
            "wget",
            "-q",
            "-O",
            "-",
            "http://127.0.0.1:9323/metrics",
        ])?
        .ok()
    };
    let value = |name: &str| {
        let page = page()?;
        let found = page.lines().find_map(|line| {
            line.strip_prefix(name)?
                .strip_prefix(' ')?
                .parse::<f64>()
                .ok()
        });
        found.with_context(|| format!("no {name} in {page}"))
    };
    until(10, "a health check has failed", || {
        ensure!(
            value("engine_daemon_health_checks_failed_total")? >= 1.0,
            "none yet"
        );
        Ok(())
    })?;
    ensure!(
        (value("engine_daemon_container_states_containers{state=\"running\"}")? - 1.0).abs() < 0.1
    );
    ensure!(
        (value("engine_daemon_container_actions_seconds_count{action=\"start\"}")? - 1.0).abs()
            < 0.1
    );
    ensure!(value("process_resident_memory_bytes")? > 1e6);
    ensure!(page()?.contains("engine_daemon_engine_info{architecture="));
    ensure!(page()?.contains("\nswarm_node_manager 0\n"));
    daemon.ok(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?;
    until(10, "the metrics describe the cluster", || {
        let page = page()?;
        for line in [
            "swarm_manager_leader 1",
            "swarm_manager_nodes{state=\"ready\"} 1",
            "swarm_manager_services_total 0",
        ] {
            ensure!(page.lines().any(|found| found == line), "{page}");
        }
        Ok(())
    })?;
    daemon.ok(&["swarm", "leave", "--force"])?;
    daemon.signal("-USR1")?;
    let mut file = String::new();
    until(10, "the log names the dump", || {
        let log = daemon.log();
        let line = log
            .lines()
            .find(|line| line.contains("stacks written"))
            .context("not yet")?;
        let line: serde_json::Value = serde_json::from_str(line).context("the log is not JSON")?;
        line["file"]
            .as_str()
            .context("no file")?
            .clone_into(&mut file);
        Ok(())
    })?;
    ensure!(file.starts_with(&host.path("a/exec/")), "{file}");
    let dump = std::fs::read_to_string(&file)?;
    ensure!(
        dump.contains("threads:") && dump.contains(" sick running pid "),
        "{dump}"
    );
    let debug = |path: &str| {
        let url = format!("http://shoal{path}");
        run(
            "curl",
            &[
                "-s",
                "--unix-socket",
                daemon.socket.trim_start_matches("unix://"),
                "-w",
                "%{http_code}",
                &url,
            ],
        )?
        .ok()
    };
    ensure!(debug("/debug/pprof/goroutine")?.contains("containers:"));
    ensure!(debug("/debug/vars")?.contains("cmdline"));
    ensure!(debug("/debug/pprof/heap")?.ends_with("501"));
    daemon.ok(&["rm", "-f", "sick"])?;
    daemon.stop()
}

/// Creates a certificate authority with openssl, and certificates of this authority for the daemon
/// (`server`) and a client.
fn certificates(host: &Host, authority: &str) -> anyhow::Result<()> {
    let dir = host.folder.join(authority);
    std::fs::create_dir_all(&dir)?;
    let name = |file: &str| dir.join(file).display().to_string();
    let openssl = |words: &[&str]| run("openssl", words)?.ok().map(drop);
    let key = [
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "2",
    ];
    let (ca, ca_key) = (name("ca.pem"), name("ca-key.pem"));
    openssl(
        &[
            &[
                "req", "-x509", "-subj", "/CN=ca", "-keyout", &ca_key, "-out", &ca,
            ],
            &key[..],
        ]
        .concat(),
    )?;
    for who in ["server", "client"] {
        let cert = name(&format!("{who}.pem"));
        let cert_key = name(&format!("{who}-key.pem"));
        let subject = format!("/CN={who}");
        openssl(
            &[
                &[
                    "req",
                    "-x509",
                    "-subj",
                    &subject,
                    "-addext",
                    "subjectAltName=IP:127.0.0.1",
                    "-addext",
                    "basicConstraints=critical,CA:FALSE",
                ],
                &[
                    "-CA", &ca, "-CAkey", &ca_key, "-keyout", &cert_key, "-out", &cert,
                ],
                &key[..],
            ]
            .concat(),
        )?;
    }
    Ok(())
}

#[test]
fn tls_accepts_only_clients_of_the_certificate_authority() -> anyhow::Result<()> {
    let host = Host::new("tls")?;
    certificates(&host, "ours")?;
    certificates(&host, "theirs")?;
    let ca = host.path("ours/ca.pem");
    let cert = host.path("ours/server.pem");
    let key = host.path("ours/server-key.pem");
    let daemon = host.start(
        "a",
        &[
            "-H",
            "tcp://0.0.0.0:2376",
            "--tls",
            "--tlsverify",
            "--tlscacert",
            &ca,
            "--tlscert",
            &cert,
            "--tlskey",
            &key,
            "--group",
            "root",
        ],
    )?;
    let version = |of: &str, verify: &str| {
        let cert = host.path(&format!("{of}/client.pem"));
        let key = host.path(&format!("{of}/client-key.pem"));
        let files = [
            "--tlscacert",
            ca.as_str(),
            "--tlscert",
            &cert,
            "--tlskey",
            &key,
        ];
        host.run(
            &[
                &["docker", "-H", "tcp://127.0.0.1:2376", verify],
                &files[..],
                &["version", "--format", "{{.Server.Os}}"],
            ]
            .concat(),
        )
    };
    ensure!(version("ours", "--tlsverify")?.ok()? == "linux");
    ensure!(
        version("theirs", "--tlsverify")?.code != 0,
        "the daemon accepted a certificate of another authority"
    );
    let bare = host.run(&["docker", "-H", "tcp://127.0.0.1:2376", "version"])?;
    let said = bare.refused()?;
    ensure!(said.contains("HTTP request to an HTTPS server"), "{said}");
    until(10, "the log names the refusal", || {
        ensure!(
            daemon.log().contains("HTTP without TLS"),
            "{}",
            daemon.log()
        );
        Ok(())
    })?;
    ensure!(
        daemon
            .ok(&["info", "--format", "{{json .Warnings}}"])?
            .contains("null")
    );
    daemon.stop()?;
    let daemon = host.start("a", &["-H", "tcp://127.0.0.1:2375"])?;
    let warnings = daemon.ok(&["info", "--format", "{{json .Warnings}}"])?;
    ensure!(
        warnings.contains("API is accessible on http://127.0.0.1:2375 without encryption"),
        "{warnings}"
    );
    daemon.stop()
}

#[test]
fn a_daemon_can_run_a_registry() -> anyhow::Result<()> {
    let host = Host::new("registries")?;
    let open = r#"{"registry": {"listen": "0.0.0.0:5000"}}"#;
    let open = host.write("open.json", open)?;
    let refused = run(&host.dockerd()?, &["--validate", "--config-file", &open])?.refused()?;
    ensure!(refused.contains("without TLS and passwords"), "{refused}");

    host.write("a.json", r#"{"registry": {"quota": "1g"}}"#)?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let name = "127.0.0.1:5000/team/web:1";
    daemon.ok(&["tag", image::NAME, name])?;
    daemon.ok(&["push", name])?;
    daemon.ok(&["rmi", name, image::NAME])?;
    daemon.ok(&["run", "--rm", name, "true"])?;

    // Damage a layer, and let the daemon load it from the registry again.
    let layers = host.folder.join("a/data/image/layers");
    let layer = std::fs::read_dir(layers)?.next().context("no layer")??;
    std::fs::write(layer.path().join("files/bin/busybox"), "damaged")?;
    for blob in std::fs::read_dir(host.folder.join("a/data/image/blobs/sha256"))? {
        let path = blob?.path();
        let is_layer = std::fs::read(&path)?.starts_with(&[0x1f, 0x8b]);
        // The registry may have the same file.
        if is_layer {
            std::fs::remove_file(path)?;
        }
    }
    let socket = daemon.socket.clone();
    let verify = run(&binary(), &["-H", &socket, "image", "verify"])?.ok()?;
    ensure!(verify.contains("repaired"), "{verify}");
    daemon.ok(&["run", "--rm", name, "true"])?;
    daemon.stop()
}
