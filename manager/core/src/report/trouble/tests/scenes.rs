//! A small cluster for each kind of trouble. The service is called `web`, and the first node has the fault.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::network::encryption::Coverage;
use shoal_proto::network::requests::SiteFailure;
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::backup::check::{Extent, Finding};
use shoal_proto::object::backup::{Chore, FailedRuns, Location, Part, Protection, Runs, Target};
use shoal_proto::object::certificate::{Account, Certificate, Issued, Setback};
use shoal_proto::object::host_network::{HostNetwork, PathFault};
use shoal_proto::object::job::JobFailure;
use shoal_proto::object::problem::receiver::{Outage, Receiver};
use shoal_proto::object::{
    Cluster, MoveCause, MoveFailure, Recovery, Service, TaskState, UpdateState, UpdateStatus,
    Volume,
};
use shoal_proto::spec::{
    IpamConfig, Mount, MountKind, NetworkSpec, Protocol, ServiceMode, ServiceSpec, VolumeAffinity,
};
use shoal_proto::time::Timestamp;

use crate::data::backups::findings;
use crate::network::certificates::{Period, statuses};
use crate::report::health::ManagerFault;
use crate::report::trouble::{Kind, Outside};
use crate::store::change::Change;
use crate::testing::{Fate, World, attachable, on, port, replicated, with_task};

const N1: NodeId = NodeId::from_bits(1);
const N2: NodeId = NodeId::from_bits(2);
const HOST: &str = "a.example.com";
const DAY: i64 = 24 * 3600;

pub(super) fn raise(kind: Kind) -> (World, Outside) {
    let mut world = World::new(1);
    let mut voters = Some(Vec::new());
    let faulty = |fault| Some(vec![(N1, Some(fault)), (N2, None)]);
    match kind {
        Kind::NoLeader => voters = None,
        Kind::Majority | Kind::Unreachable => voters = faulty(ManagerFault::Unreachable),
        Kind::Diverged => voters = faulty(ManagerFault::Diverged),
        Kind::OwnCertificateInvalid => return with_own_certificate(0),
        Kind::OwnCertificateEnding => return with_own_certificate(1),
        _ => break_cluster(&mut world, kind),
    }
    let outside = Outside {
        voters,
        certificates: world.certificates(),
    };
    (world, outside)
}

fn break_cluster(world: &mut World, kind: Kind) {
    match kind {
        Kind::TasksMissing => hang(world, 1),
        Kind::AllTasksMissing => hang(world, 0),
        Kind::CrashLoop => crash(world, 1, true),
        Kind::CrashLoopDegraded => crash(world, 2, false),
        Kind::CrashLoopDown => crash(world, 1, false),
        Kind::Starving => starve(world),
        Kind::SiteFailing | Kind::SiteRefusing => fail_requests(world, kind),
        Kind::UpdateFailed => update(world, UpdateState::Paused),
        Kind::RollingBack => update(world, UpdateState::RollbackStarted),
        Kind::RolledBack => update(world, UpdateState::RollbackCompleted),
        Kind::UpdateStuck | Kind::UpdateStuckDown => {
            hang(world, usize::from(kind == Kind::UpdateStuck));
            set_update(world, UpdateState::Updating, "");
        }
        Kind::JobFailed | Kind::JobSkipping | Kind::JobHindered => break_job(world, kind),
        Kind::NodeDown => world.lose(1),
        Kind::NodeSilent => world.silence([1], false),
        Kind::Disk => world.disk_pressure(1, true),
        Kind::Twin | Kind::Unwritable | Kind::NodeMemory | Kind::Processes => sicken(world, kind),
        Kind::PathBlocked => break_path(world, PathFault::Blocked, "192.0.2.2"),
        Kind::PathNarrow => break_path(world, PathFault::Narrow { mtu: 1300 }, "192.0.2.2"),
        Kind::PathFamily => break_path(world, PathFault::Blocked, "fd00::2"),
        Kind::PortTaken => {
            publish(world, 1);
            report(world, |host| {
                host.taken_ports = [(Protocol::Tcp, 8080)].into()
            });
        }
        Kind::AccessClosed => sicken(world, kind),
        Kind::RoutesUnserved => report(world, |host| host.proxy_error = "taken".into()),
        Kind::Encryption => share_key(world),
        Kind::Unencrypted => fail_trial(world),
        Kind::PortsExempt => report(world, |host| host.exemption = "5432/tcp".into()),
        Kind::NetworkFilling => fill_network(world, 11),
        Kind::NetworkFull => fill_network(world, 15),
        Kind::DataAwaited | Kind::DataLeft | Kind::MoveFailed => break_volume(world, kind),
        Kind::BackupFailed | Kind::BackupLate | Kind::BackupOnOwnNode | Kind::Standby => {
            break_backup(world, kind);
        }
        Kind::BackupDamaged | Kind::BackupMissing | Kind::BackupGap => break_backup(world, kind),
        Kind::WritesLost | Kind::ProtectionEnded => {
            start(world, writer(VolumeAffinity::Follow));
            let mut volume = Volume::clone(world.store.volume_at("rows", N1).unwrap());
            match kind {
                Kind::WritesLost => volume.lost_since = Some(world.now),
                _ => volume.cover.backups = true,
            }
            world.apply(&[Change::update(volume)]);
        }
        Kind::Unconfirmed => {
            world.make_manager(1);
            let recovery = Recovery {
                is_unconfirmed: true,
                ..Recovery::default()
            };
            change_cluster(world, |cluster| cluster.recovery = Some(recovery));
        }
        Kind::Terms => break_order(world, false, false),
        Kind::TermsForRenewal => break_order(world, false, true),
        Kind::NoCertificate => break_order(world, true, false),
        Kind::NotRenewed => break_order(world, true, true),
        Kind::Receiver => break_receiver(world),
        _ => panic!("{kind:?} needs a scene"),
    }
}

fn share_key(world: &mut World) {
    world.add_node(2);
    world.change_node(2, |node| {
        let host = &mut node.description.as_mut().unwrap().host_network;
        Arc::make_mut(host.get_or_insert_default()).tunnel_key = Some([1; 32]);
    });
    report(world, |host| host.tunnel_key = Some([1; 32]));
}

fn fail_trial(world: &mut World) {
    change_cluster(world, |one| one.encryption_coverage = Coverage::Trial);
    report(world, |host| host.tunnel_error = "the port is taken".into());
}

fn break_receiver(world: &mut World) {
    world.apply(&[Change::put(Receiver {
        name: "team".into(),
        outage: Some(Outage {
            attempts: 2,
            ..Outage::default()
        }),
        ..Receiver::default()
    })]);
}

fn start(world: &mut World, spec: ServiceSpec) -> ServiceId {
    let id = world.create(spec);
    world.run();
    id
}

fn change_service(world: &mut World, change: impl FnOnce(&mut Service)) {
    let mut service = Service::clone(world.store.service_by_name("web").unwrap());
    change(&mut service);
    world.apply(&[Change::put(service)]);
}

fn change_cluster(world: &mut World, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::clone(world.store.cluster().unwrap());
    change(&mut cluster);
    world.apply(&[Change::update(cluster)]);
}

/// Lets some of two tasks run, and the others hang.
fn hang(world: &mut World, running: usize) {
    world.fates.insert("web:1".into(), Fate::Hangs);
    let web = start(world, replicated("web", 2));
    for task in &world.runnable(web)[..running] {
        world.report(task.id, TaskState::Running);
    }
    world.pass(1000);
}

fn sicken(world: &mut World, kind: Kind) {
    match kind {
        Kind::Twin => world.change_node(1, |node| node.status.twin = Some([192, 0, 2, 9].into())),
        Kind::Unwritable => world.ail(1, |own| own.write_error = "read-only".into()),
        Kind::AccessClosed => world.ail(1, |own| {
            own.access_errors = [("port".into(), "it is taken".into())].into()
        }),
        Kind::NodeMemory => world.ail(1, |own| own.lacks_memory = true),
        _ => world.ail(1, |own| own.lacks_processes = true),
    }
}

fn starve(world: &mut World) {
    let web = start(world, replicated("web", 1));
    world.report_change(&world.running(web)[0], |status| {
        // The news must not be taken for a mere report of a listener.
        status.listens = true;
        status.is_starving = true;
    });
}

fn fail_requests(world: &mut World, kind: Kind) {
    start(world, replicated("web", 1));
    change_service(world, |web| {
        web.spec.routes = parse_routes("http://web.test:80").unwrap();
        web.site_failure = Some(Box::new(SiteFailure {
            is_refusing: kind == Kind::SiteRefusing,
            ..SiteFailure::default()
        }));
    });
}

fn crash(world: &mut World, replicas: u64, runs_again: bool) {
    let web = start(world, replicated("web", replicas));
    for round in 0..3 {
        let task = world.running(web).into_iter().find(|task| task.slot == 1);
        world.report_error(task.unwrap().id, TaskState::Failed, "exit 1");
        world.run();
        if round < 2 || runs_again {
            world.pass(30);
            world.run();
        }
    }
}

fn update(world: &mut World, state: UpdateState) {
    start(world, replicated("web", 1));
    set_update(world, state, "exit 1");
}

fn set_update(world: &mut World, state: UpdateState, reason: &str) {
    let status = UpdateStatus {
        state,
        rollback_reason: reason.to_owned(),
        ..UpdateStatus::default()
    };
    change_service(world, |web| web.update_status = Some(status));
}

fn break_job(world: &mut World, kind: Kind) {
    let mut job = with_task(replicated("web", 0), |task| {
        let nowhere = (kind == Kind::JobHindered).then(|| "node.hostname==none".to_owned());
        task.placement.constraints.extend(nowhere);
    });
    job.mode = ServiceMode::ReplicatedJob {
        completions: 1,
        max_concurrent: 1,
    };
    job.schedule.cron = (kind == Kind::JobSkipping).then(|| "0 * * * *".into());
    start(world, job);
    for _ in 0..3 {
        world.pass(3600);
        world.run();
    }
    if kind == Kind::JobFailed {
        change_service(world, |job| job.job.failure = Some(JobFailure::default()));
    }
}

fn report(world: &mut World, change: impl FnOnce(&mut HostNetwork)) {
    world.change_node(1, |node| {
        let host = &mut node.description.as_mut().unwrap().host_network;
        change(Arc::make_mut(host.get_or_insert_default()));
    });
}

fn break_path(world: &mut World, fault: PathFault, peer: &str) {
    world.add_node(2);
    world.change_node(2, |node| {
        node.description.as_mut().unwrap().data_path_addr = peer.parse().ok();
    });
    report(world, |host| host.faulty_paths = [(N2, fault)].into());
}

fn publish(world: &mut World, replicas: u64) {
    let mut spec = replicated("web", replicas);
    spec.endpoint.ports = vec![port(8080, 80)];
    start(world, spec);
}

fn fill_network(world: &mut World, replicas: u64) {
    let network = world.create_network(NetworkSpec {
        ipam: vec![IpamConfig {
            subnet: "10.9.0.0/28".parse().ok(),
            ..IpamConfig::default()
        }],
        ..attachable("net")
    });
    world.settle();
    let spec = with_task(replicated("web", replicas), |task| {
        task.networks = vec![on(network)]
    });
    start(world, spec);
}

fn writer(affinity: VolumeAffinity) -> ServiceSpec {
    let mut spec = with_task(replicated("web", 1), |task| {
        task.container.mounts.push(Mount {
            target: "/rows".into(),
            source: "rows".into(),
            kind: MountKind::Volume,
            ..Mount::default()
        });
    });
    spec.volume_affinity = Some(affinity);
    spec
}

fn break_volume(world: &mut World, kind: Kind) {
    let web = match kind {
        Kind::DataLeft => start(world, writer(VolumeAffinity::Preferred)),
        _ => start(world, writer(VolumeAffinity::Follow)),
    };
    world.add_node(2);
    if kind == Kind::MoveFailed {
        let mut volume = Volume::clone(world.store.volume_at("rows", N1).unwrap());
        volume.move_failure = Some(MoveFailure {
            cause: MoveCause::User,
            reason: "the disk is full".into(),
            at: world.now,
            targets: vec![N2],
            stops: 0,
        });
        return world.apply(&[Change::update(volume)]);
    }

    // A second replica keeps the service from being down.
    if kind == Kind::DataAwaited {
        world.remove(web);
        world.run();
        let mut spec = with_task(writer(VolumeAffinity::Required), |task| {
            task.container.mounts[0].source = "rows{{.Task.Slot}}".into();
        });
        spec.mode = ServiceMode::Replicated { replicas: 2 };
        start(world, spec);
    }
    world.lose(1);
    for _ in 0..3 {
        world.pass(600);
        world.run();
    }
}

fn break_backup(world: &mut World, kind: Kind) {
    let target = Target {
        node_key: Some("key".into()),
        schedule: "@hourly".into(),
        has_state: false,
        ..Target::at(Location::Folder {
            path: "/shelf".into(),
            node: Some(if kind == Kind::BackupOnOwnNode {
                N1
            } else {
                N2
            }),
        })
    };
    change_cluster(world, |cluster| {
        cluster.backup_targets.insert("shelf".into(), target);
    });
    let mut spec = writer(VolumeAffinity::Follow);
    spec.backup.target = Some("shelf".into());
    world.disks = Some(Default::default());
    start(world, spec);

    world.add_node(2);
    if kind == Kind::BackupDamaged {
        let finding = Finding::Damaged {
            extent: Extent::All,
            reason: "a pack is missing".into(),
        };
        world.apply(&findings::plan(&world.store, "", &finding, world.now));
    }
    let mut runs = Runs {
        is_late: matches!(kind, Kind::BackupLate | Kind::Standby),
        is_missing: kind == Kind::BackupMissing,
        failure: (kind == Kind::BackupFailed).then(|| FailedRuns {
            at: world.now,
            reason: "the disk is full".into(),
            count: 1,
            is_of_point: false,
        }),
        ..Runs::default()
    };
    runs.contents
        .anonymous
        .extend((kind == Kind::BackupGap).then(|| "/data".to_owned()));
    let chore = if kind == Kind::Standby {
        Chore::Copy
    } else {
        Chore::Backup
    };
    let part = Part {
        runs: [(chore, runs)].into(),
        ..Part::default()
    };
    world.apply(&[Change::put(Protection {
        service: "web".into(),
        parts: [("1".to_owned(), part)].into(),
        ..Protection::default()
    })]);
}

fn route(world: &mut World, options: &str) {
    start(world, replicated("web", 1));
    let routes = parse_routes(&format!("{HOST}:80{options}")).unwrap();
    change_service(world, |web| web.spec.routes = routes);
}

fn break_order(world: &mut World, agrees_to_terms: bool, is_valid: bool) {
    route(world, "");
    let directory = world.store.routing().acme.directory().to_owned();
    change_cluster(world, |cluster| {
        cluster.spec.routing.acme.agrees_to_terms = agrees_to_terms;
        cluster.route_keys.account = Some(Account {
            directory: directory.clone(),
            ..Account::default()
        });
    });
    world.apply(&[Change::put(Certificate {
        host: HOST.into(),
        issued: is_valid.then(|| Issued {
            directory: directory.clone(),
            not_after: world.now.after(Duration::from_hours(24)),
            ..Issued::default()
        }),
        failure: Some(Setback {
            directory,
            ..Setback::default()
        }),
        ..Certificate::default()
    })]);
}

/// The certificate has a life of 90 days.
pub(super) fn with_own_certificate(days_left: i64) -> (World, Outside) {
    let mut world = World::new(1);
    world.now = Timestamp::from_seconds(100 * DAY);
    route(&mut world, ",certificate=tls");
    let period = Period {
        not_before: Timestamp::from_seconds((10 + days_left) * DAY),
        not_after: Timestamp::from_seconds((100 + days_left) * DAY),
    };
    let outside = Outside {
        voters: Some(Vec::new()),
        certificates: statuses(&world.store, world.now, |_| Ok(period)),
    };
    (world, outside)
}
