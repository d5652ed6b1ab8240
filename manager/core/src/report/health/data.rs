//! The troubles with volumes that need a person. The health, the diagnosis and the doctor share them.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{MoveCause, Service, Task, Usage, Volume};

use super::{Condition, Health};
use crate::slot::outgoing;
use crate::store::Store;
use crate::volumes::sharers::missed_by;
use crate::volumes::slots::is_surplus;
use crate::volumes::{Reason, explain_left, left_by, wait_of};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFault {
    Left,
    Awaited,
    Unmoved,
}

#[derive(Debug)]
pub struct DataTrouble<'a> {
    pub volume: &'a Volume,
    pub fault: DataFault,
    pub message: String,
    /// All ways out, as a sentence.
    pub advice: String,
    /// The next step, which never gives data up. The user has to replace `NODE`.
    pub command: String,
}

impl<'a> DataTrouble<'a> {
    /// Returns the troubles of the whole cluster, with those of removed services. Tasks may repeat a trouble.
    pub fn all(store: &'a Store) -> Vec<Self> {
        let mut all = Vec::from_iter(store.volumes().filter_map(|one| Self::left(one)));
        all.extend(
            store
                .volumes_moving()
                .filter_map(|one| Self::unmoved(store, one)),
        );
        all.extend(store.services().filter_map(|one| Self::missed(store, one)));
        // A task that waits has an error, so no healthy task has to be read.
        let waiting = store.services().flat_map(|one| store.notable_tasks(one.id));
        all.extend(waiting.filter_map(|task| Self::of_task(store, task)));
        all
    }

    /// Returns the troubles that a service can have while all its tasks run.
    pub(crate) fn of_service(store: &'a Store, service: &'a Service) -> impl Iterator<Item = Self> {
        let left = left_by(store, service)
            .into_iter()
            .filter_map(|one| Self::left(one));
        let volumes = store.volumes_of_service(&service.spec.name);
        left.chain(Self::missed(store, service))
            .chain(volumes.filter_map(|one| Self::unmoved(store, one)))
    }

    /// Returns data on the node that no service shows, because the service that left it was removed or renamed.
    pub(super) fn of_node(store: &'a Store, node: NodeId) -> Option<Self> {
        let is_orphan = |volume: &&Arc<Volume>| {
            let mut users = volume.users.iter();
            users.any(|user| {
                user.usage == Usage::Left && store.service_by_name(&user.service).is_none()
            })
        };
        Self::left(store.volumes_on(node).find(is_orphan)?)
    }

    pub(crate) fn of_task(store: &'a Store, task: &Task) -> Option<Self> {
        let wait = wait_of(store, task)?;
        // The old task serves with its data, so the fault lies in the update's constraints.
        if matches!(wait.reason, Reason::Constraints)
            && task.by_update
            && outgoing(store, task).is_some()
        {
            return None;
        }
        let Volume {
            name, node_name, ..
        } = &**wait.volume;
        let service = &task.service_name;
        let place = match wait.reason {
            Reason::Ambiguous(_) => String::new(),
            _ => format!(" on {node_name}"),
        };
        let command = match &wait.reason {
            Reason::NodeDrained => format!(
                "shoal node update --availability active {}",
                wait.volume.node
            ),
            Reason::Apart(node) => move_command(store, wait.volume, node),
            Reason::Constraints => move_command(store, wait.volume, "NODE"),
            Reason::Ambiguous(_) | Reason::InDoubt => format!("shoal volume use {name} NODE"),
            Reason::Unrestored => "shoal backup restore --all".to_owned(),
            _ => format!("shoal service why {service}"),
        };

        // A move may be about to end the wait.
        wait.volume.moving.is_none().then(|| Self {
            volume: wait.volume,
            fault: DataFault::Awaited,
            message: format!(
                "{service} waits for the volume {name}{place}: {}",
                wait.reason
            ),
            advice: wait.cure(store),
            command,
        })
    }

    fn left(volume: &'a Volume) -> Option<Self> {
        let Volume {
            name, node_name, ..
        } = volume;
        let (message, advice) = explain_left(volume)?;
        Some(Self {
            volume,
            fault: DataFault::Left,
            message,
            advice,
            command: format!("shoal volume use {name} {node_name}"),
        })
    }

    fn missed(store: &'a Store, service: &Service) -> Option<Self> {
        let (volume, writer) = missed_by(store, &service.spec)?;
        let Volume {
            name, node_name, ..
        } = volume;
        let service = &service.spec.name;
        let command = format!("shoal volume use {name} {node_name}");
        Some(Self {
            volume,
            fault: DataFault::Left,
            message: format!(
                "{service} has a volume {name} of its own, and does not see the data of {writer} on {node_name}"
            ),
            advice: format!("share the data with `{command}`, or part them by a constraint"),
            command,
        })
    }

    fn unmoved(store: &Store, volume: &'a Volume) -> Option<Self> {
        let Volume {
            name, node_name, ..
        } = volume;
        let failure = volume
            .move_failure
            .as_ref()
            .filter(|_| volume.moving.is_none())
            .filter(|failure| failure.cause == MoveCause::User || !is_surplus(store, volume))?;
        let target = failure
            .targets
            .last()
            .filter(|id| store.node(**id).is_some());
        let target = target.map_or("NODE".to_owned(), |id| store.node_name(*id));
        let command = move_command(store, volume, &target);
        let other = match failure.cause {
            MoveCause::User => format!(
                "keep it there with `{}`",
                move_command(store, volume, "--cancel")
            ),
            MoveCause::Drain => {
                format!("stop its tasks with `shoal node drain --keep-volumes {node_name}`")
            }
            MoveCause::Constraint => format!("let the constraints allow {node_name}"),
        };
        Some(Self {
            volume,
            fault: DataFault::Unmoved,
            message: format!(
                "the volume {name} could not leave {node_name}: {}",
                failure.reason
            ),
            advice: format!("remove the cause and run `{command}`, or {other}"),
            command,
        })
    }

    pub(super) fn health(self) -> Health {
        let condition = match self.fault {
            DataFault::Left => Condition::DataLeft,
            DataFault::Awaited => Condition::Degraded,
            DataFault::Unmoved => Condition::MoveFailed,
        };
        condition.because(format!("{}; {}", self.message, self.advice))
    }
}

fn move_command(store: &Store, volume: &Volume, last_word: &str) -> String {
    let namesake = store.volumes_named(&volume.name).nth(1);
    let from = namesake.map_or(String::new(), |_| format!("--from {} ", volume.node_name));
    format!("shoal volume move {from}{} {last_word}", volume.name)
}
