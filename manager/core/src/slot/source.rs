//! Selects the spec of a task that no update creates.
//!
//! ## Design notes
//! Only an update brings an unproven spec to a slot. Until it completes, other new tasks get the service's proven
//! spec. Without one, they copy an old task during a pause. The current spec is the last resort.
//!
//! A slot with data on its node keeps the version that it has run, because an older program may damage newer data.

use std::sync::Arc;

use shoal_proto::object::{Service, Task};
use shoal_proto::spec::{PortConfig, TaskSpec};
use shoal_proto::time::Timestamp;

use super::Freshness;
use super::crashes::{has_failed_in_place, is_steady};
use crate::cluster::privileges::check_task;
use crate::network::allocator::uses_ingress;
use crate::slot::direction::{canaries, has_failed, is_paused, withholds_spec};
use crate::store::change::Source;
use crate::store::fate::may_have_run;
use crate::store::{Place, Store};

impl Source {
    /// Returns the source for new slots. [`Source::for_slot`] adapts it to a slot that has had tasks.
    pub(crate) fn of_empty_slots(store: &Store, service: &Arc<Service>, now: Timestamp) -> Self {
        if !withholds_spec(service) || has_failed(service) && has_taken_over(store, service, now) {
            return Self::Current;
        }
        if has_usable_proven_spec(store, service) {
            return Self::Proven;
        }

        let mut freshness = Freshness::new(service);
        let tasks = store.tasks_of_service(service.id);
        let old = Vec::from_iter(tasks.filter(|task| freshness.is_dirty(store, task)));
        let alive = old.iter().filter(|task| task.is_alive());
        // All old tasks may have ended, for example with their nodes.
        let previous = service.previous_spec.as_ref().map(|spec| &spec.task);
        let ended = old.iter().filter(|task| Some(&task.spec) == previous);
        alive
            .min_by_key(|task| task.spec_version)
            .or_else(|| ended.max_by_key(|task| task.spec_version))
            .map_or(Self::Current, |task| {
                Self::like(store, &mut freshness, task)
            })
    }

    /// Returns the source for an empty slot with these former tasks, such as that of a node that returns.
    pub(crate) fn for_slot(
        self,
        store: &Store,
        service: &Arc<Service>,
        slot: &[Arc<Task>],
    ) -> Self {
        let ran = slot.iter().filter(|task| may_have_run(task));
        let goes_on = !is_paused(service) && canaries(service).is_none();
        match ran.max_by_key(|task| task.spec_version) {
            _ if self == Self::Current => self,
            Some(last) if has_own_data(store, last) => {
                Self::like(store, &mut Freshness::new(service), last)
            }
            Some(last) if goes_on && last.spec_version == service.spec_version => Self::Current,
            _ => self,
        }
    }

    /// Returns the source for the restart of an outdated task while the current spec is withheld.
    pub(crate) fn of_restart(store: &Store, service: &Arc<Service>, task: &Task) -> Self {
        if !has_own_data(store, task) && has_usable_proven_spec(store, service) {
            return Self::Proven;
        }
        Self::like(store, &mut Freshness::new(service), task)
    }

    /// Returns the source of the spec that `task` has, if another task could still start with it.
    pub(crate) fn like(store: &Store, freshness: &mut Freshness, task: &Task) -> Self {
        if freshness.is_dirty(store, task) && is_usable(store, &task.spec, &task.ports) {
            return Self::Task(task.id);
        }
        Self::Current
    }
}

/// Returns whether all slots have run the current spec for longer than its monitoring period, and need no promotion.
/// An update that failed only once may have stayed paused for months in this state.
pub(crate) fn has_taken_over(store: &Store, service: &Arc<Service>, now: Timestamp) -> bool {
    let monitor = service.spec.update.clone().unwrap_or_default().monitor;
    let mut freshness = Freshness::new(service);
    let tasks = store.tasks_of_service(service.id);
    let mut runnable = tasks.filter(|task| task.is_runnable()).peekable();
    canaries(service).is_none()
        && runnable.peek().is_some()
        && runnable.all(|task| {
            is_steady(task, now)
                && !has_failed_in_place(task, monitor)
                && now.since(task.running_since) > monitor
                && !freshness.is_dirty(store, task)
        })
}

fn has_own_data(store: &Store, task: &Task) -> bool {
    let mut data = store.data_of_task(task);
    data.any(|data| data.place != Place::Shared)
}

fn has_usable_proven_spec(store: &Store, service: &Service) -> bool {
    let proven = service.proven.as_ref();
    proven.is_some_and(|proven| is_usable(store, &proven.spec.task, &proven.ports))
}

/// Returns whether a task could still start with an older spec. Only the current spec keeps its networks from
/// being removed, and only that and the proven one keep their secrets and configs.
fn is_usable(store: &Store, spec: &TaskSpec, ports: &[PortConfig]) -> bool {
    let mut secrets = spec.container.secrets.iter();
    let mut configs = spec.container.configs.iter();
    let networks = spec.networks.iter().map(|one| store.network(one.target));
    let mut networks = networks.chain(uses_ingress(ports).then(|| store.ingress_network()));
    secrets.all(|one| store.secret(one.id).is_some())
        && configs.all(|one| store.config(one.id).is_some())
        && networks.all(|network| network.is_some_and(|network| !network.pending_delete))
        && check_task(spec, store).is_ok()
}
