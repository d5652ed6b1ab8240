use shoal_manager_core::store::change::Change;
use shoal_proto::object::Meta;
use shoal_proto::time::Timestamp;

use super::*;

const ID: ConfigId = ConfigId::from_bits(7);

fn register(version: u64, value: u64) -> Config {
    let mut config = Config {
        id: ID,
        meta: Meta {
            version,
            ..Meta::default()
        },
        ..Config::default()
    };
    config.spec.name = "register".to_owned();
    config.spec.labels.insert(VALUE.into(), value.to_string());
    config
}

/// Returns a store with this version that contains the register.
fn store(version: u64, value: u64) -> Store {
    let mut store = Store::new();
    let change = Change::create(register(0, value));
    store.apply(version, Timestamp(1), &[change]).unwrap();
    store
}

fn text(result: Result<(), Violation>) -> String {
    result.expect_err("a violation").to_string()
}

/// A history in which one client has written three values, each based on the last one.
struct Written {
    history: History,
    values: Vec<u64>,
}

fn written() -> Written {
    let mut history = History::default();
    let mut values = Vec::new();
    for version in 1..=3 {
        let value = history.new_value();
        let began = history.moment();
        let config = register(version * 10, value);
        history
            .write(began, (version - 1) * 10, value, &config)
            .unwrap();
        values.push(value);
    }

    Written { history, values }
}

#[test]
fn reads_of_the_newest_value_are_right() {
    let mut written = written();
    let began = written.history.moment();
    let newest = store(30, written.values[2]);
    written.history.read(began, &newest).unwrap();
}

#[test]
fn a_read_may_miss_a_write_that_runs_beside_it() {
    let mut written = written();
    let read_began = written.history.moment();
    let value = written.history.new_value();
    let write_began = written.history.moment();
    let config = register(40, value);
    let wrote = written.history.write(write_began, 30, value, &config);
    wrote.unwrap();
    let older = store(30, written.values[2]);
    written.history.read(read_began, &older).unwrap();
}

#[test]
fn a_stale_read_is_found() {
    let mut written = written();
    let began = written.history.moment();
    let stale = store(20, written.values[1]);
    let found = text(written.history.read(began, &stale));
    assert!(found.contains("version 30 was known"), "{found}");
}

#[test]
fn a_lost_write_is_found() {
    let mut written = written();
    let began = written.history.moment();

    // The store has moved on, but the register has its old content.
    let mut lost = store(20, written.values[1]);
    lost.apply(50, Timestamp(2), &[]).unwrap();
    let found = text(written.history.read(began, &lost));
    assert!(
        found.contains("version 20 was read after version 30"),
        "{found}"
    );
}

#[test]
fn two_writes_on_one_base_are_found_in_any_order() {
    for newer_first in [false, true] {
        let mut written = written();
        let mut results = Vec::new();
        let began = written.history.moment();
        let versions = if newer_first { [50, 40] } else { [40, 50] };
        for version in versions {
            let value = written.history.new_value();
            let config = register(version, value);
            results.push(written.history.write(began, 30, value, &config));
        }

        assert!(results[0].is_ok());
        assert!(results[1].is_err(), "{versions:?}");
    }
}

#[test]
fn the_answer_to_a_write_may_show_the_next_one() {
    let mut written = written();
    let first = written.history.new_value();
    let began = written.history.moment();
    let second = written.history.new_value();
    let later = register(50, second);
    written.history.write(began, 30, first, &later).unwrap();
    written.history.write(began, 40, second, &later).unwrap();
    let lost = register(30, written.values[2]);
    assert!(written.history.write(began, 30, first, &lost).is_err());
}

#[test]
fn wrong_values_are_found() {
    let mut invented = written();
    let began = invented.history.moment();
    let found = text(invented.history.read(began, &store(40, 1_000_000)));
    assert!(found.contains("which nobody wrote"), "{found}");

    let mut refused = written();
    let value = refused.history.new_value();
    refused.history.refuse(value);
    let began = refused.history.moment();
    let found = text(refused.history.read(began, &store(40, value)));
    assert!(found.contains("whose write was refused"), "{found}");

    let mut split = written();
    let began = split.history.moment();
    let found = text(split.history.read(began, &store(30, split.values[0])));
    assert!(found.contains("has the values"), "{found}");
}

#[test]
fn objects_exist_between_creation_and_removal() {
    let key = ObjectKey::Config(ID);
    let with = store(10, 0);
    let without = {
        let mut store = Store::new();
        store.apply(20, Timestamp(1), &[]).unwrap();
        store
    };
    let mut history = History::default();
    history.created(key, 10);
    let began = history.moment();
    assert!(text(history.check_objects(began, &without)).contains("is missing"));
    history.check_objects(began, &with).unwrap();
    history.removing(key);
    let began = history.moment();
    history.check_objects(began, &with).unwrap();
    history.check_objects(began, &without).unwrap();
    history.removed(key);
    history.check_objects(began, &with).unwrap();
    let began = history.moment();
    assert!(text(history.check_objects(began, &with)).contains("removal was confirmed"));
}
