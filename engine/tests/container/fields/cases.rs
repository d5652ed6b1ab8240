//! Test cases of the fields of a create request, by topic.

use serde_json::{Value, json};

use super::Expect::{Prints, PrintsOrFails, Refused, Shows, Warns};
use super::{Case, by_version, config, endpoint, host, or_discarded};

pub(super) fn config_cases() -> Vec<Case> {
    vec![
        config(
            "Hostname",
            json!("box"),
            Prints("hostname; cat /etc/hosts", "box"),
        ),
        config(
            "Domainname",
            json!("example"),
            Prints("cat /proc/sys/kernel/domainname", "example"),
        ),
        config("User", json!("ann"), Prints("id -un", "ann")),
        config(
            "AttachStdin",
            json!(true),
            Shows("/Config/AttachStdin", json!(true)),
        ),
        config(
            "AttachStdout",
            json!(true),
            Shows("/Config/AttachStdout", json!(true)),
        ),
        config(
            "AttachStderr",
            json!(true),
            Shows("/Config/AttachStderr", json!(true)),
        ),
        config(
            "ExposedPorts",
            json!({"80/tcp": {}}),
            Shows("/Config/ExposedPorts", json!({"80/tcp": {}})),
        ),
        config(
            "ExposedPorts",
            json!({"80:80": {}}),
            Shows("/Config/ExposedPorts", json!({"80:80": {}})),
        ),
        config(
            "Tty",
            json!(true),
            Prints(
                "ls /proc/self/fd/1 && stty size && echo terminal",
                "terminal",
            ),
        ),
        config(
            "OpenStdin",
            json!(true),
            Shows("/Config/OpenStdin", json!(true)),
        ),
        config(
            "StdinOnce",
            json!(true),
            Shows("/Config/StdinOnce", json!(true)),
        ),
        config("Env", json!(["COLOUR=red"]), Prints("echo $COLOUR", "red")),
        config(
            "Env",
            json!(["=red"]),
            Refused("invalid environment variable"),
        ),
        config("Cmd", json!(["echo", "words"]), Prints("", "words")),
        config(
            "Healthcheck",
            json!({"Test": ["CMD", "true"]}),
            Shows("/State/Health/Status", json!("starting")),
        ),
        config(
            "Healthcheck",
            json!({"Test": ["NEVER"]}),
            Warns("Unknown healthcheck type"),
        ),
        config(
            "ArgsEscaped",
            json!(true),
            Shows("/Config/ArgsEscaped", json!(true)),
        ),
        config("Image", json!("nosuch"), Refused("No such image")),
        config("Volumes", json!({"/data": {}}), Prints("mount", " /data ")),
        config("Volumes", json!({"data": {}}), Prints("mount", " /data ")),
        config("WorkingDir", json!("/tmp"), Prints("pwd", "/tmp")),
        config("Entrypoint", json!(["echo", "entry"]), Prints("", "entry")),
        config(
            "NetworkDisabled",
            json!(true),
            Prints("ip -o link | wc -l", "1"),
        ),
        config("MacAddress", json!("xx"), Refused("invalid MAC address")),
        config(
            "OnBuild",
            json!(["RUN x"]),
            Shows("/Config/OnBuild", json!(["RUN x"])),
        ),
        config(
            "Labels",
            json!({"a": "b"}),
            Shows("/Config/Labels/a", json!("b")),
        ),
        config("StopSignal", json!("SIGNOPE"), Refused("nvalid signal")),
        config(
            "StopTimeout",
            json!(3),
            Shows("/Config/StopTimeout", json!(3)),
        ),
        config(
            "Shell",
            json!(["/bin/sh"]),
            Shows("/Config/Shell", json!(["/bin/sh"])),
        ),
    ]
}

pub(super) fn mount_and_network_cases() -> Vec<Case> {
    let on_bridge = |case: Case| Case {
        with: json!({"NetworkMode": "bridge"}),
        ..case
    };
    vec![
        host(
            "Binds",
            json!(["/proc/version:/version:ro"]),
            Prints("mount", " /version "),
        ),
        host(
            "ContainerIDFile",
            json!("/x"),
            Shows("/HostConfig/ContainerIDFile", json!("/x")),
        ),
        host("LogConfig", json!({"Type": "nosuch"}), Refused("nosuch")),
        host(
            "LogConfig",
            json!({"Type": "json-file", "Config": {"colour": "red"}}),
            Refused("unknown log opt 'colour'"),
        ),
        host("NetworkMode", json!("bridge"), Prints("ip -o link", "eth0")),
        on_bridge(host(
            "PortBindings",
            json!({"80/tcp": [{"HostPort": "x"}]}),
            Refused("invalid port"),
        )),
        on_bridge(host(
            "PortBindings",
            json!({"80/tcp": [{"HostIp": "2001:db8::1", "HostPort": "1"}]}),
            Refused("Cannot assign requested address"),
        )),
        on_bridge(host(
            "PortBindings",
            json!({"80/tcp": [{"HostIp": "::1x", "HostPort": "1"}]}),
            Refused("invalid IP"),
        )),
        on_bridge(host(
            "PortBindings",
            json!({"80/sctp": [{"HostIp": "::", "HostPort": "1"}]}),
            Refused("SCTP"),
        )),
        host(
            "RestartPolicy",
            json!({"Name": "sometimes"}),
            Refused("sometimes"),
        ),
        host(
            "AutoRemove",
            json!(true),
            Shows("/HostConfig/AutoRemove", json!(true)),
        ),
        Case {
            with: json!({"Binds": ["vol:/v"]}),
            ..host("VolumeDriver", json!("nosuch"), Refused("nosuch"))
        },
        host(
            "VolumesFrom",
            json!(["nosuch"]),
            Refused("No such container"),
        ),
        host(
            "Mounts",
            json!([{"Type": "tmpfs", "Target": "/m", "TmpfsOptions": {"SizeBytes": 65536}}]),
            Prints("mount", "size=64k"),
        ),
        host(
            "Mounts",
            json!([{"Type": "tmpfs", "Target": "/m", "BindOptions": {}}]),
            Refused("BindOptions"),
        ),
        host(
            "Mounts",
            json!([{"Type": "npipe", "Source": "x", "Target": "/m"}]),
            Refused("mount type unknown"),
        ),
        host(
            "Mounts",
            json!([{
                "Type": "bind",
                "Source": "/proc",
                "Target": "/m",
                "BindOptions": {"ReadOnlyForceRecursive": true},
            }]),
            Refused("mount options conflict"),
        ),
        host(
            "Annotations",
            json!({"a": "b"}),
            Shows("/HostConfig/Annotations/a", json!("b")),
        ),
        on_bridge(host(
            "Dns",
            json!(["10.9.8.7"]),
            Prints("cat /etc/resolv.conf", "nameserver 10.9.8.7"),
        )),
        on_bridge(host("Dns", json!(["nine"]), Refused("nine"))),
        on_bridge(host(
            "DnsOptions",
            json!(["ndots:4"]),
            Prints("cat /etc/resolv.conf", "ndots:4"),
        )),
        on_bridge(host(
            "DnsSearch",
            json!(["lan.example"]),
            Prints("cat /etc/resolv.conf", "search lan.example"),
        )),
        on_bridge(host(
            "ExtraHosts",
            json!(["db:10.1.1.1"]),
            Prints("cat /etc/hosts", "10.1.1.1\tdb"),
        )),
        on_bridge(host(
            "ExtraHosts",
            json!(["up:host-gateway"]),
            Prints("cat /etc/hosts", "172.17.0.1\tup"),
        )),
        on_bridge(host(
            "Links",
            json!(["nosuch:db"]),
            Refused("could not get container for nosuch"),
        )),
        host(
            "PublishAllPorts",
            json!(true),
            Shows("/HostConfig/PublishAllPorts", json!(true)),
        ),
        host("Tmpfs", json!({"/t": "size=64k"}), Prints("mount", " /t ")),
        host("Tmpfs", json!({"/t": "colour=red"}), Refused("colour")),
        endpoint(
            "IPAMConfig",
            json!({"IPv4Address": "10.77.0.9"}),
            Prints("ip -o addr", "10.77.0.9/24"),
        ),
        endpoint(
            "IPAMConfig",
            json!({"LinkLocalIPs": ["169.254.7.7"]}),
            Prints("ip -o addr", "169.254.7.7/16"),
        ),
        endpoint(
            "IPAMConfig",
            json!({"IPv6Address": "fd00::9"}),
            Refused("IPv6"),
        ),
        endpoint("Links", json!([":db"]), Refused("bad format for links")),
        endpoint(
            "MacAddress",
            json!("02:00:00:00:00:09"),
            Prints("ip -o link", "02:00:00:00:00:09"),
        ),
        endpoint("MacAddress", json!("09"), Refused("invalid MAC address")),
        endpoint(
            "Aliases",
            json!(["other"]),
            Prints("ping -c 1 -W 1 other", "1 packets received"),
        ),
        endpoint(
            "DriverOpts",
            json!({"com.docker.network.endpoint.ifname": "lan0"}),
            Prints("ip -o link", "lan0"),
        ),
        endpoint(
            "DriverOpts",
            json!({"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.log_martians=1"}),
            Prints("cat /proc/sys/net/ipv4/conf/eth0/log_martians", "1"),
        ),
        endpoint(
            "DriverOpts",
            json!({"com.docker.network.endpoint.colour": "red"}),
            Refused("colour"),
        ),
        endpoint(
            "GwPriority",
            json!(5),
            Shows("/NetworkSettings/Networks/lan/GwPriority", json!(5)),
        ),
    ]
}

pub(super) fn privilege_cases() -> Vec<Case> {
    let caps = "grep CapEff /proc/self/status";
    vec![
        host(
            "ConsoleSize",
            json!([10, 20]),
            Shows("/HostConfig/ConsoleSize", json!([10, 20])),
        ),
        host(
            "CapAdd",
            json!(["SYS_TIME"]),
            Prints(caps, "00000000aa0425fb"),
        ),
        host(
            "CapAdd",
            json!(["FLY"]),
            Refused("invalid CapAdd: unknown capability: \"CAP_FLY\""),
        ),
        host("CapDrop", json!(["ALL"]), Prints(caps, "0000000000000000")),
        host(
            "CapDrop",
            json!(["FLY"]),
            Refused("invalid CapDrop: unknown capability: \"CAP_FLY\""),
        ),
        host(
            "CgroupnsMode",
            json!("private"),
            Prints("cat /proc/self/cgroup", ":/\n"),
        ),
        host(
            "CgroupnsMode",
            json!("x"),
            Refused("invalid cgroup namespace mode: x"),
        ),
        host("GroupAdd", json!(["4711"]), Prints("id -G", "4711")),
        host("GroupAdd", json!(["nosuch"]), Refused("nosuch")),
        host(
            "IpcMode",
            json!("none"),
            Prints("mount | grep -c /dev/shm", "0"),
        ),
        host("IpcMode", json!("x"), Refused("nvalid IPC mode: x")),
        host(
            "Cgroup",
            json!("container:x"),
            Refused("cgroup of another container"),
        ),
        host(
            "OomScoreAdj",
            json!(500),
            Prints("cat /proc/self/oom_score_adj", "500"),
        ),
        host(
            "OomScoreAdj",
            json!(5000),
            Refused("range for oom score adj"),
        ),
        host(
            "PidMode",
            json!("host"),
            Prints(
                "cat /proc/1/comm; test $$ -gt 5 && echo of the host",
                "of the host",
            ),
        ),
        host(
            "PidMode",
            json!("container:nosuch"),
            Refused("No such container: nosuch"),
        ),
        host("PidMode", json!("x"), Refused("nvalid PID mode: x")),
        host(
            "Privileged",
            json!(true),
            Prints("grep Seccomp: /proc/self/status", "0"),
        ),
        host(
            "ReadonlyRootfs",
            json!(true),
            Prints("touch /x 2>&1", "Read-only"),
        ),
        host(
            "SecurityOpt",
            json!(["no-new-privileges"]),
            Prints("grep NoNewPrivs /proc/self/status", "1"),
        ),
        host(
            "SecurityOpt",
            json!(["seccomp=unconfined"]),
            Prints("grep Seccomp: /proc/self/status", "0"),
        ),
        host(
            "SecurityOpt",
            json!(["systempaths=unconfined"]),
            Prints("mount | grep -c ' on /proc/'", "0"),
        ),
        host(
            "SecurityOpt",
            json!(["writable-cgroups=true"]),
            Prints("mount | grep cgroup | grep -c '(ro'", "0"),
        ),
        host(
            "SecurityOpt",
            json!(["colour=red"]),
            Refused("invalid --security-opt 2: \"colour=red\""),
        ),
        host(
            "SecurityOpt",
            json!(["apparmor=nosuch"]),
            Refused("AppArmor"),
        ),
        host(
            "StorageOpt",
            json!({"size": "1G"}),
            Refused("--storage-opt is supported only"),
        ),
        host(
            "UTSMode",
            json!("host"),
            Prints("cat /proc/sys/kernel/hostname", ""),
        ),
        Case {
            with: json!({"UTSMode": "host"}),
            ..config("Hostname", json!("x"), Refused("hostname and the UTS mode"))
        },
        host("UTSMode", json!("x"), Refused("nvalid UTS mode: x")),
        host(
            "UsernsMode",
            json!("host"),
            Prints("cat /proc/self/uid_map", "4294967295"),
        ),
        host(
            "UsernsMode",
            json!("private"),
            Refused("invalid user namespace mode"),
        ),
        host(
            "ShmSize",
            json!(1_048_576),
            Prints("mount | grep /dev/shm", "size=1024k"),
        ),
        host(
            "Sysctls",
            json!({"kernel.msgmax": "4321"}),
            Prints("cat /proc/sys/kernel/msgmax", "4321"),
        ),
        host(
            "Sysctls",
            json!({"kernel.panic": "1"}),
            Refused("not in a separate kernel namespace"),
        ),
        host("Runtime", json!("nosuch"), Refused("nosuch")),
        host("Isolation", json!("hyperv"), Refused("invalid isolation")),
        host(
            "MaskedPaths",
            json!(["/srv"]),
            Prints("ls /srv | wc -l", "0"),
        ),
        host(
            "ReadonlyPaths",
            json!(["/srv"]),
            Prints("touch /srv/x 2>&1", "Read-only"),
        ),
        host(
            "Devices",
            json!([{
                "PathOnHost": "/dev/null",
                "PathInContainer": "/dev/nil",
                "CgroupPermissions": "r",
            }]),
            Prints("ls /dev", "nil"),
        ),
        host(
            "Devices",
            json!([{
                "PathOnHost": "/dev/null",
                "PathInContainer": "/dev/x",
                "CgroupPermissions": "ro",
            }]),
            Prints("ls /dev/x", "/dev/x"),
        ),
        host(
            "DeviceCgroupRules",
            json!(["c 42:* r"]),
            // Without the rule, the container may not open the device.
            Prints(
                "busybox mknod /tmp/device c 42 0; cat /tmp/device",
                "No such device",
            ),
        ),
        host(
            "DeviceCgroupRules",
            json!(["x"]),
            Refused("invalid device cgroup rule format"),
        ),
        host(
            "DeviceRequests",
            json!([{"Driver": "nosuch"}]),
            Refused("could not select device driver \"nosuch\""),
        ),
        host(
            "DeviceRequests",
            json!([{"Driver": "cdi", "DeviceIDs": ["a.b/c=d"]}]),
            Refused("unresolvable CDI devices"),
        ),
        host(
            "Init",
            json!(true),
            Prints("cat /proc/1/comm", "docker-init"),
        ),
    ]
}

pub(super) fn limit_cases() -> Vec<Case> {
    let device = json!([{"Path": "/dev/nosuch", "Rate": 1000, "Weight": 100}]);
    let read = |field: &'static str, value: Value, file: &'static str, found: &'static str| {
        host(field, value, Prints(file, found))
    };
    vec![
        host(
            "CpuShares",
            json!(512),
            by_version(
                Prints("cat /sys/fs/cgroup/cpu/cpu.shares", "512"),
                Prints("cat /sys/fs/cgroup/cpu.weight", "59"),
            ),
        ),
        read(
            "Memory",
            json!(67_108_864),
            "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max",
            "67108864",
        ),
        host("Memory", json!(1000), Refused("Minimum memory limit")),
        Case {
            // With cgroup v2, containers do not see the path by default.
            with: json!({"CgroupnsMode": "host"}),
            ..host(
                "CgroupParent",
                json!("/shoal-test-fields"),
                Prints("cat /proc/self/cgroup", "/shoal-test-fields/"),
            )
        },
        host(
            "BlkioWeight",
            json!(5),
            or_discarded("Weight discarded", Refused("blkio weight")),
        ),
        host(
            "BlkioWeight",
            json!(300),
            or_discarded(
                "Weight discarded",
                by_version(
                    Prints("cat /sys/fs/cgroup/*/blkio.weight", "300"),
                    Prints("cat /sys/fs/cgroup/io.weight", "default 2930"),
                ),
            ),
        ),
        host(
            "BlkioWeightDevice",
            device.clone(),
            or_discarded("Weight-device discarded", Refused("/dev/nosuch")),
        ),
        host("BlkioDeviceReadBps", device.clone(), Refused("/dev/nosuch")),
        host(
            "BlkioDeviceWriteBps",
            device.clone(),
            Refused("/dev/nosuch"),
        ),
        host(
            "BlkioDeviceReadIOps",
            device.clone(),
            Refused("/dev/nosuch"),
        ),
        host("BlkioDeviceWriteIOps", device, Refused("/dev/nosuch")),
        read(
            "CpuPeriod",
            json!(50_000),
            "cat /sys/fs/cgroup/cpu/cpu.cfs_period_us /sys/fs/cgroup/cpu.max",
            "50000",
        ),
        read(
            "CpuQuota",
            json!(20_000),
            "cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu.max",
            "20000",
        ),
        read(
            "NanoCpus",
            json!(500_000_000),
            "cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu.max",
            "50000",
        ),
        host(
            "CpuRealtimePeriod",
            json!(600_000),
            by_version(
                PrintsOrFails(
                    "cat /sys/fs/cgroup/cpu/cpu.rt_period_us",
                    "600000",
                    "real-time",
                ),
                Refused("does not support CPU real-time scheduler"),
            ),
        ),
        host(
            "CpuRealtimeRuntime",
            json!(1000),
            by_version(
                PrintsOrFails(
                    "cat /sys/fs/cgroup/cpu/cpu.rt_runtime_us",
                    "1000",
                    "rt_runtime",
                ),
                Refused("does not support CPU real-time scheduler"),
            ),
        ),
        host(
            "CpusetCpus",
            json!("0"),
            Prints("grep Cpus_allowed_list /proc/self/status", "0\n"),
        ),
        host(
            "CpusetMems",
            json!("0"),
            Prints("grep Mems_allowed_list /proc/self/status", "0\n"),
        ),
        host(
            "CpuShares",
            json!(1),
            Refused("minimum allowed cpu-shares is 2"),
        ),
        host(
            "CpusetCpus",
            json!("8000"),
            Refused("Requested CPUs are not available - requested 8000, available: "),
        ),
        host("CpusetCpus", json!("x"), Refused("Invalid value x")),
        host("KernelMemory", json!(8_388_608), Warns("Kernel memory")),
        host("KernelMemoryTCP", json!(8_388_608), Warns("Kernel memory")),
        read(
            "MemoryReservation",
            json!(33_554_432),
            // Linux 7 ignores this limit with cgroup v1.
            "cat /sys/fs/cgroup/memory/memory.soft_limit_in_bytes /sys/fs/cgroup/memory.low | \
             sed 's/^9223372036854771712$/33554432/'",
            "33554432",
        ),
        host(
            "MemorySwap",
            json!(67_108_864),
            Refused("always set the Memory limit"),
        ),
        host(
            "MemorySwappiness",
            json!(30),
            or_discarded(
                "swappiness discarded",
                Prints("cat /sys/fs/cgroup/memory/memory.swappiness", "30"),
            ),
        ),
        host(
            "OomKillDisable",
            json!(true),
            or_discarded(
                "OomKillDisable discarded",
                Prints(
                    "cat /sys/fs/cgroup/memory/memory.oom_control",
                    "oom_kill_disable 1",
                ),
            ),
        ),
        read(
            "PidsLimit",
            json!(77),
            "cat /sys/fs/cgroup/pids/pids.max /sys/fs/cgroup/pids.max",
            "77",
        ),
        host(
            "Ulimits",
            json!([{"Name": "nofile", "Soft": 100, "Hard": 200}]),
            Prints("ulimit -n; ulimit -Hn", "100\n200"),
        ),
        host(
            "Ulimits",
            json!([{"Name": "nosuch", "Soft": 1, "Hard": 1}]),
            Refused("nosuch"),
        ),
        host("CpuCount", json!(1), Refused("CPU count")),
        host("CpuPercent", json!(1), Refused("CPU percent")),
        host("IOMaximumIOps", json!(1), Refused("maximum IOPs")),
        host("IOMaximumBandwidth", json!(1), Refused("maximum bandwidth")),
    ]
}
