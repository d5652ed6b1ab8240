//! Tells the engine what prunes leave: the cluster's copies, and on a node without a manager also the images and
//! containers of its stored tasks, which nobody could replace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_engine::Engine;
use shoal_proto::object::Task;
use shoal_proto::object::image::KeptImage;

use super::copies::Assignments;

/// Interval at which the node looks whether its tasks or its session have changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent stops. The names that were stored last count until a manager has answered.
pub(super) async fn protect(engine: &Engine, agent: &AgentHandle, mut assignments: Assignments) {
    let mut stored = None;
    loop {
        let assigned = assignments.borrow_and_update().clone();
        if let Some(tasks) = agent.stored_tasks() {
            let is_connected = agent.session().borrow().connected;
            let lone_tasks: &[Arc<Task>] = if is_connected { &[] } else { &tasks };
            engine.protect_tasks(lone_tasks.iter().map(|task| task.id).collect());

            if let Some(assigned) = assigned {
                engine.images().protect(names(&assigned.keep, lone_tasks));
                let after_start = names(&assigned.keep, &tasks);
                if stored.as_ref() != Some(&after_start) {
                    store(engine, after_start.clone()).await;
                    stored = Some(after_start);
                }
            }
        }

        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
    }
}

/// A node that has left its cluster keeps nothing for it.
pub(crate) async fn release(engine: &Engine) {
    engine.protect_tasks(BTreeSet::new());
    engine.images().protect(Vec::new());
    store(engine, Vec::new()).await;
}

async fn store(engine: &Engine, names: Vec<String>) {
    if let Err(failure) = engine.images().protect_after_start(names).await {
        tracing::warn!(%failure, "a prune after the next start may remove images of services");
    }
}

fn names(copies: &[KeptImage], tasks: &[Arc<Task>]) -> Vec<String> {
    let mut names = BTreeSet::from_iter(copies.iter().filter_map(KeptImage::exact_name));
    names.extend(copies.iter().map(|kept| kept.image.name.clone()));
    names.extend(tasks.iter().map(|task| task.spec.container.image.clone()));
    names.into_iter().collect()
}
