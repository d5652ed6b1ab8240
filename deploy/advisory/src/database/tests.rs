use std::io::Cursor;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::samples::{database, day, download, entry, import, on_day, plain, record, zip_of};

fn sets(database: &Database) -> Vec<String> {
    let sets = database.snapshot().unwrap().sets(on_day(10)).into_iter();
    sets.map(|set| format!("{} {}", set.ecosystem, set.advisories))
        .collect()
}

fn export(database: &Database, other: &Digest) -> Vec<u8> {
    let mut export = Vec::new();
    database
        .snapshot()
        .unwrap()
        .export(other, &mut export)
        .unwrap();
    export
}

fn send(from: &Database, to: &Database) -> AdvisoryChange {
    let digest = to.snapshot().unwrap().digest().unwrap();
    to.merge(export(from, &digest).as_slice()).unwrap()
}

fn of_day(id: &str, affected: &str, modified: u32) -> Value {
    record(id, affected, json!({"modified": day(modified).to_string()}))
}

#[test]
fn an_import_adds_to_the_earlier_data_and_takes_files_as_people_save_them() {
    let database = database(&[plain("A", "Debian:12 kelp")]);
    let saved = record("B", "PyPI reef", json!({"aliases": null}));
    let zip = zip_of(&[
        ("new/B.JSON", &format!("\u{feff}{saved}\r\n")),
        ("new/C.json", &plain("C", "Hackage eel").to_string()),
        ("__MACOSX/new/._B.JSON", "\0\x05"),
        ("README.md", "text"),
    ]);

    let change = database
        .import(Cursor::new(zip), Origin::User, day(20))
        .unwrap();
    assert_eq!((change.changed, change.unsupported), (1, 1));
    assert_eq!(sets(&database), ["Debian:12 1", "PyPI 1"]);
}

#[test]
fn a_broken_import_names_the_cause_and_changes_nothing() {
    let database = database(&[plain("A", "Debian:12 kelp")]);
    let good = plain("B", "PyPI reef").to_string();
    let beside_good = |bad: &str| zip_of(&[("good.json", &good), ("bad\x1b.json", bad)]);

    for (file, expected) in [
        (
            beside_good("{"),
            "bad\u{fffd}.json: invalid OSV record: EOF",
        ),
        (beside_good("{}"), "missing field `id`"),
        (
            good.replace("2030", "May").into_bytes(),
            "modified: invalid",
        ),
        (
            good.replace("introduced", "fixed").into_bytes(),
            "lacks the event",
        ),
        (good.replace("reef", r"a\u0000").into_bytes(), "without NUL"),
        (beside_good(&good)[..200].to_vec(), "damaged or incomplete"),
        (zip_of(&[("README.md", "")]), "no records"),
        (vec![b' '; 33 << 20], "at most 32 MiB"),
        (b"{\0}\0".to_vec(), "UTF-8"),
        (Vec::new(), "expected one JSON object"),
    ] {
        let error = database
            .import(Cursor::new(file), Origin::User, day(20))
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(sets(&database), ["Debian:12 1"]);
    }
}

#[test]
fn a_download_skips_and_counts_invalid_records() {
    let database = database(&[]);
    let mut texts = vec![
        plain("A", "npm kelp").to_string(),
        record("B", "npm reef", json!({"severity": [{}]})).to_string(),
    ];
    texts.extend(vec!["{".to_owned(); 11]);

    let change = download(&database, &texts);
    assert_eq!((change.changed, change.known, change.skipped), (1, 0, 12));
    assert!(change.warnings[0].starts_with("skipped 1.json: invalid OSV record: missing field"));
    assert!(change.warnings[0].ends_with("have a gap"));
    assert!(change.warnings[1].ends_with("no scan shows a gap for it"));
    assert_eq!(change.warnings[10..], ["skipped 2 more"]);

    let digest = database.snapshot().unwrap().digest().unwrap();
    let again = download(&database, &texts);
    assert_eq!((again.changed, again.known, again.skipped), (0, 1, 12));
    assert_eq!(database.snapshot().unwrap().digest().unwrap(), digest);
}

#[test]
fn a_zip_file_of_a_user_may_have_invalid_records_whose_gaps_reach_other_databases() {
    let first = database(&[]);
    let odd = record("A", "npm kelp", json!({"modified": 5})).to_string();
    let zip = Cursor::new(zip_of(&[("A.json", &odd)]));
    assert_eq!(first.import(zip, Origin::User, day(20)).unwrap().skipped, 1);

    let second = database(&[]);
    send(&first, &second);
    let npm = Scope::of_language(Ecosystem::Npm);
    let about = second.snapshot().unwrap().about(&npm, "kelp").unwrap();
    assert_eq!(about[0].1.versions, crate::range::Versions::unknown());
}

#[test]
fn a_record_that_is_cut_off_or_misshapen_gives_its_packages_a_gap() {
    let cut = r#"{"id": "A", "affected": [{"package": {"ecosystem": "npm", "name": "kelp"}, "ran"#;
    let misshapen = record("B", "npm kelp", json!({"affected": entry("npm kelp")}));
    let database = database(&[]);
    download(&database, &[cut.to_owned(), misshapen.to_string()]);

    let npm = Scope::of_language(Ecosystem::Npm);
    let about = database.snapshot().unwrap().about(&npm, "kelp").unwrap();
    let unknown = crate::range::Versions::unknown();
    assert_eq!(
        about.iter().filter(|one| one.1.versions == unknown).count(),
        2
    );
}

#[test]
fn records_that_can_match_nothing_are_named() {
    let mut commits = entry("npm kelp 0a1b2c");
    commits["ranges"][0]["type"] = json!("GIT");
    let with = |id, affected: Value| record(id, "npm kelp", json!({"affected": affected}));
    let package = json!({"ecosystem": "npm", "name": "kelp"});
    let records = [
        plain("TYPO", "nmp kelp"),
        plain("RELEASE", "Debian kelp"),
        plain("EMPTY", "npm kelp 0"),
        with("NONE", json!([])),
        with("BARE", json!([{"package": package}])),
        with("GIT", json!([commits])),
        with("mixed", json!([commits, entry("npm kelp")])),
        with(
            "listed",
            json!([{"package": package, "versions": ["1.0.0"]}]),
        ),
        record(
            "withdrawn",
            "npm kelp",
            json!({"withdrawn": day(9).to_string()}),
        ),
    ];

    let change = download(&database(&[]), &records.map(|one| one.to_string()));
    let expected = "TYPO, RELEASE, EMPTY, NONE, BARE, GIT can match nothing";
    assert!(change.warnings[0].starts_with(expected), "{change:?}");
}

#[test]
fn a_record_is_replaced_by_edits_but_not_by_older_revisions() {
    let database = database(&[of_day("A", "npm kelp", 5)]);
    assert_eq!(import(&database, &of_day("A", "npm kelp", 5)), 0);
    assert_eq!(import(&database, &of_day("A", "npm reef", 4)), 0);
    assert_eq!(import(&database, &of_day("A", "npm reef", 5)), 1);

    let data = database.snapshot().unwrap();
    let npm = Scope::of_language(Ecosystem::Npm);
    let counts = ["kelp", "reef", "ree"].map(|name| data.about(&npm, name).unwrap().len());
    assert_eq!(counts, [0, 1, 0]);
}

#[test]
fn the_checksum_of_an_ecosystem_follows_only_its_records() {
    let database = database(&[plain("A", "npm kelp")]);
    let checksum = || database.snapshot().unwrap().checksum_of(Ecosystem::Npm);
    let first = checksum().unwrap();

    import(&database, &plain("B", "PyPI reef"));
    assert_eq!(checksum().unwrap(), first);
    import(&database, &plain("A", "npm eel"));
    assert_ne!(checksum().unwrap(), first);
    database.remove("A", Removal::Shared).unwrap();
    assert_eq!(checksum().unwrap(), 0);
}

#[test]
fn databases_exchange_only_their_differences_and_lose_nothing() {
    let first = database(&[plain("A", "npm kelp"), plain("B", "PyPI reef")]);
    let second = database(&[plain("C", "Go eel")]);
    send(&first, &second);

    let back = send(&second, &first);
    assert_eq!((back.changed, back.known), (1, 0));
    assert_eq!(sets(&first), ["Go 1", "PyPI 1", "npm 1"]);
    assert_eq!(sets(&second), sets(&first));
}

#[test]
fn a_shared_removal_spreads_until_the_next_import() {
    let records = [plain("A", "npm kelp"), plain("B", "PyPI reef")];
    let first = database(&records);
    let second = database(&records);

    first.remove("NPM", Removal::Shared).unwrap();
    first.remove("b", Removal::Local).unwrap();
    assert!(first.snapshot().unwrap().is_empty());
    send(&second, &first);
    send(&first, &second);
    assert_eq!(sets(&second), ["PyPI 1"]);

    import(&second, &of_day("A", "npm kelp", 1));
    send(&second, &first);
    assert_eq!(sets(&first), ["PyPI 1", "npm 1"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn databases_end_up_equal(
        steps in prop::collection::vec((0..3_usize, 0..5_u32, "[AB]", "npm [xy]"), 1..16),
    ) {
        let all = [(); 3].map(|()| database(&[]));
        let pass_on = |node: usize| send(&all[node % 3], &all[(node + 1) % 3]);
        for (today, (node, action, id, affected)) in (10..).zip(steps) {
            match action {
                0 => all[node].remove(&id, Removal::Shared)?,
                4 => pass_on(node),
                modified => {
                    let file = Cursor::new(of_day(&id, &affected, modified).to_string());
                    all[node].import(file, Origin::User, day(today))?
                }
            };
        }

        for node in 0..4 {
            pass_on(node);
        }
        let [first, second, third] = all.map(|one| export(&one, &Digest::default()));
        prop_assert!(first == second && second == third);
    }
}
