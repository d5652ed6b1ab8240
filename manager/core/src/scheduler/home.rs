//! Places a task on the node that has its volumes.
//!
//! ## Design notes
//! On any other node the task would start without its data. Only the affinity `preferred` allows that, and only for a
//! drain, a constraint or the lasting loss of the node. If that node is lost, a standby copy comes first.
//! A lack of room or a series of crashes moves no slot.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Task, TaskState, Usage, Volume, VolumeKind};
use shoal_proto::spec::VolumeAffinity;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Storage;

use super::moving::{self, Verdict};
use super::node::{Cluster, Needs};
use super::{assign, explain, explain_to, node_of_predecessor, wake_for_image};
use crate::store::Store;
use crate::store::change::Change;
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::volumes::{Reason, UNBIND, points, wait_for};

/// Time for which a slot with the affinity `Preferred` waits for a node that is down. A reboot takes less.
const LOST_NODE_WAIT: Duration = Duration::from_secs(120);

/// The node to which a task has to go.
struct Destination {
    node: NodeId,
    /// Names the data in messages.
    data: String,
    affinity: VolumeAffinity,
    /// `None` if only a lack of room can keep the task away.
    obstacle: Option<Reason>,
    cure: String,
}

impl Destination {
    fn of(store: &Store, task: &Task) -> Option<Self> {
        let ties = store.may_be_tied(task).then(|| store.ties(task))?;
        let wait = wait_for(store, task, &ties);
        let volume = wait
            .as_ref()
            .map(|wait| wait.volume)
            .or(ties.volumes.first().copied())?;
        let name = &volume.name;
        Some(Self {
            node: volume.node,
            data: match ties.ambiguous[..] {
                [] => format!("its data on {}", volume.node_name),
                _ => format!("its data in the volume {name}"),
            },
            affinity: match Reason::of_absence(store, volume.node) {
                Some(_) => ties.after_loss,
                None => ties.affinity,
            },
            cure: match &wait {
                Some(wait) => wait.cure(store),
                None if volume.kind == VolumeKind::Bind => format!("mend that, {UNBIND}"),
                None => format!("mend that, or run `shoal volume move {name} NODE`"),
            },
            obstacle: wait.map(|wait| wait.reason),
        })
    }

    /// Returns the time from which the task may start elsewhere without its current data; `None` if it never may.
    fn leaves_at(&self, draft: &Draft<'_>) -> Option<Timestamp> {
        match self
            .obstacle
            .as_ref()
            .filter(|_| self.affinity == VolumeAffinity::Preferred)?
        {
            Reason::NodeRemoved | Reason::NodeDrained | Reason::Constraints => Some(draft.now),
            Reason::NodeDown => {
                let down = draft.now.since(draft.store.node(self.node)?.status.since);
                let waited = down.min(draft.tenure.unwrap_or(Duration::MAX));
                Some(draft.now.after(LOST_NODE_WAIT.saturating_sub(waited)))
            }
            Reason::Missing
            | Reason::InDoubt
            | Reason::Unrestored
            | Reason::Ambiguous(_)
            | Reason::Apart(_) => None,
        }
    }
}

/// Places a task with its volumes, or lets it wait for them. Returns false if the task may run anywhere.
pub(super) fn claims(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    needs: &Needs,
    task: &Arc<Task>,
) -> bool {
    let found = Destination::of(&draft.store, task);
    let Some(mut home) = found.filter(|_| !Flaw::ForgottenVolumes.is_planted()) else {
        return returns(draft, cluster, needs, task);
    };
    let mut unconstrained = None;
    match moving::judge(&draft.store, task, home.obstacle.as_ref(), draft.now) {
        Some(Verdict::Wait(reason)) => {
            explain_to(draft, task, &format!("waiting for {}: {reason}", home.data));
            return true;
        }
        Some(Verdict::Return(obstacle)) => {
            home.obstacle = obstacle;
            unconstrained = Some(Needs {
                constraints: Some(Vec::new()),
                ..Needs::of(task)
            });
        }
        None => {}
    }

    let needs = unconstrained.as_ref().unwrap_or(needs);
    let placed = match (&home.obstacle, cluster.index_of(home.node)) {
        (Some(reason), _) => Err(reason.to_string()),
        (None, None) => Err(Reason::NodeRemoved.to_string()),
        (None, Some(index)) => {
            cluster.returning_to(index, |cluster| place(draft, cluster, index, needs, task))
        }
    };
    let Err(reason) = placed else {
        return true;
    };

    let outlook = match (home.leaves_at(draft), with_standby(&draft.store, task)) {
        (Some(at), standby) if at > draft.now => {
            draft.wake(Due::Placement, at);
            let start = standby.map_or("elsewhere without its data", |_| "from a standby copy");
            format!(
                "after {} s the task starts {start}",
                LOST_NODE_WAIT.as_secs()
            )
        }
        (Some(_), None) => {
            let Some(index) = node_of_sibling(&draft.store, cluster, task, home.node) else {
                return false;
            };
            match cluster.returning_to(index, |cluster| place(draft, cluster, index, needs, task)) {
                Ok(()) => return true,
                Err(why) => format!("it follows the service's other tasks, but {why}"),
            }
        }
        (Some(_), Some(volume)) => match failover(&draft.store, &volume, draft.now) {
            Ok(changes) => {
                changes.into_iter().for_each(|change| draft.push(change));
                return claims(draft, cluster, needs, task);
            }
            Err(reason) => format!("no failover yet, because {reason}; {}", home.cure),
        },
        (None, _) => home.cure,
    };
    explain_to(
        draft,
        task,
        &format!("waiting for {}: {reason}; {outlook}", home.data),
    );
    true
}

/// Places a free task where its slot has had data, if it fits there. A rollback then finds a renewed volume, a bind finds
/// its renamed folder, and a machine that has joined again gets its tasks back.
fn returns(draft: &mut Draft<'_>, cluster: &mut Cluster, needs: &Needs, task: &Arc<Task>) -> bool {
    let store = &draft.store;
    let mut former = store.found_of(task);
    former.retain(|(volume, usage)| {
        *usage != Usage::Left
            && volume.storage != Storage::Shared
            && store.affinity_of_task(task) != VolumeAffinity::None
    });
    former.sort_by_key(|(volume, _)| Reverse(volume.meta.version));
    let nodes = former
        .into_iter()
        .filter_map(|(volume, _)| store.machine_of(volume))
        .filter(|node| Reason::of_node(store, *node, task).is_none());
    let indexes = Vec::from_iter(nodes.filter_map(|node| cluster.index_of(node)));
    indexes.into_iter().any(|index| {
        let placed =
            cluster.returning_to(index, |cluster| place(draft, cluster, index, needs, task));
        placed.is_ok()
    })
}

/// The tasks of a job, and those with `together`, share their volumes. If several leave at once, the first one chooses the node for all.
fn node_of_sibling(store: &Store, cluster: &Cluster, task: &Task, home: NodeId) -> Option<usize> {
    let spec = &store.service(task.service_id)?.spec;
    if !(spec.mode.is_job() || spec.writes_together()) || !spec.is_single() {
        return None;
    }
    store.tasks_of_service(task.service_id).find_map(|other| {
        let node = other.node_id.filter(|node| *node != home)?;
        let is_live =
            other.desired_state <= TaskState::Running && !other.status.state.is_terminal();
        (is_live && other.slot != task.slot && store.takes_tasks(node))
            .then(|| cluster.index_of(node))?
    })
}

/// Returns a volume of the task that is out of reach, and has a standby copy. Such a task never starts empty.
fn with_standby(store: &Store, task: &Task) -> Option<Arc<Volume>> {
    let mut volumes = store.ties(task).volumes.into_iter();
    let found = volumes.find(|volume| {
        let node = store.node(volume.node);
        !node.is_some_and(|node| node.status.is_responsive())
            && (volume.standbys.iter().any(|one| !one.points.is_empty())
                || points::promotion(store, volume, None).is_ok())
    });
    found.cloned()
}

/// A drained node that is merely silent may still send its data.
fn failover(store: &Store, volume: &Arc<Volume>, now: Timestamp) -> Result<Vec<Change>, String> {
    Reason::of_absence(store, volume.node).ok_or("the node is not down")?;
    points::fail_over(store, volume, now)
}

/// Fails with the reason if the node cannot take the task now.
fn place(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    index: usize,
    needs: &Needs,
    task: &Arc<Task>,
) -> Result<(), String> {
    let node = Arc::clone(&cluster.nodes[index].node);
    if !node.status.is_responsive() {
        return Err("the node is silent".to_owned());
    }
    let Some(reason) = explain::explain_node(&cluster.nodes[index], needs) else {
        assign(draft, task, cluster.take(index, needs));
        return Ok(());
    };

    if node_of_predecessor(&draft.store, cluster, needs, task) == Some(index) {
        assign(draft, task, cluster.take(index, needs));
        return Ok(());
    }

    wake_for_image(draft, cluster);
    Err(reason)
}
