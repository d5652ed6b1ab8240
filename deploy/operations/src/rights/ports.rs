//! The ports that a deployer may publish. A published port hides a host's own program with the same number.

use shoal_proto::spec::{PortConfig, PublishMode};

use super::ownership::{Refusal, Scope, Verdict, refuse_any};

const FIRST_UNPRIVILEGED: u16 = 1024;
/// The usual ports of the API without and with TLS, the cluster, a registry and the metrics. The leader
/// refuses the ports that the cluster really uses, to every caller.
const DAEMON_PORTS: [u16; 5] = [2375, 2376, 2377, 5000, 9323];

/// Checks a port of a service. The service keeps its `present` ports, even if only an admin could publish them.
pub(super) fn check(scope: Scope<'_>, port: &PortConfig, present: &[PortConfig]) -> Verdict {
    if present.contains(port) {
        return Ok(());
    }

    let PortConfig {
        published,
        mode,
        name: _,
        protocol: _,
        target: _,
        keeps_client_address: _,
        scopes: _,
    } = port;
    refuse_any(&[("a port in the mode host", *mode == PublishMode::Host)])?;
    let is_of_hosts =
        (1..FIRST_UNPRIVILEGED).contains(published) || DAEMON_PORTS.contains(published);
    if is_of_hosts || is_of_others(scope, port) {
        return Err(Refusal::for_admins(&format!("publishing port {published}")));
    }
    Ok(())
}

/// Returns whether a node has chosen the port for a task outside the stack. The leader refuses the ports of specs.
fn is_of_others(scope: Scope<'_>, port: &PortConfig) -> bool {
    let store = scope.store;
    store
        .services()
        .filter(|service| !scope.owns(&service.spec.labels))
        .flat_map(|service| store.tasks_of_service(service.id))
        .filter(|task| !task.status.state.is_terminal())
        .flat_map(|task| &task.status.ports)
        .any(|taken| taken.published == port.published && taken.protocol == port.protocol)
}
