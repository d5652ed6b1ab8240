//! Lets the node check the tasks on its networks itself while it has no session with a manager.

use std::sync::Arc;
use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_engine::Engine;
use shoal_proto::error::Failure;
use tokio::time::{Instant, timeout};

use super::routes::Routes;

/// Time without a session before the checks begin. The election of a leader takes less.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Time for which the checks continue in a new session. The managers need it to find the failed nodes.
const HANDOVER: Duration = Duration::from_secs(30);

/// Runs until the agent ends. The caller may drop the future.
pub(crate) async fn run(engine: Engine, agent: AgentHandle, routes: Arc<Routes>) {
    let networks = engine.networks().controller().clone();
    let mut session = agent.session();
    loop {
        // A recovery of the cluster replaces the agent while the checks run.
        if !networks.has_probes() {
            if session.wait_for(|info| !info.connected).await.is_err() {
                return;
            }
            match timeout(GRACE_PERIOD, session.wait_for(|info| info.connected)).await {
                Ok(Ok(_)) => continue,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        }

        let mut end = Instant::now() + HANDOVER;
        while Instant::now() < end {
            report(networks.probe_tasks().await);
            routes.avoid(networks.silent_on_mesh());
            if !session.borrow().connected {
                end = Instant::now() + HANDOVER;
            }
        }

        report(networks.forget_probes().await);
        routes.avoid(networks.silent_on_mesh());
    }
}

/// The engine's periodic comparison with the kernel repeats a change that failed.
fn report(result: Result<(), Failure>) {
    if let Err(failure) = result {
        tracing::warn!(
            error = failure.message,
            "cannot change which tasks get traffic"
        );
    }
}
