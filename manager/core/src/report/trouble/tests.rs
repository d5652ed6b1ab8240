//! Holds the views and the manual against the rows.

mod scenes;

use super::*;
use crate::report::diagnosis::{Diagnosis, Severity};
use crate::report::doctor::{self, Form};
use crate::report::health::{NodeHealth, ServiceHealth};
use crate::report::metrics::{self, Metric};
use crate::report::problems;
use crate::testing::World;

#[test]
fn each_kind_is_in_each_view_that_its_row_names() {
    for (kind, _) in Kind::ALL {
        let (world, outside) = scenes::raise(*kind);
        let all = find(&world.store, &outside, world.now);
        // A target's trouble is also one of the cluster, which has no health.
        let trouble = all
            .iter()
            .find(|one| one.kind == *kind && one.subject == "web");
        let trouble = trouble.or_else(|| all.iter().find(|one| one.kind == *kind));
        let trouble = trouble.unwrap_or_else(|| panic!("{kind:?} is not among {all:#?}"));

        let listed = problems::find(&world.store, &outside, world.now);
        assert!(listed.contains(&trouble.problem()), "{kind:?}: {listed:#?}");
        check_doctor(trouble, &all);
        check_health(trouble, &world, &outside);
        check_service(trouble, &world, &outside);
    }
}

fn check_doctor(trouble: &Trouble, all: &[Trouble]) {
    let row = trouble.kind.row();
    let Some(check) = row.doctor else {
        return;
    };
    let is_error = check.urgency.unwrap_or(row.urgency) == Urgency::Bad;
    if check.form == Form::Own {
        // The doctor's own test holds this page against its checks.
        let page = include_str!("../../../../../deploy/docs/monitor/doctor.md");
        let severity = if is_error { "error" } else { "warning" };
        assert!(page.contains(&format!("| `{}` | {severity} |", check.id)));
        return;
    }

    let findings = doctor::findings(all);
    let mut fitting = findings.iter().filter(|one| one.check == check.id);
    assert!(
        fitting.any(|one| one.object == trouble.subject && one.is_error == is_error),
        "{trouble:?}: {findings:#?}"
    );
}

/// The scenes let the first node, and the service `web`, have the trouble.
fn check_health(trouble: &Trouble, world: &World, outside: &Outside) {
    let row = trouble.kind.row();
    let store = &world.store;
    let health = if matches!(trouble.problem().object_kind(), "node" | "cluster") {
        let node = store.node(NodeId::from_bits(1)).unwrap();
        let fault = outside.voters.iter().flatten().next().and_then(|one| one.1);
        let rated = NodeHealth::of(store, node, fault);
        let mut shown = rated.problems.iter().map(|one| one.kind);
        assert_eq!(shown.any(|one| one == trouble.kind), row.node.is_some());
        Some(rated.health)
    } else {
        let service = store.service_by_name("web");
        service.map(|one| ServiceHealth::of(store, one, &outside.certificates, world.now).health)
    };

    if let Some(expected) = row.health {
        assert_eq!(health.unwrap().condition, expected, "{trouble:?}");
    }
}

fn check_service(trouble: &Trouble, world: &World, outside: &Outside) {
    let row = trouble.kind.row();
    let store = &world.store;
    let service = || store.service_by_name("web").unwrap();
    if row.why.is_some() || trouble.problem().object_kind() == "service" {
        let why = Diagnosis::of(store, service(), &outside.certificates, world.now);
        let mut findings = why.findings.iter();
        let is_named = row.why.is_none_or(|kind| {
            findings.any(|one| one.kind == kind && one.severity == Severity::Problem)
        });
        assert!(is_named && !why.is_as_wanted(), "{trouble:?}: {why:#?}");
    }

    match row.metric {
        Some(Metric::JobFailed) => assert!(metrics::has_job_failed(store, service())),
        Some(Metric::BackupProblems(label)) => {
            let labels = (trouble.subject.clone(), label);
            assert_eq!(metrics::backup_problems(store)[&labels], 1);
        }
        None => {}
    }
}

/// Scripts rely on these answers of release 0.4. They are written out, so that a changed row is noticed.
#[test]
fn the_doctor_keeps_its_checks_severities_and_cures() {
    for (kind, expected) in [
        (
            Kind::AllTasksMissing,
            "error service-down: shoal service why web",
        ),
        (
            Kind::TasksMissing,
            "warning service-degraded: shoal service why web",
        ),
        (Kind::JobSkipping, "error job-failed: shoal service why web"),
        (
            Kind::PortTaken,
            "warning node-fault: shoal node inspect --pretty n1",
        ),
        (
            Kind::NetworkFull,
            "warning network-full: shoal network update --subnet-add SUBNET net",
        ),
        (
            Kind::DataLeft,
            "warning volume-left, restarts: shoal volume use rows n1",
        ),
        (
            Kind::TermsForRenewal,
            "error route-terms: shoal swarm update --acme-agree",
        ),
        (
            Kind::NoCertificate,
            "error route-certificate: shoal route retry a.example.com",
        ),
        (
            Kind::OwnCertificateEnding,
            "warning route-renewal, restarts: shoal service update --secret-rm OLD --secret-add \
             source=NEW,target=TARGET web",
        ),
    ] {
        let (world, outside) = scenes::raise(kind);
        let findings = doctor::findings(&find(&world.store, &outside, world.now));
        let lines = Vec::from_iter(findings.iter().map(|one| {
            let severity = if one.is_error { "error" } else { "warning" };
            let restarts = if one.restarts_tasks { ", restarts" } else { "" };
            format!("{severity} {}{restarts}: {}", one.check, one.cure)
        }));
        assert!(lines.iter().any(|line| line == expected), "{lines:#?}");
    }
}

#[test]
fn an_own_certificate_leaves_its_service_healthy_only_while_its_end_is_far() {
    for (days_left, expected) in [
        (19, "healthy"),
        (18, "needs certificate"),
        (0, "needs certificate"),
    ] {
        let (world, outside) = scenes::with_own_certificate(days_left);
        let web = world.store.service_by_name("web").unwrap();
        let rated = ServiceHealth::of(&world.store, web, &outside.certificates, world.now);
        assert_eq!(rated.health.condition.name_and_urgency().0, expected);
    }
}

#[test]
fn the_kills_of_a_tasks_processes_are_no_trouble_once_its_node_says_so() {
    let (mut world, outside) = scenes::raise(Kind::Starving);
    let web = world.store.service_by_name("web").unwrap().id;
    world.report_change(&world.running(web)[0], |status| status.is_starving = false);
    assert_eq!(find(&world.store, &outside, world.now), []);
}

#[test]
fn a_full_disk_names_its_users_or_its_inodes() {
    let (mut world, outside) = scenes::raise(Kind::Disk);
    let detail = |world: &World| find(&world.store, &outside, world.now).remove(0).detail;
    let users = [("volume rows", 3 << 30), ("images", 5 << 20)];
    world.ail(1, |own| {
        own.disk_users = users.map(|(name, bytes)| (name.to_owned(), bytes)).into();
    });
    assert!(
        detail(&world).ends_with("(largest: volume rows 3 GiB, images 5 MiB)"),
        "{}",
        detail(&world)
    );
    world.ail(1, |own| own.lacks_inodes = true);
    assert!(detail(&world).contains("few inodes"));
}

const HEAD: &str = "| kind | urgency | condition | state | `service why` | doctor | other names |";

fn line(kind: Kind, text: &str) -> String {
    let row = kind.row();
    let word = |urgency| match urgency {
        Urgency::Bad => "error",
        Urgency::Warn => "warning",
        other => other.into_str(),
    };
    let rated = |(name, urgency): (&str, Urgency)| match urgency == row.urgency {
        true => format!("`{name}`"),
        false => format!("`{name}` ({})", word(urgency)),
    };
    let check = |check: doctor::Check| (check.id, check.urgency.unwrap_or(row.urgency));
    let metric = row.metric.map(|metric| match metric {
        Metric::JobFailed => "`shoal_job_failed`".to_owned(),
        Metric::BackupProblems(label) => format!("`shoal_backup_problems{{kind=\"{label}\"}}`"),
    });

    let cells = [
        Some(format!("`{}`", row.problem.as_str())),
        Some(word(row.urgency).to_owned()),
        Some(text.trim().replace("../monitor/", "")),
        row.health.map(|one| rated(one.name_and_urgency())),
        row.why.map(|one| format!("`{}`", one.into_str())),
        row.doctor.map(check).map(rated),
        metric.or(row.node.map(|name| format!("`{name}` in `node inspect`"))),
    ];
    format!("| {} |", cells.map(Option::unwrap_or_default).join(" | "))
}

#[test]
fn the_table_in_the_manual_follows_from_the_rows() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../deploy/docs/monitor/problems.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let mut lines = vec![HEAD.to_owned(), "|---".repeat(7) + "|"];
    lines.extend(Kind::ALL.iter().map(|(kind, text)| line(*kind, text)));

    let old = page.split("\n\n").find(|text| text.starts_with(HEAD));
    let derived = page.replace(old.expect("the table"), &lines.join("\n"));
    if std::env::var_os("SHOAL_BLESS").is_some() {
        std::fs::write(path, derived).unwrap();
    } else {
        assert_eq!(page, derived, "SHOAL_BLESS=1 writes {path}");
    }
}
