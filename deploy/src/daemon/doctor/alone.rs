//! Gathers the facts about a node that works without a manager, from its agent and its proxy.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use shoal_agent::alone::{Basis, LoneState, LoneTask};
use shoal_api::ExamineAlone;
use shoal_doctor::Validity;
use shoal_doctor::alone::{Alone, Assignments, Task, TaskState};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_node::Node;
use shoal_node::control::NodeControl;
use shoal_proxy::{Keys, Proxy};

/// A proxy that hangs must not hold up `info`.
const PROXY_TIMEOUT: Duration = Duration::from_millis(500);

pub(in crate::daemon) fn examiner(node: &Node, proxy: &Arc<Proxy>) -> ExamineAlone {
    let node = node.clone();
    let proxy = Arc::clone(proxy);
    Arc::new(move || examine(node.clone(), Arc::clone(&proxy)).boxed())
}

async fn examine(node: Node, proxy: Arc<Proxy>) -> Option<Alone> {
    let report = node.agent()?.alone()?;

    // A proxy that has outlived its daemon has keys, even if the disk has none.
    let keys = match tokio::time::timeout(PROXY_TIMEOUT, proxy.keys()).await {
        Ok(Ok(keys)) => keys,
        Ok(Err(_)) | Err(_) => Keys {
            are_missing: report.basis == Basis::Stored { has_keys: false },
            ..Keys::default()
        },
    };
    let mut certificates = keys.certificates;
    certificates.sort();
    let with_validity = |(host, der): (String, Vec<u8>)| Some((host, Validity::of(&der)?));

    Some(Alone {
        node: shoal_engine::options::host_name(),
        is_manager: node.manager().is_some(),
        now: SystemClock.now(),
        since: report.since,
        assignments: match report.basis {
            Basis::Session => Assignments::Session,
            Basis::Stored { .. } => Assignments::Stored,
            Basis::Nothing(reason) => Assignments::Missing(reason),
        },
        tasks: report.tasks.into_iter().map(task).collect(),
        certificate: super::certificate(&node),
        lacks_keys: keys.are_missing,
        route_certificates: certificates.into_iter().filter_map(with_validity).collect(),
    })
}

fn task(task: LoneTask) -> Task {
    Task {
        name: task.name,
        state: match task.state {
            LoneState::Running => TaskState::Running,
            LoneState::Starting => TaskState::Starting,
            LoneState::Down(reason) => TaskState::Down(reason),
        },
        restarts: task.restarts,
    }
}
