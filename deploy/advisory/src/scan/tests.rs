use serde_json::{Value, json};
use shoal_api_types::GapKind::{self, MissingAdvisories, OldAdvisories, UnknownSystem, Unreadable};
use shoal_sbom::Source;

use super::*;
use crate::samples::{database, download, entry, on_day, plain, record};

const CRITICAL: &str = "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:H/I:H/A:H";
const HIGH: &str = "CVSS:4.0/AV:N/AC:L/AT:N/PR:N/UI:N/VC:H/VI:N/VA:N/SC:N/SI:N/SA:N";

/// `system` is `ID VERSION_ID`, and each package is `NAME VERSION [SOURCE VERSION]`.
fn image(system: &str, kind: Kind, packages: &[&str]) -> Software {
    let (system, release) = system.split_once(' ').unwrap_or((system, ""));
    let mut software = Software {
        system: system.into(),
        release: release.into(),
        ..Software::default()
    };
    for package in packages {
        let mut words = package.split(' ').map(str::to_owned);
        software.packages.push(Installed {
            kind,
            name: words.next().unwrap(),
            version: words.next().unwrap(),
            source: words
                .next()
                .zip(words.next())
                .map(|(name, version)| Source { name, version }),
            path: "/list".into(),
        });
    }
    software
}

fn report(records: &[Value], software: &Software, day: u32) -> ScanReport {
    scan(
        &database(records).snapshot().unwrap(),
        software,
        on_day(day),
    )
    .unwrap()
}

fn found(records: &[Value], software: &Software) -> Vec<String> {
    let report = report(records, software, 10);
    assert_eq!(report.gaps, []);
    report.vulnerabilities.iter().map(line).collect()
}

fn line(one: &Vulnerability) -> String {
    let fix = one.fixed_version.as_deref().unwrap_or("unfixed");
    let line = format!(
        "{} {} {} {fix} {}",
        one.id, one.severity, one.package, one.note
    );
    line.trim_end().to_owned()
}

fn gaps(records: &[Value], software: &Software, day: u32) -> Vec<GapKind> {
    report(records, software, day)
        .gaps
        .iter()
        .map(|gap| gap.kind)
        .collect()
}

#[test]
fn distributions_are_matched_by_release_and_source() {
    let records = [
        plain("A", "Debian:12 kelp 2.0-1+deb12u1"),
        plain("B", "Debian:13 kelp 3"),
        plain("C", "Debian:12 libkelp2"),
        plain("D", "Alpine:v3.20 kelp 2.0-r10"),
    ];
    let debian = image(
        "debian 12",
        Kind::Debian,
        &["libkelp2 1:2.0-1 kelp 2.0-1"; 2],
    );
    assert_eq!(
        found(&records, &debian),
        ["A unknown libkelp2 2.0-1+deb12u1"]
    );

    let alpine = image(
        "alpine 3.20.3",
        Kind::Alpine,
        &["libkelp 2.0-r9 kelp 2.0-r9"],
    );
    assert_eq!(found(&records, &alpine), ["D unknown libkelp 2.0-r10"]);
}

#[test]
fn debians_urgency_counts_first_and_other_ecosystems_last() {
    let mut harmless = plain("DEBIAN-CVE-2030-1", "Debian:12 kelp");
    harmless["severity"] = json!([{"score": CRITICAL}]);
    harmless["affected"][0]["ecosystem_specific"] = json!({"urgency": "unimportant"});
    let rated = json!({"aliases": ["CVE-2030-2"], "severity": [{"score": HIGH}]});
    let records = [
        harmless,
        record(
            "DSA-1",
            "Debian:12 kelp 2",
            json!({"upstream": ["CVE-2030-2"]}),
        ),
        record("GHSA-1", "PyPI kelp", rated),
    ];

    assert_eq!(
        found(&records, &image("debian 12", Kind::Debian, &["kelp 1"])),
        [
            "CVE-2030-2 high kelp 2",
            "CVE-2030-1 negligible kelp unfixed urgency: unimportant"
        ]
    );
}

#[test]
fn ubuntus_notices_merge_with_each_of_their_cves() {
    let notice = json!({"upstream": ["UBUNTU-CVE-2030-1", "UBUNTU-CVE-2030-2"]});
    let low = json!({"severity": [{"score": CRITICAL}, {"type": "Ubuntu", "score": "low"}]});
    let records = [
        record("USN-1-1", "Ubuntu:22.04:LTS kelp 2", notice),
        record("UBUNTU-CVE-2030-1", "Ubuntu:22.04:LTS kelp 2", low),
        plain("UBUNTU-CVE-2030-2", "Ubuntu:Pro:22.04:LTS kelp 2+esm1"),
        plain("UBUNTU-CVE-2030-3", "Ubuntu:Pro:22.04:LTS kelp 2+esm1"),
        plain("UBUNTU-CVE-2030-4", "Ubuntu:Pro:FIPS:22.04:LTS kelp"),
    ];
    let software = image("ubuntu 22.04", Kind::Debian, &["kelp 1"]);

    let expected = [
        "CVE-2030-1 low kelp 2",
        "CVE-2030-2 unknown kelp 2",
        "CVE-2030-3 unknown kelp 2+esm1 the fix needs Ubuntu Pro",
    ];
    assert_eq!(found(&records, &software), expected);
    let first = &report(&records, &software, 10).vulnerabilities[0];
    assert_eq!(first.aliases, ["UBUNTU-CVE-2030-1", "USN-1-1"]);
}

#[test]
fn chains_of_aliases_become_one_finding_with_the_latest_fix() {
    let moderate = json!({"database_specific": {"severity": "MODERATE"}});
    let records = [
        record("A", "PyPI sea-kelp 1.9", moderate),
        record("B", "PyPI Sea_Kelp 1.10", json!({"aliases": ["A", "C"]})),
        record("C", "PyPI sea-kelp", json!({"aliases": ["CVE-2030-1"]})),
        plain("MAL-1", "PyPI sea-kelp"),
    ];
    assert_eq!(
        found(&records, &image("", Kind::Python, &["Sea._kelp 1"])),
        [
            "MAL-1 critical Sea._kelp unfixed",
            "CVE-2030-1 medium Sea._kelp 1.10"
        ]
    );
}

#[test]
fn withdrawn_records_and_commits_match_nothing() {
    let mut commits = plain("B", "npm kelp 0a1b2c");
    commits["affected"][0]["ranges"][0]["type"] = json!("GIT");
    let withdrawn = record(
        "A",
        "npm kelp",
        json!({"withdrawn": "2030-01-10T00:00:00Z"}),
    );
    let records = [plain("A", "npm kelp"), withdrawn, commits];
    assert!(found(&records, &image("", Kind::Npm, &["kelp 1.0.0"])).is_empty());
}

#[test]
fn the_year_1_neither_withdraws_a_record_nor_makes_it_current() {
    let unset = json!({"modified": "0001-01-01T00:00:00Z", "withdrawn": "0001-01-01T00:00:00Z"});
    let records = [record("A", "npm kelp", unset)];
    let software = image("", Kind::Npm, &["kelp 1.0.0"]);

    assert_eq!(report(&records, &software, 10).vulnerabilities.len(), 1);
    assert_eq!(gaps(&records, &software, 10), [OldAdvisories]);
}

#[test]
fn jars_match_each_branch_and_their_group_if_they_name_one() {
    let branches = [entry("Maven sea:core 2.12.2"), entry("Maven sea:core 2.15")];
    let mut flaw = record("A", "Maven sea:core", json!({"affected": branches}));
    flaw["affected"][1]["ranges"][0]["events"][0]["introduced"] = json!("2.13");

    let jars = [
        "sea:core 2.14.1",
        "sea:core 2.12.2",
        "sea:api 2",
        "lake:core 2",
        "core 2.0-beta9",
    ];
    assert_eq!(
        found(&[flaw], &image("", Kind::Maven, &jars)),
        ["A unknown core 2.12.2", "A unknown sea:core 2.15"]
    );
}

#[test]
fn the_platform_of_a_gem_is_no_pre_release() {
    let gems = image("", Kind::Gem, &["kelp 1.2-java", "kelp 1.1-x86_64-linux"]);
    assert_eq!(
        found(&[plain("A", "RubyGems kelp 1.2")], &gems),
        ["A unknown kelp 1.2"]
    );
}

#[test]
fn missing_and_old_advisories_are_gaps() {
    let software = image("debian 12", Kind::Debian, &["kelp 1"]);
    let with = |record, day| gaps(&[record], &software, day);
    assert_eq!(gaps(&[], &software, 10), [MissingAdvisories]);
    assert_eq!(with(plain("A", "Debian:13 eel"), 10), [MissingAdvisories]);
    assert_eq!(with(plain("A", "Debian:12 eel"), 17), []);
    // Day 20 is the day of the import.
    assert_eq!(with(plain("A", "Debian:12 eel"), 20), [OldAdvisories]);

    let future = json!({"modified": "2099-01-01T00:00:00Z"});
    assert_eq!(
        with(record("A", "Debian:12 eel", future), 28),
        [OldAdvisories]
    );
    let mixed = json!({"affected": [entry("npm eel"), entry("Debian:12 eel")]});
    assert_eq!(with(record("A", "npm eel", mixed), 10), [MissingAdvisories]);
}

#[test]
fn unchecked_software_is_never_clean() {
    let records = [plain("A", "Debian:12 kelp"), plain("B", "npm kelp 2.0.0")];
    let with_eel = |system| image(system, Kind::Npm, &["eel 1.0.0"]);
    let mut rpm = with_eel("");
    rpm.unsupported.push("RPM".into());
    let mut damaged = with_eel("");
    damaged.unreadable.push("/a.jar: damaged".into());

    for (software, expected) in [
        (image("kali 12", Kind::Debian, &["kelp 1"]), UnknownSystem),
        (image("debian", Kind::Debian, &["kelp 1"]), UnknownSystem),
        (image("", Kind::Debian, &["kelp 1"]), UnknownSystem),
        (image("debian 12", Kind::Alpine, &["kelp 1"]), UnknownSystem),
        (with_eel("arch"), UnknownSystem),
        (with_eel("debian 12"), UnknownSystem),
        (Software::default(), UnknownSystem),
        (rpm, UnknownSystem),
        (damaged, Unreadable),
        (image("", Kind::Npm, &["kelp next"]), Unreadable),
    ] {
        assert_eq!(gaps(&records, &software, 10), [expected], "{software:?}");
    }
}

#[test]
fn an_invalid_record_is_a_gap_of_its_packages_until_it_is_mended_or_withdrawn() {
    let valid = plain("A", "PyPI kelp 2");
    let mut odd = valid.clone();
    odd["affected"][0]["ranges"][0]["events"][1] = json!({});
    let mut withdrawn = odd.clone();
    withdrawn["withdrawn"] = json!("2030-01-10T00:00:00Z");

    let database = database(&[]);
    for (record, findings, gap_count) in [
        (&odd, 0, 1),
        (&valid, 1, 0),
        // The finding of the last valid revision stays.
        (&odd, 1, 1),
        (&odd, 1, 1),
        (&withdrawn, 0, 0),
    ] {
        download(&database, &[record.to_string()]);
        let data = database.snapshot().unwrap();
        let of =
            |package: &str| scan(&data, &image("", Kind::Python, &[package]), on_day(10)).unwrap();

        let report = of("Kelp 1");
        assert_eq!(report.vulnerabilities.len(), findings);
        assert_eq!(report.gaps.len(), gap_count);
        for gap in report.gaps {
            assert_eq!(gap.message, "kelp is not checked with the invalid record A");
        }
        assert_eq!(of("reef 1"), ScanReport::default());
    }
}

#[test]
fn a_go_program_without_a_version_is_a_gap_if_advisories_name_it() {
    let software = image("", Kind::Go, &["x.example/gate (devel)"]);
    let with = |affected: &str| gaps(&[plain("A", affected)], &software, 10);
    assert_eq!(with("Go x.example/gate"), [Unreadable]);
    assert_eq!(with("Go x.example/other"), []);
}

#[test]
fn alpines_community_packages_are_a_note_and_no_gap() {
    let records = [plain("A", "Alpine:v3.20 eel"), plain("B", "Debian:12 eel")];
    let alpine = report(
        &records,
        &image("alpine 3.20.3", Kind::Alpine, &["kelp 1"]),
        10,
    );
    assert_eq!(alpine.notes, [ALPINE_NOTE]);
    assert_eq!(alpine.gaps, []);

    let debian = report(&records, &image("debian 12", Kind::Debian, &["kelp 1"]), 10);
    assert_eq!(debian, ScanReport::default());
}

#[test]
fn headers_do_not_have_the_vulnerabilities_of_the_kernel() {
    let software = image(
        "debian 12",
        Kind::Debian,
        &["linux-libc-dev 6.1 linux 6.1", "usbip 2 linux 6.1"],
    );
    assert_eq!(
        found(&[plain("A", "Debian:12 linux")], &software),
        ["A unknown usbip unfixed"]
    );
}

#[test]
fn a_report_has_a_limit_and_says_so() {
    let records = Vec::from_iter((0..40).map(|number| plain(&format!("A-{number}"), "PyPI kelp")));
    let mut software = image("", Kind::Python, &["kelp 1"]);
    software.packages[0].path = "x".repeat(REPORT_BYTES / 32);

    assert_eq!(report(&records, &software, 10).vulnerabilities.len(), 31);
    assert_eq!(gaps(&records, &software, 10), [Unreadable]);
}

#[test]
fn a_mistyped_id_is_unknown() {
    let database = database(&[plain("CVE-2030-44228", "PyPI kelp")]);
    let ids = ["cve-2030-44228", "CVE-2030-4428"].map(str::to_owned);
    assert_eq!(
        database.snapshot().unwrap().unknown(ids.into()).unwrap(),
        ["CVE-2030-4428"]
    );
}
