use super::*;
use crate::finding::assert_only;

fn log(name: &str, size: Option<&str>) -> LogDriver {
    LogDriver {
        name: name.to_owned(),
        options: size
            .map(|size| ("max-size".to_owned(), size.to_owned()))
            .into_iter()
            .collect(),
    }
}

/// Returns both descriptions of a kernel that lacks some modules.
fn without(missing: &[&str]) -> [Modules; 2] {
    let mut files = String::new();
    let mut configuration = String::new();
    for (name, option) in kernel::NEEDS.iter().flat_map(|need| need.2) {
        if missing.contains(name) {
            files += &format!("kernel/net/vport-{name}.ko:\n");
            configuration += &format!("# CONFIG_{option} is not set\n");
        } else {
            files += &format!("kernel/net/{name}.ko.xz:\n");
            configuration += &format!("CONFIG_{option}=m\n");
        }
    }
    [Modules::Files(files), Modules::Configuration(configuration)]
}

/// Checks a healthy host after a change.
fn after(change: impl FnOnce(&mut Host)) -> Vec<Finding> {
    let mut host = Host {
        kernel: Kernel {
            release: "6.1.0-18-amd64".to_owned(),
            remaps_users: false,
            modules: without(&["wireguard"]).into_iter().next(),
            cgroup_controllers: ["cpu", "pids", "memory"].map(String::from).into(),
            settings: vec![
                ("net.ipv4.ip_forward", 1, Setting::AtLeast(1)),
                ("kernel.pid_max", 1000, Setting::Holds(799)),
                ("net.netfilter.nf_conntrack_max", 0, Setting::Holds(5)),
            ],
        },
        config_file: "/etc/my daemon.json".into(),
        disks: vec![Disk {
            used_percent: 89,
            ..Disk::default()
        }],
        certificates: vec![("/cert.pem".into(), Validity::days(-3000, 31))],
        daemon: Some(Daemon {
            default_log: log("local", None),
            certificate: Some(Validity::days(-72, 18)),
            ..Daemon::default()
        }),
        ..Host::default()
    };
    change(&mut host);
    host.check()
}

fn with_daemon(change: impl FnOnce(&mut Daemon)) -> Vec<Finding> {
    after(|host| change(host.daemon.as_mut().unwrap()))
}

#[test]
fn a_healthy_host_is_quiet() {
    assert_eq!(after(|_| {}), []);
}

#[test]
fn the_needed_kernel_depends_on_the_options() {
    let found = after(|host| host.kernel.release = "5.4.0".to_owned());
    assert_only(&found, "kernel-version", "apt install");

    let found = after(|host| host.kernel.remaps_users = true);
    assert_eq!(found[0].detail, "6.1.0-18-amd64 is older than 6.15");
}

#[test]
fn missing_modules_are_found_in_both_lists() {
    for (missing, check) in [
        (&["vxlan"][..], "kernel-feature"),
        (&["wireguard", "tun"], "kernel-option"),
    ] {
        for modules in without(missing) {
            let found = after(|host| host.kernel.modules = Some(modules));
            assert_only(&found, check, "linux-image");
        }
    }

    let found = after(|host| host.kernel.modules = None);
    assert_only(&found, "kernel-not-checked", "--reinstall");
}

#[test]
fn low_limits_are_raised() {
    let found = after(|host| host.kernel.cgroup_controllers.truncate(2));
    assert_only(&found, "cgroups", "cgroup_disable=memory");

    let found = after(|host| host.kernel.settings[0].1 = 0);
    assert_only(&found, "kernel-setting", "net.ipv4.ip_forward=1");

    let found = after(|host| host.kernel.settings[1].2 = Setting::Holds(800));
    assert_only(&found, "kernel-setting", "kernel.pid_max=2000");

    let found = with_daemon(|daemon| daemon.open_files_limit = Some(4096));
    assert_only(&found, "open-files", "prlimit");
}

#[test]
fn only_a_running_daemon_can_prune_its_disk() {
    let found = after(|host| host.disks[0].used_percent = 90);
    assert_only(&found, "disk-filling", "shoal image prune");

    let found = after(|host| {
        host.disks[0].shortage = Some("0 inodes are free".to_owned());
        host.daemon = None;
    });
    assert_only(&found, "disk-full", "du -xh");
}

#[test]
fn each_obstacle_has_a_cure() {
    let error = String::new;
    for (obstacle, check, cure) in [
        (Obstacle::NotRunning, "daemon-down", " start"),
        (Obstacle::OtherDaemon(error()), "daemon-silent", "restart"),
        (Obstacle::TakenImagePort, "image-port-taken", "7946/tcp"),
        (Obstacle::NotRoot, "not-root", "sudo"),
        (
            Obstacle::Configuration(error()),
            "configuration",
            "'/etc/my daemon.json'",
        ),
        (
            Obstacle::TakenPort(([0; 4], 2377).into()),
            "address-taken",
            "2377/tcp",
        ),
        (
            Obstacle::TakenSocket("/a b".into()),
            "address-taken",
            "'/a b'",
        ),
        (Obstacle::NewerData(error()), "newer-data", "apt install"),
        (
            Obstacle::UnreadableData("/format".into(), error()),
            "unreadable-data",
            "/format",
        ),
        (
            Obstacle::MissingProgram("runc".into()),
            "missing-program",
            "/usr/local/bin/runc",
        ),
    ] {
        assert_only(&after(|host| host.obstacles.push(obstacle)), check, cure);
    }
}

#[test]
fn old_certificates_are_found() {
    let found = with_daemon(|daemon| daemon.certificate = Some(Validity::days(-80, 10)));
    assert_only(&found, "certificate-expiring", "journalctl");

    let found = after(|host| host.certificates[0].1 = Validity::days(-9, -1));
    assert_only(&found, "certificate-expired", "/cert.pem");
}

#[test]
fn a_node_outside_of_its_cluster_says_so() {
    let found = with_daemon(|daemon| daemon.is_locked = true);
    assert_only(&found, "locked", "swarm unlock");

    let found = with_daemon(|daemon| daemon.membership_fault = Some("no key".to_owned()));
    assert_only(&found, "membership", "journalctl");
}

#[test]
fn a_budget_is_limit_enough_for_logs() {
    let found = with_daemon(|daemon| {
        daemon.default_log = LogDriver::default();
        daemon.has_log_budget = true;
    });
    assert_eq!(found, []);
}

#[test]
fn logs_inherit_only_the_limit_of_the_same_driver() {
    let found = with_daemon(|daemon| daemon.default_log = LogDriver::default());
    assert_only(&found, "default-logs", "max-size");

    let json = log("json-file", None);
    let limited = log("", Some("1m"));
    assert!(!is_unlimited(Some(&json), &limited));
    assert!(!is_unlimited(Some(&limited), &json));
    assert!(is_unlimited(Some(&json), &log("local", Some("1m"))));
    assert!(is_unlimited(Some(&log("", Some("-1"))), &limited));
}

#[test]
fn a_host_without_a_reserve_gets_the_option_for_one() {
    let findings = after(|host| host.memory.lacks_reserve = true);
    assert_only(&findings, "host-reserve", r#"{"host-reserve": "auto"}"#);
}
