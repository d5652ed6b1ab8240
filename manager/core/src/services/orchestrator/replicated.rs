//! Replicated services: a fixed number of slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Service, Slot, Task, TaskState};

use crate::scheduler::spread_value;
use crate::services::update;
use crate::slot::direction::{canaries, has_failed, is_paused, withholds_spec};
use crate::slot::restart::should_restart;
use crate::slot::{Freshness, Origin, Slots, Source, fill, is_filled, newest};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::fate::has_ended_by_itself;
use crate::store::plan::{Due, SlotKey};
use crate::volumes::slots::{eldest_slot, slots_with_data};

/// Number of changes in a plan from which large services get their tasks in the next pass. A plan holds a copy of each
/// new task, and no other work is planned until all of them are stored.
const FULL_PLAN: u64 = 10_000;
/// Number of missing tasks that a service gets even in a full plan.
const FEW: u64 = 100;

/// Adds or removes slots until the service has `replicas` of them.
pub(crate) fn scale(draft: &mut Draft<'_>, service: &Arc<Service>, slots: &Slots, replicas: u64) {
    let now = draft.now;
    let source = Source::of_empty_slots(&draft.store, service, now);
    let fill_slot = |draft: &mut Draft<'_>, key: SlotKey, slot: &[Arc<Task>]| {
        let origin = Origin::EmptySlot(source.for_slot(&draft.store, service, slot));
        fill(draft, service, key, slot, TaskState::Running, origin);
    };
    let count = slots
        .iter()
        .filter(|(_, slot)| is_filled(slot, now))
        .count() as u64;
    let mut missing = replicas.saturating_sub(count);
    if missing > FEW && draft.revision() >= FULL_PLAN {
        return draft.wake(Due::Service(service.id), now);
    }

    draft.expect_tasks(missing);
    let mut empty: BTreeMap<u64, &[Arc<Task>]> = BTreeMap::new();
    for (key, slot) in slots.iter().filter(|(_, slot)| !is_filled(slot, now)) {
        // A task that had to leave its node keeps its number, which may be in the names of its volumes.
        let was_sent_away = newest(slot).is_some_and(|task| {
            task.desired_state == TaskState::Shutdown && !has_ended_by_itself(task)
        });
        if missing > 0 && was_sent_away {
            fill_slot(draft, key, slot);
            missing -= 1;
        } else {
            empty.insert(key.slot.number(), slot);
        }
    }

    if missing > 0 {
        let known = slots.iter().map(|(key, _)| key.slot.number());
        let mut taken: BTreeSet<u64> = known.filter(|number| !empty.contains_key(number)).collect();
        let numbers = slots_with_data(&draft.store, service)
            .into_iter()
            .chain(1..);
        let free = numbers.filter(|number| taken.insert(*number));
        for (_, number) in (0..missing).zip(free) {
            let key = SlotKey {
                service: service.id,
                slot: Slot::Numbered(number),
            };
            let slot = empty.remove(&number).unwrap_or_default();
            fill_slot(draft, key, slot);
        }
    }

    // The service has enough filled slots. The other slots are not needed any more, so their old
    // tasks are deleted.
    for slot in empty.into_values() {
        remove(draft, slot, replicas);
    }

    if count > replicas {
        update::keep_delay(draft, service, slots);
        let filled = slots.iter().filter(|(_, slot)| is_filled(slot, now));
        for slot in surplus(&draft.store, service, filled, replicas) {
            remove(draft, slot, replicas);
        }
    }
}

/// Removes the tasks of a slot. People scale a service to 0 to stop its crashes, and then look for the cause. So
/// tasks that crashed stay while there are no replicas, unless they would make the slot count as finished.
fn remove(draft: &mut Draft<'_>, slot: &[Arc<Task>], replicas: u64) {
    for task in slot {
        let has_crashed =
            !task.is_runnable() && has_ended_by_itself(task) && should_restart(task, draft.now);
        if replicas > 0 || !has_crashed {
            draft.set_desired(task, TaskState::Remove);
        }
    }
}

/// A filled slot of a service that is scaled down.
struct Filled<'a> {
    key: SlotKey,
    tasks: &'a [Arc<Task>],
    node: Option<NodeId>,
    is_running: bool,
    /// Number of slots in the same group that are rather kept.
    rank: u64,
}

impl<'a> Filled<'a> {
    fn new(store: &Store, (key, tasks): (SlotKey, &'a [Arc<Task>])) -> Self {
        let runnable = tasks.iter().filter(|task| task.is_runnable());
        let best = runnable.max_by_key(|task| task.status.state.min(TaskState::Running));
        // A task on a suspect node may be dead, and one on a drained node has to go, so others are rather kept. A short
        // gap must not decide which data stays in use, though.
        let is_running = best.is_some_and(|task| {
            let is_doubtful = store.node_of(task).is_some_and(|node| {
                node.drain.is_some() || node.status.is_suspect() && store.tie_of(task).is_none()
            });
            task.status.state == TaskState::Running && !is_doubtful
        });
        Self {
            key,
            tasks,
            node: best.and_then(|task| task.node_id),
            is_running,
            rank: 0,
        }
    }
}

/// Returns the slots to remove when a service is scaled down. Slots without a running task go first. The others
/// remain spread as the scheduler spreads them: over the values of each preference in order, then over the nodes.
fn surplus<'a>(
    store: &Store,
    service: &Arc<Service>,
    filled: impl Iterator<Item = (SlotKey, &'a [Arc<Task>])>,
    replicas: u64,
) -> Vec<&'a [Arc<Task>]> {
    let mut order: Vec<Filled<'_>> = filled.map(|slot| Filled::new(store, slot)).collect();
    order.sort_by_key(|slot| !slot.is_running);
    interleave(&mut order, |node| node);

    let spread = &service.spec.task.placement.spread;
    for depth in (1..=spread.len()).rev() {
        interleave(&mut order, |node| branch(store, node?, &spread[..depth]));
    }

    let kept = usize::try_from(replicas).unwrap_or(usize::MAX);
    if withholds_spec(service) && (is_paused(service) || canaries(service).is_some()) {
        prefer_old(store, service, &mut order);
    }
    if let Some(eldest) = eldest_slot(
        store,
        service,
        order.iter().map(|slot| slot.key.slot.number()),
    ) {
        order.sort_by_key(|slot| slot.key.slot.number() != eldest);
    }
    order
        .into_iter()
        .skip(kept)
        .map(|slot| slot.tasks)
        .collect()
}

/// Moves a slot with an old task to the front, so that a version on trial never gets all requests. After a failure,
/// all slots with a running old task follow, because a crashing task counts as running now and then.
fn prefer_old(store: &Store, service: &Arc<Service>, order: &mut [Filled<'_>]) {
    let mut freshness = Freshness::new(service);
    let mut is_old = |slot: &Filled<'_>| {
        let mut runnable = slot.tasks.iter().filter(|task| task.is_runnable());
        runnable.any(|task| freshness.is_dirty(store, task))
    };
    if has_failed(service) {
        order.sort_by_cached_key(|slot| !(slot.is_running && is_old(slot)));
    }
    if let Some(first) = order.iter().position(is_old) {
        order[..=first].rotate_right(1);
    }
}

/// Returns the values of a node for these preferences.
fn branch<'a>(store: &'a Store, node: NodeId, spread: &[String]) -> Option<Vec<&'a str>> {
    let node = store.node(node)?;
    Some(
        spread
            .iter()
            .map(|descriptor| spread_value(descriptor, node))
            .collect(),
    )
}

/// Puts the first slot of each group of nodes before the second slot of any group. Running slots stay in front.
fn interleave<G: Ord>(order: &mut [Filled<'_>], group_of: impl Fn(Option<NodeId>) -> G) {
    let mut counts: BTreeMap<G, u64> = BTreeMap::new();
    for slot in &mut *order {
        let count = counts.entry(group_of(slot.node)).or_default();
        slot.rank = *count;
        *count += 1;
    }
    order.sort_unstable_by_key(|slot| (!slot.is_running, slot.rank, slot.key));
}
