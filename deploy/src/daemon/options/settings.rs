//! Parses and checks the combined options.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use ipnet::IpNet;
use serde_json::{Map, Value};
use shoal_engine::EngineOptions;
use shoal_engine::builder::cache::collect::CacheRules;
use shoal_engine::builder::history::HistoryLimits;
use shoal_engine::model::{LogConfig, Ulimit};
use shoal_engine::options::AddressPool;
use shoal_engine::options::{
    ContainerDefaults, DefaultBridge, DefaultIpv6, HostReserve, LocalNetworkOptions,
    MapDockerPaths, SeccompDefault,
};
use shoal_engine::registry::RegistryOptions;
use shoal_engine::remap::{self, IdMap};
use shoal_executor::MinFree;
use shoal_operations::advisories::AdvisoryOptions;

use super::backups::BackupOptions;
use super::host::{self, Guard, Listen};
use super::registry::{Proxies, Registries};
use super::users::{self, UserOptions};
use super::value;
use super::{advisories, backups, build_steps, builder, task_logs};
use crate::daemon::tls::TlsFiles;
use crate::registry::RegistryConfig;

/// All options of the daemon with their types and default values. The fields are named after the
/// options.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Folders, runtimes, local networks and the defaults for containers.
    pub(crate) engine: EngineOptions,
    /// Options that lack the effect that users expect. The log does not exist yet when they are read.
    pub(crate) warnings: Vec<&'static str>,
    /// Sockets on which the API listens.
    pub(crate) listen: Vec<Listen>,
    /// Access rules for TCP sockets of the API.
    pub(crate) guard: Guard,
    /// TLS files; `None` if TCP sockets do not use TLS.
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) users: UserOptions,
    /// Group of the unix sockets; `None` selects `docker` if that group exists.
    pub(crate) group: Option<String>,
    pub(crate) pidfile: PathBuf,
    pub(crate) log_level: String,
    /// Whether the log is JSON instead of text.
    pub(crate) log_json: bool,
    pub(crate) default_advertise_addr: String,
    /// `None` if the node does not watch its disk.
    pub(crate) min_free_disk: Option<MinFree>,
    pub(crate) advisories: AdvisoryOptions,
    /// Regular backups of the cluster; `None` if there are none.
    pub(crate) backups: Option<BackupOptions>,
    pub(crate) metrics_addr: Option<SocketAddr>,
    /// Time that containers have to stop when the daemon stops them; `None` means no limit.
    pub(crate) shutdown_timeout: Option<Duration>,
    pub(crate) oom_score_adjust: Option<i64>,
    pub(crate) registries: Registries,
    /// The registry that this daemon runs.
    pub(crate) registry: Option<RegistryConfig>,
    /// Rules by which the build cache shrinks.
    pub(crate) cache_rules: CacheRules,
    pub(crate) history_limits: HistoryLimits,
    pub(crate) proxies: Proxies,
    pub(crate) features: BTreeMap<String, bool>,
    pub(crate) experimental: bool,
}

impl Settings {
    /// Returns the options of the engine's registry client.
    pub(crate) fn registry_options(&self) -> RegistryOptions {
        self.registries
            .client(&self.proxies, env!("CARGO_PKG_VERSION"))
    }
}

/// Reads the values of options whose types have been checked, and records the keys that were read.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    directives: &'a Map<String, Value>,
    pub(super) asked: RefCell<BTreeSet<String>>,
    warnings: RefCell<Vec<&'static str>>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(directives: &'a Map<String, Value>) -> Self {
        Self {
            directives,
            asked: RefCell::default(),
            warnings: RefCell::default(),
        }
    }

    pub(super) fn warn(&self, text: &'static str) {
        self.warnings.borrow_mut().push(text);
    }

    fn get(&self, key: &str) -> Option<&'a Value> {
        self.asked.borrow_mut().insert(key.to_owned());
        self.directives.get(key)
    }

    /// Returns the value of a string option, or `None` if it is empty.
    pub(super) fn text(&self, key: &str) -> Option<String> {
        self.get(key)?
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    }

    pub(super) fn number(&self, key: &str) -> Option<i64> {
        self.get(key)?.as_i64()
    }

    pub(super) fn list(&self, key: &str) -> Vec<String> {
        let items = self
            .get(key)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    pub(super) fn switch(&self, key: &str) -> Option<bool> {
        self.get(key)?.as_bool()
    }

    fn entries(&self, key: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.get(key)
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
    }

    /// Returns the strings of an object by their names.
    pub(super) fn pairs(&self, key: &str) -> BTreeMap<String, String> {
        self.get(key).map(texts).unwrap_or_default()
    }

    fn parsed<T: std::str::FromStr>(&self, key: &str) -> anyhow::Result<Option<T>> {
        let Some(text) = self.text(key) else {
            return Ok(None);
        };
        text.parse()
            .map(Some)
            .map_err(|_| anyhow::anyhow!("invalid value for {key}: {text:?}"))
    }

    fn path(&self, key: &str, default: &str) -> anyhow::Result<PathBuf> {
        let path = self
            .text(key)
            .map_or_else(|| PathBuf::from(default), PathBuf::from);
        std::path::absolute(&path)
            .with_context(|| format!("cannot make {} absolute", path.display()))
    }
}

impl Settings {
    /// Reads and checks all options. An error names the invalid option.
    pub(super) fn read(reader: &Reader<'_>, as_dockerd: bool) -> anyhow::Result<Self> {
        let (default_host, default_pidfile) = match as_dockerd {
            true => ("unix:///var/run/docker.sock", "/var/run/docker.pid"),
            false => ("unix:///run/shoal/shoal.sock", "/run/shoal.pid"),
        };
        builder::check(reader.get("builder"))?;
        let (tls, guard) = tls(reader)?;
        let mut hosts = reader.list("hosts");
        if hosts.is_empty() {
            hosts.push(default_host.to_owned());
        }
        let mut listen = Vec::new();
        for host in &hosts {
            let is_default = host == "unix://";
            let socket = host::parse(if is_default { default_host } else { host }, guard)?;
            if !listen.contains(&socket) {
                listen.push(socket);
            }
        }
        let debug = reader.switch("debug").unwrap_or(false);
        let log_json = match reader.text("log-format").as_deref() {
            None | Some("text") => false,
            Some("json") => true,
            Some(other) => bail!("invalid log format: {other}"),
        };
        storage_options(reader)?;
        Ok(Self {
            engine: engine(reader, debug)?,
            listen,
            guard,
            tls,
            users: users::read(reader, guard)?,
            group: reader.text("group"),
            pidfile: reader.path("pidfile", default_pidfile)?,
            log_level: log_level(reader.text("log-level"), debug)?,
            log_json,
            default_advertise_addr: reader
                .text("swarm-default-advertise-addr")
                .unwrap_or_default(),
            min_free_disk: MinFree::parse(reader.text("min-free-disk").as_deref())?,
            advisories: advisories::read(reader)?,
            backups: backups::read(reader)?,
            metrics_addr: reader
                .text("metrics-addr")
                .as_deref()
                .map(|text| host::parse_listener("metrics-addr", text))
                .transpose()?,
            shutdown_timeout: match reader.number("shutdown-timeout") {
                None => Some(Duration::from_secs(15)),
                Some(seconds) => u64::try_from(seconds).ok().map(Duration::from_secs),
            },
            oom_score_adjust: match reader.number("oom-score-adjust") {
                Some(score) if !(-1000..=1000).contains(&score) => {
                    bail!("invalid oom-score-adjust {score}: must be between -1000 and 1000")
                }
                score => score,
            },
            registries: Registries::read(reader)?,
            registry: reader
                .get("registry")
                .map(RegistryConfig::read)
                .transpose()?,
            cache_rules: builder::cache_rules(reader.get("builder"))?,
            history_limits: builder::history_limits(reader.get("builder"))?,
            proxies: Proxies::read(reader)?,
            features: features(reader)?,
            experimental: reader.switch("experimental").unwrap_or(false),
            warnings: reader.warnings.take(),
        })
    }
}

/// Reads `cgroup-parent`. Rejects `..`, because no container can start in a cgroup outside of the
/// hierarchy.
fn cgroup_parent(reader: &Reader<'_>) -> anyhow::Result<String> {
    let parent = reader
        .text("cgroup-parent")
        .unwrap_or_else(|| "/shoal".to_owned());
    if parent.split('/').any(|part| part == "..") {
        bail!("invalid cgroup-parent {parent:?}: it must not contain \"..\"");
    }
    Ok(parent)
}

fn host_reserve(text: &str) -> anyhow::Result<HostReserve> {
    Ok(match (text, shoal_proto::syntax::size::bytes(text)) {
        ("auto", _) => HostReserve::Auto,
        ("off", _) | (_, Some(0)) => HostReserve::Off,
        (_, Some(bytes)) => HostReserve::Bytes(bytes),
        (_, None) => bail!("invalid host-reserve {text:?}: use a size such as 512MB, auto, or 0"),
    })
}

fn engine(reader: &Reader<'_>, debug: bool) -> anyhow::Result<EngineOptions> {
    let runtimes = runtimes(reader)?;
    let remap = remap(reader)?;
    let data_root = reader.path("data-root", "/var/lib/shoal")?;
    let (generic_resources, named_resources) =
        super::resources::parse(&reader.list("node-generic-resources"))?;
    let mut options = EngineOptions {
        // As in dockerd, each id map has its own data folder, because files that belong to the ids
        // of one map are useless with another map.
        data_root: remap
            .as_ref()
            .map_or_else(|| data_root.clone(), |map| data_root.join(map.folder())),
        remap,
        exec_root: reader.path("exec-root", "/run/shoal")?,
        cgroup_parent: cgroup_parent(reader)?,
        host_reserve: reader
            .text("host-reserve")
            .as_deref()
            .map(host_reserve)
            .transpose()?,
        labels: labels(&reader.list("labels"))?,
        runtimes,
        init_program: reader.text("init-path").map(PathBuf::from),
        debug,
        joins_cluster: true,
        bip: match reader.text("bip") {
            None => None,
            Some(bip) => Some(bip.parse().map_err(|_| {
                anyhow::anyhow!(
                    "invalid bip {bip:?}: expected an address with a prefix length, such as \
                     172.17.0.1/16"
                )
            })?),
        },
        local_networks: local_networks(reader)?,
        containers: containers(reader)?,
        build_steps: build_steps::read(reader.get("builder"))?,
        task_logs: task_logs::read(
            reader.text("log-budget").as_deref(),
            reader.text("log-retention").as_deref(),
        )?,
        live_restore: reader.switch("live-restore").unwrap_or(true),
        generic_resources,
        named_resources,
        plugin_folders: plugin_folders(reader),
        map_docker_paths: map_docker_paths(reader)?,
        ..EngineOptions::default()
    };
    if let Some(name) = reader.text("default-runtime") {
        if !options.is_inner_runtime(&name) && !options.runtimes.contains_key(&name) {
            bail!("specified default runtime '{name}' does not exist: add it with --add-runtime");
        }
        options.default_runtime = name;
    }
    for option in reader.list("exec-opts") {
        let lower = option.to_ascii_lowercase();
        let parts = lower.split_once('=');
        match parts.map(|(key, value)| (key.trim(), value.trim())) {
            Some(("native.cgroupdriver", "cgroupfs")) => {}
            Some(("native.cgroupdriver", "systemd")) => reader.warn(
                "ignoring the option native.cgroupdriver=systemd: the daemon manages cgroups itself"
            ),
            Some(("native.cgroupdriver", driver)) => {
                bail!(
                    "exec-opts native.cgroupdriver={driver} is not supported: the daemon manages \
                     cgroups itself (cgroupfs)"
                )
            }
            _ => bail!(
                "invalid exec-opts {option:?}: the only valid option is \
                 native.cgroupdriver=cgroupfs"
            ),
        }
    }
    Ok(options)
}

fn map_docker_paths(reader: &Reader<'_>) -> anyhow::Result<MapDockerPaths> {
    Ok(match reader.text("map-docker-paths").as_deref() {
        None | Some("missing") => MapDockerPaths::Missing,
        Some("always") => MapDockerPaths::Always,
        Some("never") => MapDockerPaths::Never,
        Some(other) => bail!("invalid map-docker-paths {other:?}: use missing, always or never"),
    })
}

/// Returns the id map for containers in user namespaces, or `None` without `--userns-remap`.
fn remap(reader: &Reader<'_>) -> anyhow::Result<Option<IdMap>> {
    let Some(user) = reader.text("userns-remap") else {
        return Ok(None);
    };
    let map = remap::resolve(&user, &remap::AccountFiles::default())
        .context("cannot use --userns-remap")?;
    if map.is_none() {
        reader.warn(
            "--userns-remap names root, which cannot be remapped to itself: user namespaces are \
             disabled",
        );
    }
    Ok(map)
}

fn runtimes(reader: &Reader<'_>) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let mut runtimes = BTreeMap::new();
    for (name, runtime) in reader.entries("runtimes") {
        for (key, value) in runtime.as_object().into_iter().flatten() {
            if key != "path" && !super::directive::Directive::is_off(value) {
                bail!("runtime {name}: {key} is not supported: set the path of a program");
            }
        }
        let Some(path) = runtime["path"].as_str().filter(|path| !path.is_empty()) else {
            bail!(
                "runtime {name}: either a runtimeType or a path must be configured, and only \
                 path is supported"
            );
        };
        if shoal_engine::options::INNER_RUNTIMES.contains(&name.as_str()) {
            bail!("runtime name '{name}' is reserved");
        }
        runtimes.insert(name.clone(), PathBuf::from(path));
    }
    Ok(runtimes)
}

fn labels(texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for text in texts {
        let Some((key, value)) = text.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            bail!("labels: bad attribute format: {text}");
        };
        if let Some(before) = labels
            .insert(key.to_owned(), value.to_owned())
            .filter(|before| before != value)
        {
            bail!("conflict labels for {key}={value} and {key}={before}");
        }
    }
    Ok(labels)
}

/// The default folders are dockerd's, because plugins install themselves there.
fn plugin_folders(reader: &Reader<'_>) -> Vec<PathBuf> {
    let given = reader.list("plugin-dirs");
    if given.is_empty() {
        return [
            "/run/docker/plugins",
            "/etc/docker/plugins",
            "/usr/lib/docker/plugins",
        ]
        .map(PathBuf::from)
        .to_vec();
    }
    given.into_iter().map(PathBuf::from).collect()
}

fn local_networks(reader: &Reader<'_>) -> anyhow::Result<LocalNetworkOptions> {
    let bridge = match reader.text("bridge").as_deref() {
        None => DefaultBridge::Own,
        Some("none") => DefaultBridge::Absent,
        // dockerd creates the bridge of this name, so it is gone after a reboot without Docker.
        Some("docker0") if !std::fs::exists("/proc/sys/net/ipv4/conf/docker0")? => {
            reader.warn("ignoring the option bridge=docker0: no such link exists, so the daemon uses its own bridge");
            DefaultBridge::Own
        }
        Some(name) => DefaultBridge::Existing(name.to_owned()),
    };
    for key in ["bip", "bip6"] {
        if bridge != DefaultBridge::Own && reader.text(key).is_some() {
            bail!(
                "you specified -b & --{key}, mutually exclusive options. Please specify only one"
            );
        }
    }
    let rules = reader.switch("iptables").unwrap_or(true);
    let icc = reader.switch("icc").unwrap_or(true);
    if !rules && !icc {
        bail!(
            "you specified --iptables=false with --icc=false. ICC=false uses iptables to \
             function. Please set --icc or --iptables to true"
        );
    }
    let mtu = match reader.number("mtu") {
        None | Some(0) => None,
        Some(mtu) if (68..=65535).contains(&mtu) => u32::try_from(mtu).ok(),
        Some(mtu) => bail!("invalid default MTU: {mtu}"),
    };
    let driver_options: BTreeMap<String, BTreeMap<String, String>> = reader
        .entries("default-network-opts")
        .map(|(driver, options)| (driver.clone(), texts(options)))
        .collect();
    if let Some(driver) = driver_options.keys().find(|driver| *driver != "bridge") {
        bail!(
            "default-network-opts of driver {driver:?} are not supported: only the driver bridge \
             has defaults"
        );
    }
    Ok(LocalNetworkOptions {
        bridge,
        fixed_cidr: reader.parsed("fixed-cidr")?,
        default_gateway: reader.parsed("default-gateway")?,
        mtu,
        icc,
        masquerade: reader.switch("ip-masq").unwrap_or(true),
        binding: reader.parsed("ip").map_err(|error| anyhow::anyhow!("{error}: expected an IPv4 address"))?.unwrap_or(Ipv4Addr::UNSPECIFIED),
        forwarding: reader.switch("ip-forward").unwrap_or(true),
        drop_strangers: !reader.switch("ip-forward-no-drop").unwrap_or(false),
        accepted_mark: reader.parsed("bridge-accept-fwmark").map_err(|error| {
            anyhow::anyhow!("{error}: expected VALUE or VALUE/MASK, where VALUE is not 0 and has only bits of MASK")
        })?,
        bypasses_firewall: reader.switch("ports-bypass-firewall").unwrap_or(false),
        overlay_sources: overlay_sources(reader)?,
        rules,
        proxy: reader.switch("userland-proxy").unwrap_or(true),
        userland_wireguard: reader.switch("userland-wireguard").unwrap_or(false),
        pools: pools(reader)?,
        driver_options, host_gateways: host_gateways(reader)?, ipv6: default_ipv6(reader)?, ipv6_rules: reader.switch("ip6tables").unwrap_or(true),
    })
}

fn overlay_sources(reader: &Reader<'_>) -> anyhow::Result<Vec<ipnet::IpNet>> {
    let parse = |text: &String| {
        let address = text.parse::<std::net::IpAddr>().map(ipnet::IpNet::from);
        address.or_else(|_| text.parse()).with_context(|| {
            format!("invalid overlay-source {text:?}: expected an address, or a subnet such as 203.0.113.0/24")
        })
    };
    reader.list("overlay-sources").iter().map(parse).collect()
}

/// Reads the IPv6 options of the default bridge. As in dockerd, they have no effect without `ipv6`.
fn default_ipv6(reader: &Reader<'_>) -> anyhow::Result<Option<DefaultIpv6>> {
    let options = DefaultIpv6 {
        bip: reader.parsed("bip6")?,
        fixed_cidr: reader.parsed("fixed-cidr-v6")?,
        default_gateway: reader.parsed("default-gateway-v6")?,
    };
    let is_on = reader.switch("ipv6").unwrap_or(false);
    if !is_on && options != DefaultIpv6::default() {
        reader
            .warn("ignoring bip6, fixed-cidr-v6 and default-gateway-v6: they need the option ipv6");
    }
    Ok(is_on.then_some(options))
}

fn host_gateways(reader: &Reader<'_>) -> anyhow::Result<Vec<IpAddr>> {
    let mut texts = reader.list("host-gateway-ips");
    texts.extend(reader.text("host-gateway-ip"));
    let mut gateways: Vec<IpAddr> = Vec::new();
    for text in texts {
        let Ok(address) = text.parse::<IpAddr>() else {
            bail!("host-gateway-ip {text:?} is not an IP address");
        };
        if gateways
            .iter()
            .any(|other| other.is_ipv4() == address.is_ipv4())
        {
            let version = if address.is_ipv4() { "IPv4" } else { "IPv6" };
            bail!("only one {version} host gateway IP address can be specified");
        }
        gateways.push(address);
    }
    gateways.sort();
    Ok(gateways)
}

fn texts(map: &Value) -> BTreeMap<String, String> {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect()
}

fn pools(reader: &Reader<'_>) -> anyhow::Result<Vec<AddressPool>> {
    let items = reader
        .get("default-address-pools")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    items
        .map(|pool| {
            let base = pool["base"].as_str().unwrap_or_default();
            let size = pool["size"].as_i64().unwrap_or_default();
            let net: IpNet = base
                .parse()
                .map_err(|_| anyhow::anyhow!("invalid base pool {base:?}: expected a subnet"))?;
            match u8::try_from(size) {
                Ok(size) if (net.prefix_len()..=net.max_prefix_len() - 2).contains(&size) => {
                    Ok(AddressPool {
                        base: net.trunc(),
                        size,
                    })
                }
                _ => bail!("invalid pools provided: a subnet of size {size} does not fit {base}"),
            }
        })
        .collect()
}

fn containers(reader: &Reader<'_>) -> anyhow::Result<ContainerDefaults> {
    let one_of = |key: &str, values: [&str; 2]| match reader.text(key) {
        Some(text) if !values.contains(&text.as_str()) => {
            bail!(
                "{} mode setting is invalid: {text}: it should be {} or {}",
                key,
                values[0],
                values[1]
            )
        }
        text => Ok(text.unwrap_or_default()),
    };
    Ok(ContainerDefaults {
        log: LogConfig {
            kind: reader.text("log-driver").unwrap_or_default(),
            config: reader.pairs("log-opts"),
        },
        ulimits: reader
            .entries("default-ulimits")
            .map(|(name, limit)| Ulimit {
                name: name.clone(),
                soft: limit["Soft"].as_i64().unwrap_or_default(),
                hard: limit["Hard"].as_i64().unwrap_or_default(),
            })
            .collect(),
        shm_size_bytes: match reader.get("default-shm-size") {
            Some(Value::String(text)) => value::bytes(text).map_err(anyhow::Error::msg)?,
            Some(Value::Number(number)) => number.as_i64().unwrap_or_default(),
            _ => 0,
        },
        ipc_mode: one_of("default-ipc-mode", ["private", "shareable"])?,
        cgroupns_mode: one_of("default-cgroupns-mode", ["private", "host"])?,
        init: reader.switch("init").unwrap_or(false),
        no_new_privileges: reader.switch("no-new-privileges").unwrap_or(false),
        seccomp: match reader.text("seccomp-profile").as_deref() {
            None | Some("builtin" | "default") => SeccompDefault::Builtin,
            Some("unconfined") => SeccompDefault::Unconfined,
            Some(path) => SeccompDefault::Profile {
                path: PathBuf::from(path),
                text: shoal_proto::syntax::text::read(path)
                    .with_context(|| format!("opening seccomp profile ({path}) failed"))?,
            },
        },
        dns: dns(reader)?,
        dns_search: reader.list("dns-search"),
        cdi_folders: reader
            .list("cdi-spec-dirs")
            .into_iter()
            .map(PathBuf::from)
            .collect(),
        dns_options: reader.list("dns-opts"),
    })
}

fn dns(reader: &Reader<'_>) -> anyhow::Result<Vec<String>> {
    let lists = reader.list("dns");
    let servers = lists.iter().flat_map(|list| list.split(','));
    let servers: Vec<_> = servers.map(|server| server.trim().to_owned()).collect();
    match servers
        .iter()
        .find(|server| server.parse::<std::net::IpAddr>().is_err())
    {
        Some(wrong) => bail!("dns: IP address is not correctly formatted: {wrong}"),
        None => Ok(servers),
    }
}

fn storage_options(reader: &Reader<'_>) -> anyhow::Result<()> {
    for option in reader.list("storage-opts") {
        // The two `override_kernel_check` options only skip a check of the kernel version. Shoal
        // has no such check, because it tests the file system by mounting it.
        let name = option
            .split('=')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        if !matches!(
            name.as_str(),
            "overlay2.override_kernel_check" | "overlay.override_kernel_check"
        ) {
            bail!(
                "storage-opts {option:?} is not supported: the disk space of containers cannot \
                 be limited"
            );
        }
    }
    Ok(())
}

fn features(reader: &Reader<'_>) -> anyhow::Result<BTreeMap<String, bool>> {
    let features: BTreeMap<_, _> = reader
        .entries("features")
        .filter_map(|(name, on)| Some((name.clone(), on.as_bool()?)))
        .collect();
    if features.get("containerd-snapshotter") == Some(&true) {
        bail!(
            "feature containerd-snapshotter is not supported: the daemon does not use containerd"
        );
    }
    Ok(features)
}

fn log_level(level: Option<String>, debug: bool) -> anyhow::Result<String> {
    let level = level.map(|level| level.to_ascii_lowercase());
    let level = match level.as_deref() {
        None => "info",
        Some(known @ ("debug" | "info" | "warn" | "error")) => known,
        Some("trace") => "debug",
        Some("warning") => "warn",
        Some("fatal" | "panic") => "error",
        Some(other) => bail!("invalid logging level: {other}"),
    };
    // As in dockerd, --debug takes precedence over --log-level.
    Ok(if debug { "debug" } else { level }.to_owned())
}

fn tls(reader: &Reader<'_>) -> anyhow::Result<(Option<TlsFiles>, Guard)> {
    let tls = reader.switch("tls");
    let verify = reader.switch("tlsverify");
    let named = ["tlscacert", "tlscert", "tlskey"].map(|key| reader.text(key).map(PathBuf::from));
    // As in dockerd, files that the user has named are used: an unset tlsverify follows tls, and any tlsverify
    // turns an unset tls on.
    let [has_authority, has_certificate, _] = named.each_ref().map(Option::is_some);
    let verifies = verify.unwrap_or(tls == Some(true) && has_authority);
    let is_on = verifies || tls.unwrap_or(verify.is_some() && has_certificate);
    let open_on_purpose = tls == Some(false) || verify == Some(false);
    let guard = Guard {
        tls: is_on,
        verifies,
        open_on_purpose,
    };
    if !is_on {
        if !open_on_purpose && named.iter().any(Option::is_some) {
            bail!(
                "tlscacert, tlscert and tlskey have an effect only with tlsverify or tls: add \
                 one of them"
            );
        }
        return Ok((None, guard));
    }
    let folder = std::env::var_os("DOCKER_CERT_PATH")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker")));
    let [authority, certificate, key] = named;
    let or_default = |named: Option<PathBuf>, name: &str| {
        named.or_else(|| {
            folder
                .as_ref()
                .map(|folder| folder.join(name))
                .filter(|path| path.exists())
        })
    };
    let certificate = or_default(certificate, "cert.pem");
    let key = or_default(key, "key.pem");
    let authority = if guard.verifies {
        or_default(authority, "ca.pem")
    } else {
        None
    };
    match (certificate, key) {
        (Some(_), Some(_)) if guard.verifies && authority.is_none() => {
            bail!("tlsverify needs tlscacert, tlscert and tlskey")
        }
        (Some(certificate), Some(key)) => Ok((
            Some(TlsFiles {
                authority,
                certificate,
                key,
            }),
            guard,
        )),
        _ if guard.verifies => bail!("tlsverify needs tlscacert, tlscert and tlskey"),
        _ => bail!("tls needs tlscert and tlskey"),
    }
}
