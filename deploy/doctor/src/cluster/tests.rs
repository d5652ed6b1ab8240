use std::time::Duration;

use shoal_proto::network::route::parse_routes;
use shoal_proto::object::host_network::PathFault;
use shoal_proto::spec::{
    HostOptions, LogDriver, Mount, MountKind, Protocol, TaskSpec, VolumeAffinity,
};

use super::*;
use crate::finding::assert_only;

fn id(number: u8) -> NodeId {
    NodeId::from_bits(number.into())
}

fn healthy_node(number: u8, is_manager: bool) -> Node {
    let addr = IpAddr::from([10, 0, 0, number]);
    let answer = Answer {
        default_log: LogDriver {
            name: "local".to_owned(),
            ..LogDriver::default()
        },
        sockets: vec!["/srv/api/socket".into()],
        backup_age: (number == 1).then_some(Duration::from_hours(7 * 24)),
        ..Answer::default()
    };
    Node {
        name: format!("n{number}"),
        addr: Some(addr),
        data_addr: Some(addr),
        manager: is_manager.then_some(Manager {
            addr: (addr, 2377).into(),
            is_leader: number == 1,
            is_reachable: true,
            has_diverged: false,
        }),
        network: Arc::default(),
        memory_bytes: 0,
        reserved_bytes: 0,
        serves_routes: false,
        published: BTreeMap::new(),
        outcome: Outcome::Answered(Box::new(answer), Offset::default()),
    }
}

/// Returns a cluster in which nothing but the number of managers can be wrong.
fn cluster_of(managers: u8, workers: u8) -> Cluster {
    let numbers = 1..=managers + workers;
    let mut spec = ServiceSpec {
        name: "db".to_owned(),
        ..ServiceSpec::default()
    };
    let limits = &mut Arc::make_mut(&mut spec.task).resources.limits;
    limits.memory_bytes = 1 << 30;
    limits.nano_cpus = 1_000_000_000;

    Cluster {
        has_leader: true,
        spec: ClusterSpec {
            auto_lock_managers: true,
            ..ClusterSpec::default()
        },
        data_path_port: 4789,
        root: Some(Validity::days(-1, 7000)),
        overlays: vec![Overlay {
            name: "shop".to_owned(),
            is_encrypted: false,
            nodes: numbers.clone().map(id).collect(),
        }],
        nodes: numbers
            .map(|one| (id(one), healthy_node(one, one <= managers)))
            .collect(),
        services: vec![Service {
            spec,
            ..Service::default()
        }],
        ..Cluster::default()
    }
}

impl Cluster {
    fn node(&mut self, number: u8) -> &mut Node {
        self.nodes.get_mut(&id(number)).unwrap()
    }

    fn answer(&mut self, number: u8) -> &mut Answer {
        match &mut self.node(number).outcome {
            Outcome::Answered(answer, _) => answer,
            other => panic!("{other:?}"),
        }
    }

    fn network(&mut self, number: u8) -> &mut HostNetwork {
        Arc::make_mut(&mut self.node(number).network)
    }

    fn task(&mut self) -> &mut TaskSpec {
        Arc::make_mut(&mut self.services[0].spec.task)
    }

    fn mount(&mut self, kind: MountKind, source: &str) {
        self.task().container.mounts.push(Mount {
            kind,
            source: source.to_owned(),
            target: "/a b".to_owned(),
            ..Mount::default()
        });
    }
}

/// Checks a healthy cluster of three managers and a worker after a change.
fn after<T>(change: impl FnOnce(&mut Cluster) -> T) -> Vec<Finding> {
    let mut cluster = cluster_of(3, 1);
    change(&mut cluster);
    cluster.check().findings
}

fn failed(addr: &str, is_refused: bool) -> Vec<FailedDial> {
    vec![FailedDial {
        addr: addr.parse().unwrap(),
        is_refused,
    }]
}

#[test]
fn a_healthy_cluster_is_quiet() {
    assert_eq!(after(|_| {}), []);
}

#[test]
fn silent_nodes_are_not_checked_and_not_taken_for_blocked() {
    let found = after(|cluster| {
        cluster.node(4).outcome = Outcome::Silent("down".to_owned());
        cluster
            .network(1)
            .faulty_paths
            .insert(id(4), PathFault::Blocked);
    });
    assert_only(&found, "node-not-checked", "shoal doctor");
}

#[test]
fn the_cure_leads_to_an_odd_number_of_managers_and_keeps_the_leader() {
    for (managers, workers, check, cure) in [
        (1, 1, "few-nodes", "join-token manager"),
        (1, 5, "manager-count", "promote n2 n3"),
        (2, 1, "manager-count", "promote n3"),
        (4, 0, "manager-count", "demote n2"),
        (9, 1, "manager-count", "demote n2 n3"),
    ] {
        assert_only(&cluster_of(managers, workers).check().findings, check, cure);
    }
}

#[test]
fn a_diverged_manager_is_not_taken_for_a_lost_one() {
    for has_leader in [true, false] {
        let found = after(|cluster| {
            cluster.has_leader = has_leader;
            let manager = cluster.node(2).manager.as_mut().unwrap();
            manager.has_diverged = true;
            manager.is_reachable = false;
        });
        assert_only(&found, "manager-diverged", "node demote");
    }
}

#[test]
fn lost_managers_are_found() {
    let found = after(|cluster| cluster.has_leader = false);
    assert_only(&found, "no-leader", "--force-new-cluster");

    let found = after(|cluster| cluster.node(2).manager.as_mut().unwrap().is_reachable = false);
    assert_only(&found, "manager-unreachable", "restart");
}

#[test]
fn a_worker_tells_a_stopped_manager_from_a_blocked_one() {
    for (is_refused, cure) in [(true, "systemctl start"), (false, "-s 10.0.0.4 -p tcp")] {
        let answer = Answer {
            failed_dials: failed("10.0.0.1:2377", is_refused),
            ..Answer::default()
        };
        let report = answer.into_report(Some([10, 0, 0, 4].into()));
        assert_only(&report.findings, "manager-unreachable", cure);
    }
}

#[test]
fn the_newest_backup_of_any_node_counts() {
    let old = Some(Duration::from_hours(8 * 24));
    assert_eq!(after(|cluster| cluster.answer(2).backup_age = old), []);

    for age in [None, old] {
        let found = after(|cluster| cluster.answer(1).backup_age = age);
        assert_only(&found, "backup", "shoal swarm backup");
    }
}

#[test]
fn a_held_level_is_recalled() {
    let hold = (shoal_proto::extension::HOLD_LEVEL.into(), "true".into());
    let found = after(|cluster| cluster.spec.labels.extend([hold]));
    assert_only(&found, "level-held", "upgrade --finish");
}

#[test]
fn open_and_old_keys_are_found() {
    let found = after(|cluster| cluster.spec.auto_lock_managers = false);
    assert_only(&found, "autolock", "--autolock");

    let Validity {
        not_before,
        not_after,
    } = Validity::days(-360, 5);
    let found = after(|cluster| cluster.root = Some(Validity::days(-360, 5)));
    assert_only(&found, "certificate-expiring", "ca --rotate");

    let mut user = User {
        created_at: not_before,
        expires_at: not_after,
        ..User::default()
    };
    user.spec.name = "ada".to_owned();
    let found = after(|cluster| cluster.users = vec![user, User::default()]);
    assert_only(&found, "certificate-expiring", "create --role viewer ada");
}

/// Lets a node read `seconds` from its clock during a request from second 0 to second `duration`.
fn set_clock(cluster: &mut Cluster, number: u8, seconds: i64, duration: i64) {
    let mut answer = cluster.answer(number).clone();
    answer.clock = [Timestamp::from_seconds(seconds); 2].into();
    let offset = Offset::of(&answer, Timestamp::ZERO, Timestamp::from_seconds(duration));
    cluster.node(number).outcome = Outcome::Answered(Box::new(answer), offset);
}

#[test]
fn a_wrong_clock_is_told_from_a_slow_answer() {
    assert_eq!(after(|cluster| set_clock(cluster, 4, 8, 9)), []);

    let found = after(|cluster| set_clock(cluster, 4, 8, 1));
    assert_only(&found, "clock", "set-ntp");
    assert!(found[0].detail.starts_with("at least 7 s ahead"));
}

#[test]
fn the_wrong_clock_may_be_the_managers() {
    let found = after(|cluster| [2, 3, 4].map(|number| set_clock(cluster, number, 60, 0)));
    assert_only(&found, "clock", "set-ntp");
    assert_eq!(found[0].object.name, "n1");
}

#[test]
fn every_port_is_dialled_at_a_linear_cost() {
    let mut cluster = cluster_of(3, 197);
    for node in cluster.nodes.values_mut() {
        node.outcome = Outcome::Pending;
    }

    let dials = Vec::from_iter(
        plan_dials(&cluster)
            .into_iter()
            .flat_map(|(_, addrs)| addrs),
    );
    assert_eq!(dials.len(), 199 * 3 + 200 * 4);
    assert_eq!(BTreeSet::from_iter(dials).len(), 3 + 200);
}

/// Lets all nodes make their planned dials, of which those to `closed` fail. Each node has routes and a database.
fn dialled(closed: &[&str]) -> Report {
    let mut cluster = cluster_of(3, 0);
    cluster.services[0].spec.routes = parse_routes("a.test:80").unwrap();
    let mut outcomes = BTreeMap::new();
    for (id, node) in &mut cluster.nodes {
        node.serves_routes = true;
        node.published.insert(5432, "db".to_owned());
        outcomes.insert(*id, std::mem::replace(&mut node.outcome, Outcome::Pending));
    }

    assert!(plan_own_dials(&cluster).is_empty());
    for (id, targets) in plan_dials(&cluster) {
        let mut outcome = outcomes.remove(&id).unwrap();
        if let Outcome::Answered(answer, _) = &mut outcome {
            let dials = closed.iter().flat_map(|addr| failed(addr, false));
            answer.failed_dials = dials.filter(|dial| targets.contains(&dial.addr)).collect();
        }
        cluster.record(id, &targets, outcome);
    }
    cluster.check()
}

#[test]
fn a_port_that_is_closed_on_purpose_is_told_and_no_finding() {
    let report = dialled(&["10.0.0.2:5432", "10.0.0.1:443", "10.0.0.2:443"]);
    assert_eq!(report.findings, []);

    let line =
        |port: &crate::Port| format!("{} {} {}", port.number, port.owner, port.open.concat());
    let expected = [
        "80 routes n1n2n3",
        "443 routes n3",
        "2377 cluster n1n2n3",
        "5432 service db n1n3",
        "7946 cluster n1n2n3",
    ];
    assert_eq!(Vec::from_iter(report.ports.iter().map(line)), expected);
    assert_eq!(report.ports[3].closed, ["n2"]);
}

#[test]
fn closed_routes_and_blocked_ports_share_one_cure_that_opens_no_service() {
    let routes = ["10.0.0.1:443", "10.0.0.2:443", "10.0.0.3:443"];
    let found = dialled(&[&routes[..], &["10.0.0.1:7946", "10.0.0.1:5432"]].concat()).findings;
    let checks = Vec::from_iter(found.iter().map(|one| one.check.as_str()));
    assert_eq!(
        checks,
        [
            "port-blocked",
            "routes-closed",
            "routes-closed",
            "routes-closed"
        ]
    );
    assert_eq!(found[0].detail, "TCP port 7946 from n2, n3");
    assert_eq!(found[0].cure, found[1].cure);
    assert!(
        found[0]
            .cure
            .contains("INPUT -p tcp -m multiport --dports 80,443")
    );
    assert!(!found[0].cure.contains("5432"));
}

#[test]
fn a_lone_node_dials_its_own_ports() {
    let mut cluster = cluster_of(1, 0);
    cluster.node(1).outcome = Outcome::Pending;
    cluster.node(1).published.insert(5432, "db".to_owned());
    let ports = Vec::from_iter(plan_own_dials(&cluster).iter().map(SocketAddr::port));
    assert_eq!(ports, [5432, 2377, 7946]);
}

#[test]
fn one_cure_opens_all_ports_of_the_cluster_for_the_nodes_alone() {
    let nodes = "iptables -I INPUT -s 10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4";
    let cure = format!(
        "{nodes} -p tcp -m multiport --dports 2377,7946 -j ACCEPT && \
         {nodes} -p udp -m multiport --dports 4789,7946 -j ACCEPT #"
    );
    let found = after(|cluster| cluster.answer(3).failed_dials = failed("10.0.0.4:7946", true));
    assert_only(&found, "port-blocked", &cure);
    assert_eq!(found[0].object.name, "n4");

    let blocked = BTreeMap::from([(id(2), PathFault::Blocked)]);
    let found = after(|cluster| {
        cluster.network(1).faulty_paths = blocked.clone();
        cluster.network(3).faulty_tunnels = blocked.clone();
    });
    assert!(
        found.iter().all(|one| one.cure.contains(&cure)),
        "{found:?}"
    );
    let paths = found.iter().map(|one| (&*one.object.name, &*one.detail));
    assert_eq!(
        Vec::from_iter(paths),
        [
            ("n2", "UDP port 4789 from n1; UDP port 7946 from n3"),
            ("n3", "UDP port 7946 from n2")
        ]
    );

    let found = after(|cluster| {
        cluster.network(1).faulty_paths = blocked;
        cluster.node(1).data_addr = "fd00::1".parse().ok();
    });
    assert_only(&found, "address-family", "--data-path-addr");
}

#[test]
fn a_published_port_that_a_program_holds_is_found() {
    let found = after(|cluster| cluster.network(1).taken_ports.insert((Protocol::Udp, 53)));
    assert_only(&found, "address-taken", "53/udp");
}

#[test]
fn links_that_exceed_the_narrowest_path_are_lowered() {
    let found = after(|cluster| {
        for (number, mtu) in [(2, 1450), (3, 1400), (4, 1420)] {
            cluster
                .network(1)
                .faulty_paths
                .insert(id(number), PathFault::Narrow { mtu });
            cluster.network(number).mtu = Some(1400);
        }
    });
    assert_only(&found, "path-mtu", "mtu 1400");
}

#[test]
fn a_path_without_probes_is_not_taken_for_healthy() {
    let found = after(|cluster| cluster.overlays[0].nodes.remove(&id(4)));
    assert_only(&found, "path-not-checked", "--publish");
}

#[test]
fn only_plain_overlays_on_public_addresses_are_found() {
    let on = |addr: &str, is_encrypted| {
        after(|cluster| {
            cluster.node(4).data_addr = addr.parse().ok();
            cluster.overlays[0].is_encrypted = is_encrypted;
        })
    };

    for addr in ["203.0.113.1", "2001:db8::1"] {
        assert_only(&on(addr, false), "plain-overlay", "--encrypt-networks");
        assert_eq!(on(addr, true), []);
    }
    for addr in ["100.100.0.1", "172.16.0.1", "fd00::1"] {
        assert_eq!(on(addr, false), []);
    }
}

#[test]
fn privileges_are_found() {
    let host = HostOptions {
        privileged: true,
        ..HostOptions::default()
    };
    let found = after(|cluster| cluster.task().container.host = Some(host.into()));
    assert_only(&found, "service-privileged", "--privileged=false db");

    let added = ["CAP_NET_ADMIN", "CAP_SYS_ADMIN"].map(String::from);
    let found = after(|cluster| cluster.task().container.capability_add = added.into());
    assert_only(&found, "service-privileged", "--cap-drop SYS_ADMIN");
}

#[test]
fn sockets_are_found_inside_of_folders() {
    for source in [
        "/var/run/docker.sock",
        "/var/run",
        "/run/shoal/",
        "/srv/api",
        "/",
    ] {
        let found = after(|cluster| cluster.mount(MountKind::Bind, source));
        assert_only(&found, "service-socket", "--mount-rm '/a b' db");
    }
    assert_eq!(
        after(|cluster| cluster.mount(MountKind::Bind, "/run/sho")),
        []
    );
}

#[test]
fn a_password_is_named_without_its_value() {
    let found = after(|cluster| {
        cluster
            .task()
            .container
            .env
            .push("MY PASSWORD=hunter2".to_owned())
    });
    assert_only(
        &found,
        "service-password",
        "db-my-password --env-rm='MY PASSWORD'",
    );
    assert!(!format!("{found:?}").contains("hunter2"));
}

#[test]
fn settings_of_containers_move_to_their_service_without_a_secret_value() {
    let found = after(|cluster| {
        let labels = [
            ("shoal.backup", "shelf"),
            ("shoal.backup-command", "dump -phunter2"),
            ("shoal.rebalance", "auto"),
            ("team", "shop"),
        ];
        cluster.task().container.labels =
            labels.map(|(key, value)| (key.into(), value.into())).into();
        let spec = &mut cluster.services[0].spec;
        spec.name = "shop_db".into();
        spec.labels.insert(
            shoal_proto::object::stack::NAMESPACE_LABEL.into(),
            "shop".into(),
        );
        spec.labels
            .insert("shoal.rebalance".into(), "manual".into());
    });
    let cure = "-rm shoal.rebalance --label-add shoal.backup=shelf --label-add shoal.backup-command=VALUE shop_db";
    assert_only(&found, "service-label", cure);
    let piece = found[0].file_cure.as_deref().unwrap();
    assert!(
        piece.contains("      labels:\n        shoal.backup: \"shelf\"\n"),
        "{piece}"
    );
    assert!(!format!("{found:?}").contains("hunter2"));
}

#[test]
fn a_repeated_label_is_named() {
    let found = after(|cluster| {
        let note = shoal_proto::object::stack::REPEATED_LABEL.into();
        cluster.services[0]
            .spec
            .labels
            .insert(note, "shoal.route".into())
    });
    assert_only(&found, "service-repeated-label", "--label-rm");
    assert_eq!(found[0].detail, "shoal.route");
}

#[test]
fn a_chosen_affinity_is_no_finding() {
    let found = after(|cluster| {
        cluster.mount(MountKind::Volume, "data");
        cluster.services[0].spec.volume_affinity = Some(VolumeAffinity::Preferred);
    });
    assert_eq!(found, []);
}

#[test]
fn an_inherited_failover_ends_with_another_affinity() {
    let with = |affinity| {
        after(|cluster| {
            cluster.services[0].keeps_failover = true;
            cluster.services[0].spec.volume_affinity = affinity;
        })
    };
    assert_only(&with(None), "service-failover", "follow db");
    assert_only(
        &with(Some(VolumeAffinity::Follow)),
        "service-failover",
        "required db",
    );
}

#[test]
fn a_split_volume_needs_a_statement() {
    let found = after(|cluster| cluster.services[0].split_volume = Some("uploads".to_owned()));
    assert_only(&found, "service-split-volume", "--volume-share per-node db");
    assert_eq!(found[0].detail, "volume uploads");
}

#[test]
fn a_pem_header_is_found_as_long_as_it_opens_a_target() {
    use shoal_proto::object::backup::{Hidden, Location, Target};

    const HEADER: &str = "-----BEGIN PRIVATE KEY-----";
    let findings = |password: &str, others: &[&str]| {
        let target = Target {
            password: Hidden::new(password),
            former_passwords: others.iter().copied().map(Hidden::new).collect(),
            ..Target::at(Location::Folder {
                path: "/shelf".into(),
                node: None,
            })
        };
        let fault = PasswordFault::of(&target).map(|fault| ("shelf".to_owned(), fault));
        after(|cluster| cluster.backup_passwords.extend(fault))
    };
    let cure = "shoal backup target password --password-file NEW_FILE shelf";
    assert_only(&findings(HEADER, &[]), "backup-password", cure);
    assert_only(&findings("new", &[HEADER]), "backup-password", cure);
    assert_only(&findings("new", &["old"]), "backup-password-change", cure);
    assert!(findings("new", &[]).is_empty());
}

#[test]
fn a_trouble_is_a_finding_unless_the_check_of_a_path_tells_more() {
    let trouble = Finding {
        check: "node-fault".to_owned(),
        ..NODE_NOT_CHECKED.found(&Object::node("n1"), "", "shoal node inspect")
    };
    let found = after(|cluster| cluster.troubles.push(trouble.clone()));
    assert_only(&found, "node-fault", "node inspect");

    let found = after(|cluster| {
        cluster.troubles.push(trouble);
        cluster.answer(4).failed_dials = failed("10.0.0.1:2377", false);
    });
    assert_only(&found, "port-blocked", "2377");
}

#[test]
fn missing_limits_are_found() {
    let found = after(|cluster| {
        cluster.task().resources.limits.memory_bytes = 0;
        cluster.task().resources.reservations.memory_bytes = 4 << 30;
    });
    assert_only(&found, "service-limits", "update --limit-memory 4096M db");

    let found = after(|cluster| cluster.answer(4).default_log = LogDriver::default());
    assert_only(&found, "service-logs", "max-size=20m");
}

#[test]
fn only_a_service_from_a_file_is_cured_in_the_file() {
    let piece = |name: &str| {
        let mut found = after(|cluster| {
            cluster.mount(MountKind::Bind, "/run");
            let spec = &mut cluster.services[0].spec;
            spec.name = name.to_owned();
            spec.labels.insert(
                shoal_proto::object::stack::NAMESPACE_LABEL.into(),
                "shop".into(),
            );
        });
        assert_only(&found, "service-socket", "service update");
        found.remove(0).file_cure
    };

    let expected = "services:\n  \"1\":\n    # remove the entry for '/a b' from volumes";
    assert_eq!(piece("shop_1").unwrap(), expected);
    assert_eq!(piece("shopping"), None);
}

#[test]
fn a_service_with_volumes_gets_a_reservation_that_fits_its_largest_task() {
    let measured = |has_volume, reserved, mib: u64| {
        after(|cluster| {
            cluster.task().resources.reservations.memory_bytes = reserved;
            if has_volume {
                cluster.mount(MountKind::Volume, "rows");
            }
            cluster.answer(1).memory.task_bytes = [("db".to_owned(), 10 << 20)].into();
            cluster.answer(4).memory.task_bytes = [("db".to_owned(), mib << 20)].into();
        })
    };
    let check = "service-reservation";
    assert_only(&measured(true, 0, 140), check, "--reserve-memory 192M db");
    assert_only(&measured(true, 0, 1000), check, "--reserve-memory 1024M db");
    assert_eq!(measured(true, 1 << 20, 140), []);
    assert_eq!(measured(false, 0, 140), []);
}

#[test]
fn reservations_above_the_limit_of_all_containers_are_named() {
    let limited = |limit_bytes| {
        after(|cluster| {
            cluster.node(4).reserved_bytes = 950 << 20;
            cluster.answer(4).memory.limit_bytes = limit_bytes;
        })
    };
    assert_only(&limited(Some(900 << 20)), "node-overbooked", "stats");
    assert_eq!(limited(Some(950 << 20)), []);
    assert_eq!(limited(None), []);
}
