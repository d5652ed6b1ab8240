//! Short gaps and stalls replace no task.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use shoal_manager_core::slot::is_up_to_date;
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::time::Timestamp;

use super::run::Run;
use super::{Fault, Step, millis, pick};

const LONGEST: Duration = Duration::from_secs(8);
/// Time after a gap in which a wrong verdict would show.
const AFTERMATH: Duration = Duration::from_secs(20);

/// The wanted tasks, and since when each node has its state.
pub(super) type Census = (BTreeSet<TaskId>, Vec<(NodeId, Timestamp)>);

/// Returns the tasks that have moved because all replicas shared a node. That may happen up to a minute after healing.
pub(super) fn separated(store: &Store) -> BTreeSet<TaskId> {
    let moves = store.tasks().filter_map(|task| task.by_move.as_ref());
    let separations = moves.filter(|one| one.separates);
    separations.map(|one| one.from).collect()
}

impl Run {
    /// Interrupts one host of a settled cluster, and checks that every task and node stays.
    pub(super) async fn survive_gap(&self) -> Result<(), String> {
        let mut random = self.world.random("gap");
        let faults = [Fault::Isolate, Fault::Mute, Fault::Deaf, Fault::Suspend];
        let any = millis(&mut random, 8_000);
        let step = Step {
            at: millis(&mut random, 12_000),
            lasts: pick(&mut random, &[LONGEST, any]),
            host: Some(random.random_range(0..self.plan.hosts())),
            fault: pick(&mut random, &faults),
        };
        let (tasks, nodes) = self.census()?;
        self.inject(step).await;
        tokio::time::sleep(AFTERMATH).await;
        self.heal("a short gap").await?;
        let (mut tasks_after, nodes_after) = self.census()?;
        tasks_after.extend(separated(&self.store()?));
        if !tasks.is_subset(&tasks_after) || nodes != nodes_after {
            return Err(format!(
                "short gap: {step:?} took a node down or replaced a task"
            ));
        }
        Ok(())
    }

    pub(super) fn census(&self) -> Result<Census, String> {
        let store = self.store()?;
        // The last repair of a service may not have reached its tasks yet.
        let wanted = store.services().flat_map(|service| {
            let tasks = store.tasks_of_service(service.id);
            tasks.filter(|task| task.is_runnable() && is_up_to_date(&store, task, service))
        });
        let nodes = store.nodes().map(|node| (node.id, node.status.since));
        Ok((wanted.map(|task| task.id).collect(), nodes.collect()))
    }
}
