//! Applies the checks to the stores, containers and daemons during the whole run.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::Task;
use tokio::time::{sleep, timeout};

use crate::checks::{
    Checks, Overlaps, Violation, check_daemons, check_mutual_trust, check_open_copies,
    check_revivals,
};
use crate::clock;
use crate::host::Host;
use crate::world::World;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the observers. A violation ends the run.
pub(super) fn start(world: &World) {
    let checks = Arc::new(Mutex::new(Checks::default()));
    for host in world.hosts() {
        spawn(
            world.clone(),
            watch_store(world.clone(), host, Arc::clone(&checks)),
        );
    }
    spawn(world.clone(), watch_hosts(world.clone()));
}

fn spawn(world: World, observer: impl Future<Output = Result<(), Violation>> + Send + 'static) {
    tokio::spawn(async move { observer.await.map_err(|violation| world.fail(violation)) });
}

async fn watch_store(
    world: World,
    host: Host,
    checks: Arc<Mutex<Checks>>,
) -> Result<(), Violation> {
    loop {
        let Some(manager) = host.manager() else {
            sleep(INTERVAL).await;
            continue;
        };
        let store = manager.local();
        host.unlock_keys().note(&store);
        world.outside().messages.note_outboxes(&store);
        world.ledger().data.lock().note_drains(&store);
        check_level(&host, &store)?;
        if manager.has_differences() {
            let text = format!("{} reports a manager with another state", host.name());
            return Err(Violation::new("managers agree", text));
        }
        let mut changes = manager.changes();
        checks.lock().observe(host.number(), &store)?;

        // The handle would keep the files and connections of a stopped manager open.
        drop(manager);
        let _ = timeout(INTERVAL, changes.changed()).await;
    }
}

/// Checks that no manager has applied entries of a newer level than its release.
fn check_level(host: &Host, store: &Store) -> Result<(), Violation> {
    if host.level().is_some_and(|level| level < store.level()) {
        let text = format!("{} is too old for level {}", host.name(), store.level());
        return Err(Violation::new("level", text));
    }
    Ok(())
}

async fn watch_hosts(world: World) -> Result<(), Violation> {
    let mut overlaps = Overlaps::default();
    loop {
        let hosts = world.hosts();
        check_daemons(&hosts)?;
        check_mutual_trust(&hosts)?;
        check_open_copies(&hosts)?;
        hosts.iter().for_each(|host| host.containers().write());
        match world.leader().and_then(|host| host.manager()) {
            Some(leader) => {
                let store = leader.local();
                check_revivals(&hosts, &store)?;
                let running = running(&hosts);
                overlaps.check(clock::elapsed(), &store, &running)?;
                let nodes = connected(&hosts);
                world.ledger().data.lock().check(&store, &nodes, &running)?;
            }
            None => {
                overlaps.excuse();
                world.ledger().data.lock().excuse();
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the nodes whose agents have a session.
fn connected(hosts: &[Host]) -> Vec<NodeId> {
    let connected = hosts.iter().filter(|host| host.is_connected());
    connected.filter_map(|host| host.status().node_id).collect()
}

/// Returns the running containers of all hosts whose agents have a session.
fn running(hosts: &[Host]) -> Vec<(NodeId, Arc<Task>)> {
    let connected = hosts.iter().filter(|host| host.is_connected());
    let tasks = connected.flat_map(|host| host.containers().running());
    tasks
        .filter_map(|task| Some((task.node_id?, task)))
        .collect()
}
