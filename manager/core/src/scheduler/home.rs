//! Returns a slot to the node that has its volumes.
//!
//! ## Design notes
//! On any other node the task would start without its data. So only a drain, a constraint or the lasting loss of
//! the node moves a slot. A lack of room or a series of crashes does not.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::extension::VOLUME_AFFINITY;
use shoal_proto::flaw::Flaw;
use shoal_proto::object::{Node, Task};
use shoal_proto::spec::{Availability, VolumeAffinity};
use shoal_proto::time::Timestamp;

use super::node::{Cluster, Needs};
use super::{assign, explain, explain_to, place_beside, wake_for_image};
use crate::constraint::all_match;
use crate::draft::Draft;
use crate::plan::Due;
use crate::restart::is_gone;
use crate::slot::predecessor;

/// Time for which a slot with the affinity `Preferred` waits for a node that is down. A reboot takes less.
const LOST_NODE_WAIT: Duration = Duration::from_secs(120);

/// The reason why a task cannot return to its home.
struct Obstacle {
    reason: String,
    /// Time from which the affinity `Preferred` allows another node; `None` if it never does.
    moves_at: Option<Timestamp>,
}

impl Obstacle {
    fn new(reason: &str, moves_at: Option<Timestamp>) -> Self {
        Self {
            reason: reason.to_owned(),
            moves_at,
        }
    }
}

/// Places a task at its home, or lets it wait for that node. Returns false if the task may run anywhere.
pub(super) fn claims(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    needs: &Needs,
    task: &Arc<Task>,
) -> bool {
    let found = draft.store.home_of(task);
    let Some((home, affinity)) = found.filter(|_| !Flaw::ForgottenVolumes.is_planted()) else {
        return false;
    };
    let name = Arc::clone(&home.node_name);
    let placed = match cluster.index_of(home.node) {
        None => Err(Obstacle::new("the node was removed", Some(draft.now))),
        Some(index) => {
            cluster.returning_to(index, |cluster| place(draft, cluster, index, needs, task))
        }
    };
    let Err(Obstacle { reason, moves_at }) = placed else {
        return true;
    };

    let outlook = match moves_at.filter(|_| affinity == VolumeAffinity::Preferred) {
        Some(at) if at <= draft.now => return false,
        Some(at) => {
            draft.wake(Due::Placement, at);
            format!(
                "after {} s the task starts elsewhere without its data",
                LOST_NODE_WAIT.as_secs()
            )
        }
        None => format!("mend that, or give up the data with {VOLUME_AFFINITY}=none"),
    };
    explain_to(
        draft,
        task,
        &format!("waiting for its data on {name}: {reason}; {outlook}"),
    );
    true
}

fn place(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    index: usize,
    needs: &Needs,
    task: &Arc<Task>,
) -> Result<(), Obstacle> {
    let node = Arc::clone(&cluster.nodes[index].node);
    check_node(draft, &node, task)?;
    let Some(reason) = explain::explain_node(&cluster.nodes[index], needs) else {
        assign(draft, task, cluster.take(index, needs));
        return Ok(());
    };

    let old = predecessor(&draft.store, task);
    if old.is_some_and(|old| old.node_id == Some(node.id))
        && place_beside(draft, cluster, needs, task)
    {
        return Ok(());
    }
    wake_for_image(draft, cluster);
    Err(Obstacle::new(&reason, None))
}

/// Fails if the node cannot take the task, however much room it has.
fn check_node(draft: &Draft<'_>, node: &Node, task: &Task) -> Result<(), Obstacle> {
    let placement = &task.spec.placement;
    let (reason, moves_at) = if node.spec.availability == Availability::Drain {
        ("the node is drained", Some(draft.now))
    } else if !all_match(&placement.constraints, node) {
        ("the node does not match the constraints", Some(draft.now))
    } else if is_gone(Some(node)) {
        let waited = draft
            .now
            .since(node.status.since)
            .min(draft.tenure.unwrap_or(Duration::MAX));
        let rest = LOST_NODE_WAIT.saturating_sub(waited);
        ("the node is down", Some(draft.now.after(rest)))
    } else if !node.status.is_responsive() {
        ("the node is silent", None)
    } else {
        return Ok(());
    };
    Err(Obstacle::new(reason, moves_at))
}
