//! The operations of the clients, in the order in which they began and ended, and the check that one store
//! which answers one request after the other could have given the same answers (linearizability).
//!
//! ## Design notes
//! In general, this check needs exponential time. Here, each answer names the version of the store that it
//! describes, so the order of the operations is known, and it remains to check that
//!
//! - an operation sees every version that earlier operations have seen,
//! - one version of a register has one value, which a client has written,
//! - each write follows the version on which it is based, with nothing in between,
//! - objects exist from the answer to their creation until the request for their removal.

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::ObjectKey;
use shoal_proto::id::ConfigId;
use shoal_proto::object::Config;

use crate::checks::Violation;

/// Label of a config that holds the value of a register.
pub(crate) const VALUE: &str = "value";

/// Position of an event in the run. The simulation does one thing after the other.
pub(crate) type Moment = u64;

/// The highest version that ended operations have seen, by the moment of their end.
#[derive(Debug, Default)]
struct Seen(Vec<(Moment, u64)>);

impl Seen {
    fn add(&mut self, ended: Moment, version: u64) {
        if self.0.last().is_none_or(|(_, highest)| *highest < version) {
            self.0.push((ended, version));
        }
    }

    /// Returns the highest version that an operation saw which ended before this moment.
    fn before(&self, moment: Moment) -> u64 {
        let count = self.0.partition_point(|(ended, _)| *ended < moment);
        self.0[..count].last().map_or(0, |(_, version)| *version)
    }
}

#[derive(Debug, Default)]
struct Register {
    seen: Seen,
    /// Values by version.
    values: BTreeMap<u64, u64>,
    /// Versions that confirmed writes created, each with the version on which the write was based.
    bases: BTreeMap<u64, u64>,
}

/// When an object came into being and disappeared, as far as clients know.
#[derive(Debug, Default)]
struct Lifetime {
    created: Moment,
    removal_began: Option<Moment>,
    removed: Option<Moment>,
}

/// All operations so far.
#[derive(Debug, Default)]
pub(crate) struct History {
    now: Moment,
    /// Versions of the whole store.
    stores: Seen,
    registers: BTreeMap<ConfigId, Register>,
    /// Values that clients have tried to write.
    tried: BTreeSet<u64>,
    /// Values whose writes the cluster has refused.
    refused: BTreeSet<u64>,
    objects: BTreeMap<ObjectKey, Lifetime>,
    reads: u64,
    writes: u64,
}

/// Returns the value of a register.
pub(crate) fn value_of(config: &Config) -> Option<u64> {
    config.spec.labels.get(VALUE)?.parse().ok()
}

fn violation(text: String) -> Violation {
    Violation::new("linearizable", text)
}

impl History {
    /// Records the next event and returns its moment. Every operation starts with this call.
    pub(crate) fn moment(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Returns a new value for a register.
    pub(crate) fn new_value(&mut self) -> u64 {
        let value = self.moment();
        self.tried.insert(value);
        value
    }

    /// Forgets all answers, because the cluster goes back to a backup, or to the state of one manager.
    pub(crate) fn forget_writes(&mut self) {
        self.stores = Seen::default();
        self.registers.clear();
        self.objects.clear();
    }

    /// Number of answered reads and writes.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.reads, self.writes)
    }

    /// Records that the cluster refused to write this value.
    pub(crate) fn refuse(&mut self, value: u64) {
        self.refused.insert(value);
    }

    /// Records a confirmed write of `value` that began at this moment and was based on the version `base`.
    /// The answer of the cluster contains the register as it was at the end, when other clients may have
    /// written it again.
    pub(crate) fn write(
        &mut self,
        began: Moment,
        base: u64,
        value: u64,
        after: &Config,
    ) -> Result<(), Violation> {
        self.writes += 1;
        let version = after.meta.version;
        self.see(began, after)?;
        if version <= base {
            return Err(violation(format!(
                "config {}: a confirmed write on version {base} left version {version}",
                after.id
            )));
        }
        if value_of(after) != Some(value) {
            return Ok(());
        }

        let register = self.registers.entry(after.id).or_default();
        if let Some((between, value)) = register.values.range(base + 1..version).next_back() {
            return Err(violation(format!(
                "config {}: a write of version {version} is based on version {base} and has \
                 overwritten version {between} with value {value}",
                after.id
            )));
        }

        register.bases.insert(version, base);
        self.stores.add(self.now, version);
        Ok(())
    }

    /// Records the answer to a read that began at this moment.
    pub(crate) fn read(&mut self, began: Moment, store: &Store) -> Result<(), Violation> {
        self.reads += 1;
        let ended = self.moment();
        let newest = self.stores.before(began);
        if store.version() < newest {
            return Err(violation(format!(
                "a read got version {} of the store, although version {newest} was known before it \
                 began",
                store.version()
            )));
        }

        self.stores.add(ended, store.version());
        for config in store.configs() {
            if value_of(config).is_some() {
                self.see(began, config)?;
            }
        }

        self.check_objects(began, store)
    }

    /// Records that an operation which began at this moment has seen a register.
    fn see(&mut self, began: Moment, config: &Config) -> Result<(), Violation> {
        let ended = self.moment();
        let version = config.meta.version;
        let value = value_of(config).unwrap_or_default();
        let register = self.registers.entry(config.id).or_default();
        let newest = register.seen.before(began);
        let known = *register.values.entry(version).or_insert(value);
        let overwritten = register.bases.range(version + 1..).next();
        let problem = if version < newest {
            format!("version {version} was read after version {newest}")
        } else if known != value {
            format!("version {version} has the values {known} and {value}")
        } else if !self.tried.contains(&value) {
            format!("version {version} has the value {value}, which nobody wrote")
        } else if self.refused.contains(&value) {
            format!("version {version} has the value {value}, whose write was refused")
        } else if let Some((next, base)) = overwritten.filter(|(_, base)| **base < version) {
            format!("version {version} was overwritten by {next}, which is based on {base}")
        } else {
            register.seen.add(ended, version);
            return Ok(());
        };
        Err(violation(format!("config {}: {problem}", config.id)))
    }

    /// Records that the cluster has confirmed the creation of an object.
    pub(crate) fn created(&mut self, key: ObjectKey, version: u64) {
        let created = self.moment();
        self.writes += 1;
        self.stores.add(created, version);
        let lifetime = self.objects.entry(key).or_default();
        lifetime.created = created;
    }

    /// Records that a client requests the removal of an object.
    pub(crate) fn removing(&mut self, key: ObjectKey) {
        let now = self.moment();

        // The client that created the object may not have got its answer yet.
        let lifetime = self.objects.entry(key).or_default();
        lifetime.removal_began.get_or_insert(now);
    }

    /// Records that the cluster has confirmed the removal of an object.
    pub(crate) fn removed(&mut self, key: ObjectKey) {
        let now = self.moment();
        self.writes += 1;
        let lifetime = self.objects.entry(key).or_default();
        lifetime.removed.get_or_insert(now);
    }

    fn check_objects(&self, began: Moment, store: &Store) -> Result<(), Violation> {
        for (key, lifetime) in &self.objects {
            let is_there = exists(store, *key);
            let must_exist = lifetime.created < began && lifetime.removal_began.is_none();
            let must_be_gone = lifetime.removed.is_some_and(|removed| removed < began);
            if must_exist && !is_there {
                return Err(violation(format!(
                    "{key} is missing in version {} of the store, although its creation was \
                     confirmed",
                    store.version()
                )));
            }
            if must_be_gone && is_there {
                return Err(violation(format!(
                    "{key} is in version {} of the store, although its removal was confirmed",
                    store.version()
                )));
            }
        }

        Ok(())
    }
}

/// Returns whether an object exists for users. A service and its networks stay in the store until the last
/// task has stopped.
fn exists(store: &Store, key: ObjectKey) -> bool {
    match key {
        ObjectKey::Service(id) => store.service(id).is_some_and(|one| !one.pending_delete),
        ObjectKey::Network(id) => store.network(id).is_some_and(|one| !one.pending_delete),
        key => store.get(key).is_some(),
    }
}

#[cfg(test)]
mod tests;
