//! Table of all options ("directives") of dockerd 20.10 and 28: their names on the command line and
//! in the configuration file, and their effects in Shoal.
//!
//! ## Design notes
//! No option is ignored silently. Each one takes effect, has no effect (which is logged), or fails
//! with an error that names the option. The command line, the configuration file, the check for
//! conflicts between them, the reload and the help all use this table.

use serde_json::Value;

/// Type of an option's value, with its form as a flag and in the configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A boolean: `--icc` or `--icc=false` as a flag, `true` or `false` in the configuration file.
    Switch,
    /// A string.
    Text,
    /// An integer.
    Number,
    /// A size: `64m` as a flag, a string or a number of bytes in the configuration file.
    Bytes,
    /// Strings: a flag that can be repeated, a list in the configuration file.
    List,
    /// Named strings: a flag `name=value` that can be repeated, an object in the configuration
    /// file.
    Pairs,
    /// Container runtimes: `name=path` as a flag, `{"name": {"path": …}}` in the configuration
    /// file.
    Runtimes,
    /// Ulimits: `nofile=1024:2048` as a flag, `{"nofile": {"Name": …, "Soft": …, "Hard": …}}` in
    /// the configuration file.
    Ulimits,
    /// Address pools: `base=10.0.0.0/8,size=24` as a flag, `[{"base": …, "size": …}]` in the
    /// configuration file.
    Pools,
    /// Options of network drivers: `bridge=name=value` as a flag, `{"bridge": {"name": "value"}}`
    /// in the configuration file.
    DriverOptions,
    /// Features: `name` or `name=false` as a flag, `{"name": true}` in the configuration file.
    Features,
    /// Any JSON value. Only possible in the configuration file.
    Any,
}

/// Effect of an option in Shoal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The option takes effect when the daemon starts.
    Start,
    /// The option takes effect when the daemon starts and when it reloads the configuration file.
    Reload,
    /// The option is accepted without effect. The text is the reason.
    Idle(&'static str),
    /// Only the listed values are accepted. The text is the reason.
    Only(&'static [&'static str], &'static str),
    /// The option is not supported; only "off" and empty values are accepted. The text is the
    /// reason.
    Refused(&'static str),
}

/// Daemon option that dockerd has as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Directive {
    /// Key in the configuration file.
    pub key: &'static str,
    /// Name of the flag; `None` if the option exists only in the file.
    pub flag: Option<&'static str>,
    /// Short form of the flag.
    pub short: Option<char>,
    pub kind: Kind,
    pub effect: Effect,
    /// Description for `--help`; empty if the option exists only in the file.
    pub help: &'static str,
}

impl Directive {
    const fn flag(self, flag: &'static str) -> Self {
        Self {
            flag: Some(flag),
            ..self
        }
    }

    const fn short(self, short: char) -> Self {
        Self {
            short: Some(short),
            ..self
        }
    }

    const fn in_file_only(self) -> Self {
        Self { flag: None, ..self }
    }

    /// Returns the text for `--help`. An option without effect or support shows the reason instead
    /// of its description.
    pub(super) fn described(&self) -> String {
        match self.effect {
            Effect::Start | Effect::Reload | Effect::Only(..) => self.help.to_owned(),
            Effect::Idle(why) => format!("No effect: {why}"),
            Effect::Refused(why) => format!("Not supported: {why}"),
        }
    }

    /// Returns whether the value switches the option off or is empty.
    pub(super) fn is_off(value: &Value) -> bool {
        match value {
            Value::Null | Value::Bool(false) => true,
            Value::Bool(true) => false,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.is_empty(),
        }
    }
}

use Effect::{Idle, Only, Refused, Reload, Start};
use Kind::{
    Any, Bytes, DriverOptions, Features, List, Number, Pairs, Pools, Runtimes, Switch, Text,
    Ulimits,
};

const NO_CONTAINERD: Effect = Idle("the daemon does not use containerd");
const NO_NETWORK_GOSSIP: Effect =
    Idle("nodes get the network state from the managers, not by gossip");
const RAFT_TIMING: Effect = Idle("raft measures its timing");
const NO_STORE: Effect = Refused("a cluster needs no external store; use `swarm init`");

const fn directive(key: &'static str, kind: Kind, effect: Effect, help: &'static str) -> Directive {
    Directive {
        key,
        flag: Some(key),
        short: None,
        kind,
        effect,
        help,
    }
}

/// All options in the order of `--help`.
#[rustfmt::skip]
pub(super) const DIRECTIVES: &[Directive] = &[
    // Options of the daemon itself.
    directive("data-root", Text, Start,
        "Folder for data that must survive a reboot [default: /var/lib/shoal]").short('g'),
    directive("exec-root", Text, Start,
        "Folder for sockets and the state of running containers [default: /run/shoal]"),
    directive("pidfile", Text, Start,
        "File with the process id of the running daemon [default: /run/shoal.pid]").short('p'),
    directive("debug", Switch, Reload, "Log at the level debug").short('D'),
    directive("log-level", Text, Reload,
        "Log level: debug, info, warn, error or fatal [default: info]").short('l'),
    directive("log-format", Text, Start, "Format of the log: text or json [default: text]"),
    directive("raw-logs", Switch, Idle("the log always has full time stamps and no colours"),
        "Full time stamps without colours"),
    directive("labels", List, Reload,
        "Label of this node as key=value; placement constraints match it as engine.labels.key")
        .flag("label"),
    directive("features", Features, Reload, "Enable or disable a feature").flag("feature"),
    directive("experimental", Switch, Start,
        "Enable experimental features: checkpoints of containers with CRIU"),
    directive("live-restore", Switch, Reload,
        "Keep containers running when the daemon stops [default: true]"),
    directive("shutdown-timeout", Number, Reload,
        "Seconds that containers have to stop when the daemon stops them; -1 means no limit \
         [default: 15]"),
    directive("oom-score-adjust", Number, Start, "Set the oom_score_adj of the daemon"),
    directive("metrics-addr", Text, Start,
        "Serve Prometheus metrics at this address, such as 127.0.0.1:9323"),
    directive("rootless", Switch, Refused("the daemon runs as root"), "Enable rootless mode"),
    // Options of the HTTP API.
    directive("hosts", List, Start,
        "Address of the API: unix:///path, tcp://address:port or fd:// (sockets passed by \
         systemd); TCP on addresses other than loopback needs --tlsverify [default: \
         unix:///run/shoal/shoal.sock]").flag("host").short('H'),
    directive("group", Text, Start,
        "Group that may use the unix sockets of the API [default: docker, if that group exists]")
        .short('G'),
    directive("tls", Switch, Start, "Use TLS on TCP sockets; implied by --tlsverify"),
    directive("tlsverify", Switch, Start,
        "Use TLS on TCP sockets and accept only clients with a certificate from --tlscacert"),
    directive("tlscacert", Text, Start,
        "Certificate authority of the clients' certificates, in PEM [default: ~/.docker/ca.pem]"),
    directive("tlscert", Text, Start,
        "Certificate of the daemon, in PEM [default: ~/.docker/cert.pem]"),
    directive("tlskey", Text, Start,
        "Private key of the daemon's certificate, in PEM [default: ~/.docker/key.pem]"),
    directive("users-addr", Text, Start,
        "Serve the API to the cluster's users at this address, such as 0.0.0.0:2376; a manager \
         makes the certificates for TLS itself"),
    directive("users-advertise-addr", Text, Start,
        "Host, or host:port, at which users reach this manager [default: its own address]"),
    directive("authorization-plugins", List,
        Refused("there are no such plugins; `shoal user create` gives clients roles"),
        "Authorization plugins to load").flag("authorization-plugin"),
    directive("api-cors-header", Text,
        Refused("the API rejects requests from web pages of other origins"),
        "Set CORS headers in the API"),
    // Options for containers.
    directive("runtimes", Runtimes, Reload,
        "Additional OCI runtime as name=path").flag("add-runtime"),
    directive("default-runtime", Text, Reload,
        "Default runtime for containers; \"shoal\" is the built-in runtime"),
    directive("cgroup-parent", Text, Start,
        "Parent cgroup of all containers' cgroups [default: /shoal]"),
    directive("host-reserve", Text, Start,
        "Memory that containers leave to the host, along with some processes: a size, auto or 0 \
         [default: auto, but 0 in data roots from before 0.5]"),
    directive("exec-opts", List, Start,
        "Option of the runtime; the daemon ignores native.cgroupdriver=systemd").flag("exec-opt"),
    directive("init", Switch, Start, "Run an init process in containers by default"),
    directive("init-path", Text, Start, "Path of the init program"),
    directive("log-driver", Text, Start, "Default log driver for containers [default: json-file]"),
    directive("log-opts", Pairs, Start,
        "Option of the default log driver as name=value").flag("log-opt"),
    directive("default-ulimits", Ulimits, Start,
        "Default ulimit for containers as name=soft[:hard]").flag("default-ulimit"),
    directive("default-shm-size", Bytes, Reload,
        "Default size of /dev/shm in containers [default: 64m]"),
    directive("default-ipc-mode", Text, Reload,
        "Default IPC mode for containers: private or shareable [default: private]"),
    directive("default-cgroupns-mode", Text, Reload,
        "Default cgroup namespace mode for containers: private or host [default: private on \
         cgroup v2, otherwise host]"),
    directive("no-new-privileges", Switch, Start,
        "Prevent processes in containers from gaining privileges by default"),
    directive("seccomp-profile", Text, Start,
        "Default seccomp profile: builtin, unconfined or the path of a profile [default: builtin]"),
    directive("selinux-enabled", Switch, Refused("SELinux labels are not supported"),
        "Enable SELinux support"),
    directive("userns-remap", Text, Start,
        "Run containers in user namespaces with the subordinate ids of this user in /etc/subuid \
         and /etc/subgid: default, user[:group] or uid[:gid]"),
    directive("cpu-rt-period", Number, Refused("set real-time scheduling for each container"),
        "Real-time period of the parent cgroup"),
    directive("cpu-rt-runtime", Number, Refused("set real-time scheduling for each container"),
        "Real-time runtime of the parent cgroup"),
    directive("cdi-spec-dirs", List, Start, "Folder of CDI specifications").flag("cdi-spec-dir"),
    directive("plugin-dirs", List, Start, "Folder of volume plugins").flag("plugin-dir"),
    directive("map-docker-paths", Text, Reload,
        "Give bind mounts of /var/run/docker.sock and /var/lib/docker this daemon's socket and \
         data: missing (if the source does not exist), always or never [default: missing]"),
    // Options for local networks.
    directive("bridge", Text, Start,
        "Existing bridge to use as the default bridge; none disables the default bridge")
        .short('b'),
    directive("bip", Text, Start,
        "Address and prefix length of the default bridge, such as 172.17.0.1/16"),
    directive("bip6", Text, Start,
        "IPv6 address and prefix length of the default bridge, such as fd00:1::1/64"),
    directive("fixed-cidr", Text, Start,
        "Part of the default bridge's subnet from which containers get their addresses"),
    directive("fixed-cidr-v6", Text, Start,
        "Part of the default bridge's IPv6 subnet from which containers get their addresses"),
    directive("default-gateway", Text, Start, "Gateway of containers on the default bridge"),
    directive("default-gateway-v6", Text, Start, "IPv6 gateway of containers on the default bridge"),
    directive("mtu", Number, Start,
        "MTU of the default bridge [default: MTU of the default route, at most 1500]"),
    directive("icc", Switch, Start,
        "Allow connections between containers on the default bridge [default: true]"),
    directive("ip", Text, Start,
        "Host address for published ports on the default bridge [default: 0.0.0.0]"),
    directive("ip-forward", Switch, Start, "Enable the IP forwarding that networks need [default: true]"),
    directive("ip-forward-no-drop", Switch, Start,
        "Do not drop forwarded packets of other programs when IP forwarding is enabled"),
    directive("ip-masq", Switch, Start,
        "Masquerade outgoing packets of the default bridge [default: true]"),
    directive("iptables", Switch, Start, "Write packet filter rules (nftables) [default: true]"),
    directive("ip6tables", Switch, Start, "Write packet filter rules for IPv6 [default: true]"),
    directive("ipv6", Switch, Start, "Give the default bridge an IPv6 subnet"),
    directive("firewall-backend", Text,
        Only(&["nftables"], "the daemon writes its rules with nftables"),
        "Packet filter of the kernel to use"),
    directive("bridge-accept-fwmark", Text, Start,
        "Let packets with this firewall mark, VALUE or VALUE/MASK, into bridge networks"),
    directive("ports-bypass-firewall", Switch, Start,
        "Let published ports bypass the host's input rules, as dockerd does"),
    directive("overlay-sources", List, Start,
        "Accept plain overlay traffic from this subnet, besides the addresses of the nodes")
        .flag("overlay-source"),
    directive("allow-direct-routing", Switch,
        Refused("remote hosts can reach containers only through published ports, or with bridge-accept-fwmark"),
        "Let remote hosts reach the addresses of containers"),
    directive("userland-proxy", Switch, Start,
        "Listen on published IPv4 ports; false only reserves them [default: true]"),
    directive("userland-proxy-path", Text, Idle("the proxy is part of this program"),
        "Path of the proxy program"),
    directive("userland-wireguard", Switch, Start,
        "Encrypt networks with the built-in WireGuard even if the kernel has one"),
    directive("default-address-pools", Pools, Start,
        "Pool of subnets for new networks, such as base=10.0.0.0/8,size=24")
        .flag("default-address-pool"),
    directive("default-network-opts", DriverOptions, Start,
        "Default option for new networks as driver=name=value").flag("default-network-opt"),
    directive("dns", List, Start, "Default DNS server for containers"),
    directive("dns-opts", List, Start,
        "Default option of the DNS resolver in containers").flag("dns-opt"),
    directive("dns-search", List, Start, "Default DNS search domain for containers"),
    directive("host-gateway-ips", List, Start,
        "Address that replaces host-gateway in --add-host [default: address of the default \
         bridge]").flag("host-gateway-ip"),
    directive("host-gateway-ip", Text, Start, "").in_file_only(),
    directive("registry", Any, Start, "").in_file_only(),
    directive("credential-helpers", Pairs, Reload, "").in_file_only(),
    directive("share-helper-logins", Switch, Reload, "").in_file_only(),
    directive("keep-packed-layers", Switch, Reload, "").in_file_only(),
    directive("image-check-days", Number, Reload, "").in_file_only(),
    directive("image-send-limit", Number, Reload, "").in_file_only(),
    // Options for the cluster.
    directive("swarm-default-advertise-addr", Text, Start,
        "Default address or interface that this node advertises to the cluster"),
    directive("node-generic-resources", List, Start,
        "Resource that this node provides for services, as kind=number or kind=name")
        .flag("node-generic-resource"),
    directive("min-free-disk", Text, Start,
        "Free space below which a node of a cluster removes unused task images and takes no new \
         tasks: a size, a percentage or off [default: 5%, at most 2GB]"),
    directive("log-budget", Text, Start,
        "Disk space that the logs without max-size share: a size or off [default: a tenth of the \
         disk, at most 5GB]"),
    directive("log-retention", Text, Start,
        "Time for which such logs of tasks outlive them, or 0 [default: 7d]"),
    directive("advisory-source", Text, Start,
        "URL below which ECOSYSTEM/all.zip has the advisories [default: the bucket of osv.dev]"),
    directive("advisory-ecosystems", Text, Start,
        "Ecosystems whose advisories are downloaded, separated by commas [default: all]"),
    directive("advisory-update-every", Text, Start,
        "Time between two downloads of advisories [default: off]"),
    directive("advisory-max-age", Text, Start,
        "Time without a changed record after which advisories count as old [default: 14d]"),
    directive("backup-to", Text, Start,
        "Folder for regular backups of the cluster, which this node writes while it is a manager"),
    directive("backup-every", Text, Start, "Time between two backups [default: 24h]"),
    directive("backup-keep", Number, Start, "Number of backups to keep [default: 7]"),
    directive("backup-passphrase-file", Text, Start,
        "File whose first line encrypts the backups"),
    directive("backup-with-unlock-key", Switch, Start,
        "Encrypt the backups with the unlock key of a cluster with autolock"),
    directive("swarm-raft-heartbeat-tick", Number, RAFT_TIMING, "Interval of raft heartbeats"),
    directive("swarm-raft-election-tick", Number, RAFT_TIMING, "Timeout of raft elections"),
    directive("network-control-plane-mtu", Number, NO_NETWORK_GOSSIP, "MTU of the network gossip"),
    directive("network-diagnostic-port", Number, Refused("there is no network gossip to diagnose"),
        "Port for diagnosis of the network gossip"),
    directive("cluster-store", Text, NO_STORE, "Address of a key-value store"),
    directive("cluster-advertise", Text, NO_STORE, "Address of this node in a key-value store"),
    directive("cluster-store-opts", Pairs, NO_STORE,
        "Option of the key-value store").flag("cluster-store-opt"),
    // Options for images and registries.
    directive("storage-driver", Text,
        Only(&["overlay2", "overlayfs"], "layers use the kernel's overlay file system"),
        "Storage driver").short('s'),
    directive("storage-opts", List, Start, "Option of the storage driver").flag("storage-opt"),
    directive("registry-mirrors", List, Reload,
        "Mirror of Docker Hub as https://host").flag("registry-mirror"),
    directive("insecure-registries", List, Reload,
        "Registry or subnet of registries that may lack valid TLS").flag("insecure-registry"),
    directive("allow-nondistributable-artifacts", List, Idle("all artifacts are pushed"),
        "Registry that receives nondistributable artifacts"),
    directive("max-concurrent-downloads", Number, Reload,
        "Maximum number of layers that a pull downloads at the same time [default: 3]"),
    directive("max-concurrent-uploads", Number, Reload,
        "Maximum number of layers that a push uploads at the same time [default: 5]"),
    directive("max-download-attempts", Number, Reload,
        "Maximum number of attempts to download a layer [default: 5]"),
    directive("http-proxy", Text, Start, "Proxy for HTTP, such as http://proxy:3128"),
    directive("https-proxy", Text, Start, "Proxy for HTTPS"),
    directive("no-proxy", Text, Start, "Comma-separated hosts to connect to without a proxy"),
    directive("builder", Any, Reload, "").in_file_only(),
    // Options for containerd and for signatures, which have no effect in Shoal.
    directive("containerd", Text, NO_CONTAINERD, "Address of containerd"),
    directive("containerd-namespace", Text, NO_CONTAINERD, "Namespace of containers in containerd"),
    directive("containerd-plugins-namespace", Text, NO_CONTAINERD,
        "Namespace of plugins in containerd"),
    directive("containerd-plugin-namespace", Text, NO_CONTAINERD, "").in_file_only(),
    directive("cri-containerd", Switch, NO_CONTAINERD, "Start containerd with its CRI plugin"),
    directive("deprecated-key-path", Text, Idle("images are not signed with this key"),
        "").in_file_only(),
];

pub(super) fn of_key(key: &str) -> Option<&'static Directive> {
    DIRECTIVES.iter().find(|directive| directive.key == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flags of dockerd 28, except `config-file`, `help`, `validate` and `version`.
    const FLAGS_28: &str = "add-runtime allow-direct-routing allow-nondistributable-artifacts \
        authorization-plugin bip bip6 bridge cdi-spec-dir cgroup-parent containerd \
        containerd-namespace containerd-plugins-namespace cpu-rt-period cpu-rt-runtime \
        cri-containerd data-root debug default-address-pool default-cgroupns-mode default-gateway \
        default-gateway-v6 default-ipc-mode default-network-opt default-runtime default-shm-size \
        default-ulimit dns dns-opt dns-search exec-opt exec-root experimental feature fixed-cidr \
        fixed-cidr-v6 group host host-gateway-ip http-proxy https-proxy icc init init-path \
        insecure-registry ip ip-forward ip-forward-no-drop ip-masq ip6tables iptables ipv6 label \
        live-restore log-driver log-format log-level log-opt max-concurrent-downloads \
        max-concurrent-uploads max-download-attempts metrics-addr mtu network-control-plane-mtu \
        no-new-privileges no-proxy node-generic-resource pidfile raw-logs registry-mirror rootless \
        seccomp-profile selinux-enabled shutdown-timeout storage-driver storage-opt \
        swarm-default-advertise-addr tls tlscacert tlscert tlskey tlsverify userland-proxy \
        userland-proxy-path userns-remap network-diagnostic-port swarm-raft-election-tick \
        swarm-raft-heartbeat-tick";
    /// Flags that dockerd 20.10 has and dockerd 28 does not have.
    const FLAGS_20: &str =
        "api-cors-header cluster-advertise cluster-store cluster-store-opt oom-score-adjust";

    #[test]
    fn every_flag_of_dockerd_exists_once() {
        for flag in FLAGS_28
            .split_whitespace()
            .chain(FLAGS_20.split_whitespace())
        {
            let found = DIRECTIVES
                .iter()
                .filter(|directive| directive.flag == Some(flag))
                .count();
            assert_eq!(found, 1, "--{flag}");
        }
        for (index, directive) in DIRECTIVES.iter().enumerate() {
            let same = |other: &&Directive| {
                other.key == directive.key
                    || (other.short.is_some() && other.short == directive.short)
            };
            assert_eq!(
                DIRECTIVES[index + 1..].iter().find(same),
                None,
                "{}",
                directive.key
            );
            assert_eq!(
                directive.flag.is_none(),
                directive.help.is_empty(),
                "{}",
                directive.key
            );
        }
    }
}
