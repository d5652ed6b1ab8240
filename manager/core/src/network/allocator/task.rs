//! Allocates the addresses of tasks. A task with all its addresses moves from `NEW` to `PENDING`.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::{NetworkId, ServiceId, TaskId};
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{NetworkAttachment, Service, Task, TaskState, TaskStatus};
use shoal_proto::time::Timestamp;

use super::{Reclaim, allocate_address, is_managed, service, uses_ingress};
use crate::store::Store;
use crate::store::change::TaskPatch;
use crate::store::draft::Draft;

pub(super) const NO_INGRESS: &str =
    "service needs ingress network, but no ingress network is present";

/// The reason why a task gets no addresses.
#[derive(Debug, Clone)]
pub(super) struct Obstacle {
    pub reason: String,
    /// The network without a free address; `None` if something else is missing.
    pub full: Option<NetworkId>,
}

impl From<String> for Obstacle {
    fn from(reason: String) -> Self {
        Self { reason, full: None }
    }
}

/// A network without a free address. No address becomes free during a pass, so it is searched only once.
struct Full {
    reason: String,
    /// `None` if an address is about to be released.
    cause: Option<Cause>,
}

struct FullNetworks {
    known: BTreeMap<NetworkId, Full>,
    reclaim: Reclaim,
}

/// Allocates addresses for the new tasks of these services, as far as addresses are available.
pub(crate) fn allocate_tasks(draft: &mut Draft<'_>, services: &[ServiceId], reclaim: Reclaim) {
    let mut full = FullNetworks {
        known: BTreeMap::new(),
        reclaim,
    };
    let mut later = Vec::new();
    for service in services {
        let tasks = draft.store.tasks_unallocated_of(*service);
        let (spare, needed): (Vec<_>, Vec<_>) = tasks.partition(|id| is_spare(&draft.store, *id));
        allocate_group(draft, *service, needed, &mut full);
        later.push((*service, spare));
    }

    for (service, spare) in later {
        allocate_group(draft, service, spare, &mut full);
    }
}

/// Returns whether a task replaces one on standby. It comes last, because it may find no node, and would then sit on
/// an address that was taken back for another slot.
fn is_spare(store: &Store, id: TaskId) -> bool {
    let task = store
        .task(id)
        .filter(|task| task.desired_state == TaskState::Ready && task.node_id.is_none());
    task.is_some_and(|task| {
        store
            .tasks_of_slot(task.service_id, task.slot)
            .any(|old| old.is_on_standby)
    })
}

fn allocate_group(
    draft: &mut Draft<'_>,
    id: ServiceId,
    tasks: Vec<TaskId>,
    full: &mut FullNetworks,
) {
    let known = draft.store.service(id).filter(|_| !tasks.is_empty());
    let of_service = known.and_then(|known| service::obstacle(&draft.store, known));
    let mut has_refused = false;
    for task in tasks {
        let Some(task) = draft.store.task(task).cloned() else {
            continue;
        };

        match of_service
            .clone()
            .map_or_else(|| allocate(draft, &task, full), Err)
        {
            Ok(networks) => accept(draft, &task, networks),
            Err(obstacle) => {
                if !std::mem::replace(&mut has_refused, true) {
                    draft.wait(Some(id), Some(task.id), obstacle.reason.clone());
                }
                refuse(draft, &task, obstacle, full);
            }
        }
    }
}

fn accept(draft: &mut Draft<'_>, task: &Task, networks: Vec<NetworkAttachment>) {
    let status = TaskStatus {
        state: TaskState::Pending,
        timestamp: draft.now,
        message: waiting_message(task),
        ..TaskStatus::default()
    };
    let patch = TaskPatch {
        status: Some(status),
        networks: (networks != task.networks).then_some(networks),
        ..TaskPatch::default()
    };
    draft.patch_task(task.id, patch);
}

/// Status message of a task that waits for the scheduler.
const PENDING_MESSAGE: &str = "pending task scheduling";

/// Returns the initial status of a task. A task that needs no addresses starts in `PENDING` and
/// goes to the scheduler directly.
pub(crate) fn first_status(draft: &Draft<'_>, service: &Service) -> TaskStatus {
    let spec = &service.spec;
    let plain =
        spec.task.networks.is_empty() && spec.endpoint.ports.is_empty() && spec.routes.is_empty();
    let (state, message) = if plain {
        (TaskState::Pending, PENDING_MESSAGE.to_owned())
    } else {
        (TaskState::New, String::new())
    };
    TaskStatus {
        state,
        timestamp: draft.now,
        message,
        ..TaskStatus::default()
    }
}

/// Returns the status message of a task that waits for the scheduler. A task in a crash loop keeps
/// the message that explains its delayed restart.
fn waiting_message(task: &Task) -> String {
    if task.status.message.is_empty() || task.restart.crash_streak < 2 {
        PENDING_MESSAGE.to_owned()
    } else {
        task.status.message.clone()
    }
}

fn refuse(draft: &mut Draft<'_>, task: &Task, obstacle: Obstacle, full: &mut FullNetworks) {
    let Obstacle {
        reason,
        full: network,
    } = obstacle;
    let cause = network.and_then(|id| {
        let relieve = || Full {
            reason: reason.clone(),
            cause: relieve(draft, id, full.reclaim),
        };
        full.known.entry(id).or_insert_with(relieve).cause
    });

    let status = TaskStatus {
        timestamp: draft.now,
        error: reason,
        cause,
        cause_since: cause.map_or(Timestamp::ZERO, |_| draft.now),
        ..task.status.clone()
    };
    if task.status.error != status.error || task.status.cause != status.cause {
        draft.set_status(task.id, status);
    }
}

/// Takes addresses of a full network back from lost nodes. Returns the cause for waiting tasks, unless an address is
/// about to be released.
fn relieve(draft: &mut Draft<'_>, id: NetworkId, reclaim: Reclaim) -> Option<Cause> {
    if reclaim(draft, id) {
        return None;
    }

    let store = &draft.store;
    let used = |store: &Store| store.addresses(id).map(|space| space.used());
    let is_stopping = |task: &Arc<Task>| {
        let node = store.node_of(task);
        !task.is_runnable() && node.is_none_or(|node| node.status.is_responsive())
    };
    let has_relief =
        used(store) < used(draft.base()) || store.tasks_on_network(id).any(is_stopping);
    (!has_relief).then_some(Cause::NoAddress)
}

fn allocate(
    draft: &mut Draft<'_>,
    task: &Task,
    full: &FullNetworks,
) -> Result<Vec<NetworkAttachment>, Obstacle> {
    let store = &draft.store;
    let service = store.service(task.service_id);
    let current = service.filter(|service| service.spec_version == task.spec_version);
    // Routes lead to the tasks of all versions.
    let is_on_mesh = uses_ingress(&task.ports)
        || current.is_some_and(|service| uses_ingress(&service.spec.endpoint.ports))
        || service.is_some_and(|service| !service.spec.routes.is_empty());

    let mut attachments = Vec::new();
    if is_on_mesh {
        let ingress = store
            .ingress_network()
            .filter(|network| !network.pending_delete);
        let ingress = ingress.ok_or_else(|| NO_INGRESS.to_owned())?.id;
        attachments.push(attach(draft, ingress, Vec::new(), full)?);
    }
    for wanted in &task.spec.networks {
        attachments.push(attach(draft, wanted.target, wanted.aliases.clone(), full)?);
    }
    Ok(attachments)
}

fn attach(
    draft: &mut Draft<'_>,
    id: NetworkId,
    aliases: Vec<String>,
    full: &FullNetworks,
) -> Result<NetworkAttachment, Obstacle> {
    let network = draft
        .store
        .network(id)
        .ok_or_else(|| format!("network {id} not found"))?;
    let addr = is_managed(network).then(|| match full.known.get(&id) {
        Some(known) => Err(known.reason.clone()),
        None => allocate_address(draft, id),
    });

    let addr = addr.transpose().map_err(|reason| Obstacle {
        reason,
        full: Some(id),
    })?;
    Ok(NetworkAttachment {
        network: id,
        addr,
        aliases,
    })
}
