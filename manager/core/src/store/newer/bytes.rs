//! Fixes the bytes of each object at each level. The samples set every field that some level lacks.
//!
//! `SHOAL_BLESS=1` writes the file of the present level. Those of released levels never change.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::codec;
use shoal_proto::extension::Extended;
use shoal_proto::id::NodeId;
use shoal_proto::level::{FIRST_LEVEL, LEVEL, OLDEST_LEVEL};
use shoal_proto::network::encryption::{Coverage, PassedTrial, TunnelEnd};
use shoal_proto::network::route::{AcmeSpec, RoutingSpec, StoredGuard, parse_routes};
use shoal_proto::network::subnets::Subnet;
use shoal_proto::object::ailment::Ailments;
use shoal_proto::object::backup::check::{Checks, Inspection};
use shoal_proto::object::backup::{Chore, Hidden, Location, Protection, Runs, Target};
use shoal_proto::object::cause::Cause;
use shoal_proto::object::certificate::{Account, Certificate, Setback};
use shoal_proto::object::host_network::{HostNetwork, PathFault};
use shoal_proto::object::image::{KeptImage, Tag};
use shoal_proto::object::job::{JobFailure, JobStatus, Run};
use shoal_proto::object::problem::ProblemRecord;
use shoal_proto::object::problem::receiver::{Message, Receiver};
use shoal_proto::object::rollout::note::Note;
use shoal_proto::object::rollout::{Drain, Hold, Move, MoveReason, Rebalance, Revision};
use shoal_proto::object::stack::{Dependency, Stack, StackService, Step};
use shoal_proto::object::{
    Attachment, Cluster, Config, ExternalCa, LimitedToken, Network, NetworkAllocation, Node,
    NodeDescription, OtherCopy, Recovery, Root, RootRotation, Secret, Service, Task, UpdateStatus,
    Usage, User, UserCa, Volume, VolumeKind,
};
use shoal_proto::spec::autoscale::{self, Autoscale, Bounds};
use shoal_proto::spec::{BackupSpec, Cover, DigestSource, Retention, VolumeAffinity, VolumeShare};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Found, FoundKind};

use super::Restrict;
use crate::store::change::Object;

fn cluster() -> Object {
    let mut cluster = Cluster::default();
    cluster.spec.default_volume_affinity = Some(VolumeAffinity::Follow);
    cluster.spec.volume_bytes_per_second = Some(1);
    cluster.spec.excluded_subnets = vec!["10.1.0.0/16".parse().unwrap()];
    cluster.spec.boots_alone = Some(true);
    cluster.spec.secret_storage = Some(shoal_proto::spec::SecretStorage::All);
    cluster.first_level = 4;
    cluster.default_target = Some(Default::default());
    cluster.spec.heartbeat_rate = std::num::NonZeroU32::new(100);
    cluster.spec.node_down_after = Some(Duration::from_secs(5));
    cluster.spec.drain_deadline = Some(Duration::from_secs(6));
    cluster.spec.service_privileges = Some(shoal_proto::spec::ServicePrivileges::All);
    cluster.spec.image_policy.enforcement = shoal_proto::spec::Enforcement::Refuse;
    cluster.recovery = Some(Recovery {
        base_version: 1,
        is_unconfirmed: true,
        ..Recovery::default()
    });
    cluster.backup_targets.insert("shelf".into(), target());
    cluster.retention_floors = [("db".into(), Retention::default())].into();
    cluster.route_guards = [("a.test".into(), [("/api".into(), guard())].into())].into();
    cluster.port_guards = [("db".into(), vec![Default::default()])].into();
    cluster.spec.encryption.covers_all = true;
    cluster.encryption_coverage = Coverage::All;
    cluster.spec.node_remove_after = Some(Duration::from_secs(60));
    cluster.limited_tokens = vec![LimitedToken::default()];
    cluster.user_ca = Some(UserCa::default());
    cluster.users = vec![User::default()];
    cluster.users[0].spec.hosts.insert("a.test".into());
    cluster.users[0].sessions = vec![Default::default()];
    cluster.spec.access.users_port = Some(2376);
    cluster.spec.access.dashboard_host = Some("shoal.test".into());
    cluster.spec.access.dashboard_allowed = vec!["10.3.0.0/16".parse().unwrap()];
    cluster.route_keys.account = Some(Account::default());
    cluster.spec.routing = RoutingSpec {
        nodes: vec!["node.role==worker".into()],
        allows_clear: true,
        trusted_proxies: vec!["10.1.0.0/16".parse().unwrap()],
        believes_forwarded_host: true,
        proxy_protocol: vec!["10.2.0.0/16".parse().unwrap()],
        has_access_log: true,
        shared_hosts: vec!["a.test".into()],
        acme: AcmeSpec {
            agrees_to_terms: true,
            directory: Some("https://acme.test".into()),
            email: Some("admin@a.test".into()),
            root: Some("root".into()),
            external_account: Some("account".into()),
        },
    };
    cluster.root_ca.external_cas = vec![ExternalCa::default()];
    cluster.root_ca.rotation = Some(RootRotation {
        next: Some(Root::default()),
        ..RootRotation::default()
    });
    cluster.into()
}

fn guard() -> StoredGuard {
    StoredGuard {
        inherits: true,
        is_deployers: true,
        is_allow_in_file: true,
        is_password_in_file: true,
        ..StoredGuard::default()
    }
}

fn node() -> Object {
    let mut node = Node::default();
    node.status.silent = true;
    node.reported_after = Some(1);
    node.status.cut_off_at = Timestamp(1);
    node.status.twin = Some([10, 1, 0, 1].into());
    node.description = Some(NodeDescription {
        exchanges_images: true,
        has_disk_pressure: true,
        started_at: Timestamp(1),
        ailments: Some(Arc::new(Ailments {
            write_error: "read-only".into(),
            lacks_memory: true,
            lacks_processes: true,
            lacks_inodes: true,
            disk_users: vec![("images".into(), 1)],
            access_errors: [("shoal.users-port".into(), "it is taken".into())].into(),
        })),
        metrics_addr: Some(([0, 0, 0, 0], 9323).into()),
        level: 2,
        named_resources: [("gpu".into(), ["a".into()].into())].into(),
        host_network: Some(Arc::new(HostNetwork {
            faulty_tunnels: [(node.id, PathFault::Blocked)].into(),
            tunnel_key: Some([1; 32]),
            tunnel_error: "the port is taken".into(),
            passed_trial: Some(PassedTrial::default()),
            proxy_error: "a port is taken".into(),
            exemption: "a port is open".into(),
            contacted: Some(vec!["10.1.0.0/24".parse().unwrap()]),
            ..HostNetwork::default()
        })),
        ..NodeDescription::default()
    });
    node.drain = Some(Drain {
        is_deadline_set: true,
        keeps_volumes: true,
        ..Drain::default()
    });
    node.offered_in = Some(1);
    node.steady = Some(Default::default());
    node.tunnel = Some(TunnelEnd {
        key: [1; 32],
        address: [100, 64, 0, 1].into(),
    });
    node.into()
}

fn service() -> Object {
    let mut service = Service::default();
    service.spec.volume_affinity = Some(VolumeAffinity::Required);
    service.spec.volume_share = Some(VolumeShare::Together);
    service.inherited.is_per_node = true;
    service.spec.digest_source = DigestSource::ClusterTag;
    Arc::make_mut(&mut service.spec.task).container.host = Some(Box::default());
    service.spec.lone_amount = true;
    service.listens = true;
    service.spec.skips_port_wait = true;
    service.spec.lists_starting_tasks = true;
    service.spec.needs_manager_to_boot = true;
    service.spec.stop_delay_ms = std::num::NonZeroU32::new(1);
    service.spec.schedule.cron = Some("@daily".into());
    service.spec.job_timeout = Some(Duration::from_secs(1));
    service.job = job_status();
    service.spec.canaries = Some(1);
    service.spec.backup = BackupSpec {
        target: Some("shelf".into()),
        schedule: Some("@daily".into()),
        keep: Some(Retention::default()),
        command: Some("dump".into()),
        pause: Some(Duration::from_secs(1)),
        copies: 1,
        copy_period: Some(Duration::from_secs(10)),
        has_binds: Some(true),
    };
    let route = "a.test/api:80,certificate=site,sticky,allow=10.0.0.0/8,password=staff,open";
    service.spec.routes = parse_routes(route).unwrap();
    service.spec.promotes_itself = true;
    service.spec.failure_percent = Some(1);
    service.spec.autoscale = Autoscale {
        bounds: Some(Bounds { min: 1, max: 2 }),
        target: Some(autoscale::Target::OpenRequests(1)),
    };
    service.spec.rebalances = true;
    service.revision = Some(Revision {
        author: "ann".into(),
        note: Note::new("fix", "ann@desk").unwrap(),
        comparison: Some(Default::default()),
        has_failed_requests: true,
        was_good: true,
        ..Revision::default()
    });
    service.site_failure = Some(Box::default());
    service.autoscaled = Some(Box::default());
    service.stops_after = vec![Default::default()];
    service.proven = Some(Arc::default());
    service.history = vec![Arc::default()];
    service.rebalance = Some(Rebalance {
        separation: Some(Default::default()),
        ..Rebalance::default()
    });
    service.previous_spec = Some(Arc::new(service.spec.clone()));
    service.image_since = Timestamp(2);
    service.previous_image_since = Timestamp(1);
    service.login_since = Timestamp(3);
    service.update_status = Some(UpdateStatus {
        node_lost_at: Timestamp(1),
        rollback_reason: "a crash".into(),
        hold: Some(Hold::Canary),
        is_promoted: true,
        comparison: Some(Default::default()),
        ..UpdateStatus::default()
    });
    service.into()
}

fn job_status() -> JobStatus {
    let run = Run {
        resumed_at: Timestamp(1),
        is_timed_out: true,
        overlapped_times: 1,
        late_nodes: [NodeId::from_bits(1)].into(),
        skipped_nodes: 1,
        ..Run::default()
    };
    JobStatus {
        is_imported: true,
        runs: vec![run],
        skipping_nodes: [NodeId::from_bits(1)].into(),
        failure: Some(JobFailure::default()),
        ..JobStatus::default()
    }
}

fn task() -> Object {
    let mut task = Task {
        is_on_standby: true,
        ..Task::default()
    };
    task.status.is_interrupted = true;
    task.status.is_imported = true;
    task.status.restarts = 1;
    task.status.first_run = std::time::Duration::from_secs(1);
    task.status.is_out_of_service = true;
    task.status.is_shortage = true;
    task.status.is_starving = true;
    task.status.is_paused = true;
    task.status.halt = Some(shoal_proto::object::Halt::Stopped);
    task.status.cause = Some(Cause::Unhealthy);
    task.status.cause_since = Timestamp(1);
    task.status.has_shared_volumes = true;
    task.status.shared_mounts.insert(1);
    task.named_resources = Some(Arc::default());
    task.data_left_on = Some("n1".into());
    task.status.listens = true;
    task.status.found = Box::new([Found {
        kind: FoundKind::Unnamed,
        source: "a1".into(),
        target: "/data".into(),
    }]);
    task.slot_volumes.clone_from(&task.status.found);
    task.awaits_port = true;
    task.has_new_image = true;
    task.stop_delay_ms = std::num::NonZeroU32::new(1);
    task.by_move = Some(Box::new(Move {
        from: task.id,
        reason: MoveReason::Drain,
        separates: true,
    }));
    task.into()
}

fn network() -> Object {
    let mut network = Network::default();
    network.spec.mtu_is_of_path = true;
    network.spec.node_local = Some(Box::default());
    network.spec.ipv6_subnet = "fd00::/64".parse().ok();
    network.allocation = Some(NetworkAllocation {
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: [10, 0, 1, 1].into(),
        further_subnets: vec![Subnet {
            subnet: "10.0.2.0/24".parse().unwrap(),
            gateway: [10, 0, 2, 1].into(),
        }],
        ipv6_subnet: network.spec.ipv6_subnet,
        vni: 4097,
        path_mtu: Some(1500),
        reclaimed: [(
            Default::default(),
            vec![(Default::default(), [10, 0, 1, 5].into())],
        )]
        .into(),
    });
    network.into()
}

fn stack() -> Object {
    let mut service = StackService::default();
    service.spec.skips_port_wait = true;
    service
        .depends_on
        .insert("db".into(), Dependency::default());
    let mut stack = Stack::default();
    Arc::make_mut(&mut stack.revision.spec)
        .services
        .insert("web".into(), service);
    stack.logins_since = Timestamp(1);
    stack.revision.author = "ann".into();
    stack.revision.note = Note::new("fix", "ann@desk").unwrap();
    stack.steps.insert("web".into(), Step::default());
    stack.into()
}

fn target() -> Target {
    Target {
        location: Location::Folder {
            path: "/shelf".into(),
            node: None,
        },
        restic: Arc::default(),
        password: Hidden::new("a"),
        former_passwords: vec![Hidden::new("c")],
        node_password: Hidden::new("b"),
        node_key: None,
        schedule: "@daily".into(),
        time_zone: None,
        keep: Retention::default(),
        has_state: true,
        repository_id: "1".into(),
        checks: Checks::Data,
        options: vec!["s3.bucket-lookup=path".into()],
        is_append_only: true,
    }
}

fn protection() -> Object {
    let mut record = Protection::default();
    let part = record.parts.entry("1".into()).or_default();
    let mut runs = Runs {
        repository_id: "1".into(),
        is_missing: true,
        ..Runs::default()
    };
    runs.contents.filled.insert("rows".into());
    runs.contents.has_blind_pipe = true;
    part.runs = [(Chore::Backup, runs), (Chore::Check, Runs::default())].into();
    record.inspections = [("1".into(), Inspection::default())].into();
    record.trials = [("2".into(), Timestamp(1))].into();
    record.accepted_paths = ["/data".into()].into();
    record.into()
}

fn certificate() -> Object {
    Object::from(Certificate {
        issued: Some(Default::default()),
        order: Some(Default::default()),
        failure: Some(Setback {
            passing_count: 1,
            ..Setback::default()
        }),
        ..Certificate::default()
    })
}

fn receiver() -> Object {
    let message = Message {
        entries: vec![Default::default()],
        ..Message::default()
    };
    Object::from(Receiver {
        outbox: vec![Arc::new(message)],
        outage: Some(Default::default()),
        ..Receiver::default()
    })
}

fn volume() -> Object {
    let mut volume = Volume::default();
    volume.set_usage(&"db".into(), 1, Some(Usage::Vacated(2)));
    volume.copies.push(OtherCopy {
        node: volume.node,
        epoch: 1,
        is_source: true,
    });
    volume.standbys.push(shoal_proto::object::StandbyCopy {
        node: volume.node,
        points: vec![Timestamp(1)],
    });
    volume.former_standbys = volume.standbys.clone();
    volume.cover = Cover::ALL;
    volume.lost_since = Some(Timestamp(1));
    volume.is_displaced = true;
    volume.kind = VolumeKind::Unnamed("/data".into());
    volume.into()
}

fn path_of(level: u32) -> String {
    format!("{}/tests/levels/{level}.txt", env!("CARGO_MANIFEST_DIR"))
}

/// Reverses `escape_ascii`.
fn unescaped(mut line: &str) -> Vec<u8> {
    let forms = Vec::from_iter((0..=u8::MAX).map(|byte| (byte, byte.escape_ascii().to_string())));
    let mut bytes = Vec::new();
    while let Some((byte, form)) = forms.iter().find(|(_, form)| line.starts_with(form)) {
        bytes.push(*byte);
        line = &line[form.len()..];
    }
    bytes
}

fn kept_image() -> Object {
    let mut kept = KeptImage::default();
    kept.image.needs_login = true;
    kept.into()
}

/// Returns one line for each object.
fn encoded(level: u32) -> String {
    let objects = [
        cluster(),
        node(),
        service(),
        task(),
        network(),
        Secret::default().into(),
        Config::default().into(),
        Attachment::default().into(),
        Tag::default().into(),
        kept_image(),
        stack(),
        volume(),
        protection(),
        certificate(),
        ProblemRecord::default().into(),
        receiver(),
    ];

    let mut lines = String::new();
    for mut object in objects {
        object.restrict(level);
        lines += &format!("{}\n", codec::encode(&object).escape_ascii());
    }
    lines
}

#[test]
fn the_samples_have_the_settings_of_the_present_level() {
    fn check<S: Extended>(sample: &S) {
        for row in S::extensions_above(LEVEL - 1) {
            assert!(row.is_set(sample), "the sample lacks {}", row.label);
        }
    }

    let (Object::Cluster(cluster), Object::Service(service)) = (cluster(), service()) else {
        panic!("the samples have other kinds");
    };
    check(&cluster.spec);
    check(&service.spec);
}

#[test]
fn each_level_keeps_the_bytes_of_its_objects() {
    for level in OLDEST_LEVEL..=LEVEL {
        let path = path_of(level);
        if level == LEVEL && std::env::var_os("SHOAL_BLESS").is_some() {
            std::fs::write(&path, encoded(level)).unwrap();
        }
        assert_eq!(
            encoded(level),
            std::fs::read_to_string(&path).unwrap(),
            "{path}"
        );
    }
}

#[test]
fn the_objects_of_earlier_levels_lose_no_field() {
    for level in FIRST_LEVEL..OLDEST_LEVEL {
        for line in std::fs::read_to_string(path_of(level)).unwrap().lines() {
            let object: Object = codec::decode(&unescaped(line)).unwrap();
            assert_eq!(codec::encode(&object).escape_ascii().to_string(), line);
        }
    }
}
