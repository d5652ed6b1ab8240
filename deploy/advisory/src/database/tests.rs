use std::io::Cursor;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::samples::{database, day, import, on_day, plain, record, zip_of};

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

    let change = database.import(Cursor::new(zip), day(20)).unwrap();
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
            beside_good(&good.replace("2030", "May")),
            "modified: invalid",
        ),
        (
            beside_good(&good.replace("introduced", "fixed")),
            "lacks the event",
        ),
        (
            beside_good(&good.replace("reef", r"a\u0000")),
            "without NUL",
        ),
        (beside_good(&good)[..200].to_vec(), "damaged or incomplete"),
        (zip_of(&[("README.md", "")]), "no records"),
        (vec![b' '; 33 << 20], "at most 32 MiB"),
        (b"\xff\xfe{\0".to_vec(), "UTF-8"),
        (Vec::new(), "expected one JSON object"),
    ] {
        let error = database.import(Cursor::new(file), day(20)).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(sets(&database), ["Debian:12 1"]);
    }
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
                    all[node].import(file, day(today))?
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
