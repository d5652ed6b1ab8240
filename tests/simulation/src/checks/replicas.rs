//! All managers make the same changes in the same order, and have the same digests.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use shoal_manager_core::store::{Event, Store};

use crate::checks::Violation;

/// Number of changes to remember. A manager that is further behind gets a snapshot.
const MEMORY: usize = 50_000;

/// The changes that the managers have made, as the first one of them made them.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    changes: VecDeque<Event>,
    /// `changes` contains all changes after this version.
    from: u64,
    /// Version of the newest known store.
    newest: u64,
    /// Last known version of each manager's store, by host.
    known: BTreeMap<usize, u64>,
    /// The digest of each version that was seen. It also covers stores from snapshots.
    digests: BTreeMap<u64, u64>,
}

impl Replicas {
    /// Compares the changes of a manager since the last call with those of the others. Returns whether no
    /// other manager had this version before.
    pub(super) fn observe(&mut self, host: usize, store: &Store) -> Result<bool, Violation> {
        let version = store.version();
        let last = self.known.insert(host, version);

        // A manager that was started again begins with an older version.
        let last = last.filter(|last| *last <= version).unwrap_or(0);
        let is_new = version > self.newest;
        if self.newest == 0 {
            (self.from, self.newest) = (version, version);
            return Ok(true);
        }

        let since = last.max(self.from);
        match store.changes_since(since) {
            Some(events) => self.compare(host, since..version, events)?,
            // The manager has just loaded a snapshot, so its earlier changes are not known.
            None if is_new => {
                self.changes.clear();
                self.from = version;
            }
            None => {}
        }

        if *self.digests.entry(version).or_insert(store.digest()) != store.digest() {
            let text =
                format!("the manager on host {host} has another digest in version {version}");
            return Err(Violation::new("managers agree", text));
        }

        self.newest = self.newest.max(version);
        while self.changes.len() > MEMORY {
            if let Some(oldest) = self.changes.pop_front() {
                self.from = oldest.version;
            }
        }

        Ok(is_new)
    }

    /// Compares the changes after the start of the range, up to and including its end.
    fn compare(
        &mut self,
        host: usize,
        versions: Range<u64>,
        events: Vec<&Event>,
    ) -> Result<(), Violation> {
        let position = |version| {
            self.changes
                .partition_point(|event| event.version <= version)
        };
        let start = position(versions.start);
        let end = position(versions.end).max(start);
        let mut known = self.changes.range(start..end);
        let mut added = Vec::new();
        for event in events {
            match known.next() {
                Some(expected) if expected == event => {}
                None if event.version > self.newest => added.push(event.clone()),
                expected => return Err(different(host, Some(event), expected)),
            }
        }

        if let Some(missed) = known.next() {
            return Err(different(host, None, Some(missed)));
        }

        self.changes.extend(added);
        Ok(())
    }
}

fn different(host: usize, found: Option<&Event>, expected: Option<&Event>) -> Violation {
    let name = |event: Option<&Event>| {
        let key = event.and_then(Event::key).map(|key| key.to_string());
        let version = event.map_or(0, |event| event.version);
        match key {
            Some(key) => format!("{key} in version {version}"),
            None => "nothing".to_owned(),
        }
    };
    let after = |event: Option<&Event>| event.map(|event| event.after.clone());
    Violation::new(
        "managers agree",
        format!(
            "the manager on host {host} has changed {}, the others {}: {:?} instead of {:?}",
            name(found),
            name(expected),
            after(found),
            after(expected)
        ),
    )
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::id::SecretId;
    use shoal_proto::object::Secret;
    use shoal_proto::time::Timestamp;

    use super::*;

    fn add(store: &mut Store, version: u64, name: &str) {
        let mut secret = Secret {
            id: SecretId::from_bits(version.into()),
            ..Secret::default()
        };
        secret.spec.name = name.to_owned();
        store
            .apply(version, Timestamp(5), &[Change::create(secret)])
            .unwrap();
    }

    #[test]
    fn a_manager_may_lag_behind() {
        let mut replicas = Replicas::default();
        let (mut fast, mut slow) = (Store::new(), Store::new());
        for version in 1..20 {
            add(&mut fast, version, &format!("s{version}"));
            assert!(replicas.observe(0, &fast).unwrap());
            if version % 5 == 0 {
                for missed in slow.version() + 1..=version - 2 {
                    add(&mut slow, missed, &format!("s{missed}"));
                }

                assert!(!replicas.observe(1, &slow).unwrap());
            }
        }
    }

    #[test]
    fn different_changes_are_found() {
        for (version, name) in [(3, "other"), (4, "three")] {
            let mut replicas = Replicas::default();
            let (mut one, mut two) = (Store::new(), Store::new());
            for store in [&mut one, &mut two] {
                add(store, 1, "one");
                add(store, 2, "two");
            }

            replicas.observe(0, &one).unwrap();
            replicas.observe(1, &two).unwrap();
            add(&mut one, 3, "three");
            add(&mut one, 5, "five");
            replicas.observe(0, &one).unwrap();
            add(&mut two, version, name);
            let found = replicas.observe(1, &two).unwrap_err();
            assert_eq!(found.rule, "managers agree");
        }
    }

    #[test]
    fn a_change_that_only_one_manager_made_is_found() {
        let mut replicas = Replicas::default();
        let (mut one, mut two) = (Store::new(), Store::new());
        add(&mut one, 1, "one");
        add(&mut two, 1, "one");
        replicas.observe(0, &one).unwrap();
        replicas.observe(1, &two).unwrap();
        one.skip_to(7);
        replicas.observe(0, &one).unwrap();
        add(&mut two, 6, "six");
        assert!(replicas.observe(1, &two).is_err());
    }

    #[test]
    fn a_missed_change_is_found() {
        let mut replicas = Replicas::default();
        let (mut one, mut two) = (Store::new(), Store::new());
        add(&mut one, 1, "one");
        add(&mut two, 1, "one");
        replicas.observe(0, &one).unwrap();
        replicas.observe(1, &two).unwrap();
        add(&mut one, 2, "two");
        replicas.observe(0, &one).unwrap();
        two.skip_to(2);
        let found = replicas.observe(1, &two).unwrap_err();
        assert!(found.text.contains("has changed nothing"), "{found}");
    }
}
