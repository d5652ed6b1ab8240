//! The rules that hold throughout a run, one file for each.
//!
//! [`Checks`] looks at the store of each manager whenever it changes. [`settled`] tells whether a cluster
//! without faults has reached the state that its users want.

mod containers;
mod copies;
mod data;
mod drains;
mod failed_specs;
mod jobs;
mod locks;
mod memory;
mod messages;
mod misfits;
mod promotions;
mod prunes;
mod replicas;
mod restorable;
mod returns;
mod revivals;
mod roots;
mod secrets;
mod settled;
mod slots;
mod stacks;
mod trace;
mod unique;
mod volumes;

use std::collections::BTreeMap;

use shoal_manager_core::store::Store;

pub(crate) use containers::Overlaps;
pub(crate) use copies::check_open_copies;
pub(crate) use data::Data;
pub(crate) use locks::check_lock;
pub(crate) use memory::{check_daemons, check_peak};
pub(crate) use messages::{Messages, check_all_told};
pub(crate) use promotions::check_promotion;
pub(crate) use prunes::{Backup, check_prune};
pub(crate) use restorable::{Stated, check_recovered, check_restorable, vault_troubles};
pub(crate) use revivals::{check_revivals, revived};
pub(crate) use roots::{check_mutual_trust, check_root};
pub(crate) use secrets::{check_stored, may_store_secrets};
pub(crate) use settled::{Expected, settled};

/// A broken rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{rule}: {text}")]
pub(crate) struct Violation {
    /// Name of the rule.
    pub(crate) rule: &'static str,
    pub(crate) text: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { rule, text }
    }
}

/// The checks of the replicated store.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    trace: trace::Trace,
    /// By the version of the last recovery, because each recovery starts a history of its own.
    replicas: BTreeMap<u64, replicas::Replicas>,
    volumes: BTreeMap<u64, volumes::Volumes>,
    failed_specs: BTreeMap<u64, failed_specs::FailedSpecs>,
    returns: BTreeMap<u64, returns::Returns>,
    drains: BTreeMap<u64, drains::Drains>,
    jobs: BTreeMap<u64, jobs::Jobs>,
    misfits: BTreeMap<u64, misfits::Misfits>,
}

impl Checks {
    /// Checks the present store of a manager. `host` is the number of the manager's host.
    pub(crate) fn observe(&mut self, host: usize, store: &Store) -> Result<(), Violation> {
        let Some(cluster) = store.cluster() else {
            return Ok(());
        };
        let recovery = cluster.recovery.as_ref().map_or(0, |one| one.version);
        let is_new = self
            .replicas
            .entry(recovery)
            .or_default()
            .observe(host, store)?;

        // The other managers have the same store later.
        if is_new {
            self.trace.print(store);
            slots::check(store)?;
            stacks::check(store)?;
            unique::check(store)?;
            self.volumes.entry(recovery).or_default().check(store)?;
            self.failed_specs
                .entry(recovery)
                .or_default()
                .check(store)?;
            self.returns.entry(recovery).or_default().check(store)?;
            self.jobs.entry(recovery).or_default().check(store)?;
            self.drains.entry(recovery).or_default().check(store)?;
            self.misfits.entry(recovery).or_default().check(store)?;
            memory::check(store)?;
        }

        Ok(())
    }
}
