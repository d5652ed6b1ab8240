//! The leader's loop for the certificates of routes, and the state of own certificates.
//!
//! [`shoal_manager_core::network::certificates`] decides what is due, and [`shoal_acme`] knows the steps. A job may be dropped
//! at any point, as when its leader dies: the next one goes on from the store.

mod order;
mod work;

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use shoal_acme::inspect;
use shoal_manager::ManagerHandle;
use shoal_manager_core::network::certificates::{self, Job, Period, Statuses, due};
use shoal_manager_core::network::routes::presented;
use shoal_manager_core::store::Store;
use shoal_node::control::NodeControl;
use shoal_proto::time::Timestamp;
use tokio_util::task::AbortOnDropHandle;

use self::work::Work;

const PERIOD: Duration = Duration::from_secs(1);

struct Running {
    job: Job,
    task: AbortOnDropHandle<()>,
}

/// Runs until the caller drops the future.
pub async fn run(node: Arc<dyn NodeControl>) {
    let mut running = Vec::new();
    loop {
        let Some(manager) = node.manager().filter(ManagerHandle::is_leader) else {
            running.clear();
            tokio::time::sleep(PERIOD).await;
            continue;
        };

        let had_routes = manager.local().has_routes();
        turn(&manager, &mut running).await;
        tokio::select! {
            () = tokio::time::sleep(PERIOD) => {}
            () = finish_one(&mut running) => {}
            () = first_route(&manager), if !had_routes => {}
        }
    }
}

/// Requests between nodes wait for the hop key, so the first route must not wait for the period.
async fn first_route(manager: &ManagerHandle) {
    let mut changes = manager.changes();
    while !manager.local().has_routes() {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn finish_one(running: &mut Vec<Running>) {
    if running.is_empty() {
        return std::future::pending().await;
    }

    let (result, index, _) = select_all(running.iter_mut().map(|one| &mut one.task)).await;
    let Running { job, .. } = running.swap_remove(index);
    if let Err(error) = result {
        tracing::error!(?job, %error, "a job for certificates has crashed");
        tokio::time::sleep(PERIOD).await;
    }
}

async fn turn(manager: &ManagerHandle, running: &mut Vec<Running>) {
    let store = manager.local();
    running.retain(|one| one.job.is_wanted(&store));
    let jobs = Vec::from_iter(running.iter().map(|one| one.job.clone()));
    if due(&store, manager.now(), &jobs).is_empty() {
        return;
    }

    // A deposed leader must begin nothing.
    let Ok(store) = manager.read().await else {
        return;
    };
    if !manager.is_leader() {
        return;
    }
    for job in due(&store, manager.now(), &jobs) {
        let work = Work {
            manager: manager.clone(),
            store: store.clone(),
        };
        let task = AbortOnDropHandle::new(tokio::spawn(work.run(job.clone())));
        running.push(Running { job, task });
    }
}

/// Returns the states of all hosts with HTTPS. Checks the key of each own certificate, which takes some time.
pub fn statuses(store: &Store, now: Timestamp) -> Statuses {
    certificates::statuses(store, now, |host| {
        let facts = inspect(&presented(store, host).unwrap_or_default(), [host]);
        let facts = facts.map_err(|flaw| flaw.to_string())?;
        Ok(Period {
            not_before: facts.not_before,
            not_after: facts.not_after,
        })
    })
}
