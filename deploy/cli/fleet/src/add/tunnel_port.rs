//! Keeps encrypted networks away from the UDP port that dockerd holds on the machines of a swarm.

use shoal_cli_client::context::Context;
use shoal_proto::extension::{ENCRYPT_NETWORKS, ENCRYPTION_PORT};
use shoal_proto::network::encryption::{DEFAULT_PORT, PORT_BESIDE_DOCKER};
use shoal_render::output;

use super::prepare::Candidate;

/// Returns the port for a new cluster of these machines; `None` if the default one is free.
pub(super) fn choose(machines: &[Candidate<'_>]) -> Option<u16> {
    let is_taken = machines.iter().any(Candidate::lacks_tunnel_port);
    is_taken.then_some(PORT_BESIDE_DOCKER)
}

/// Names the cluster's port if the default one is taken. A running cluster keeps its port, because the firewalls of
/// its nodes may refuse another one.
pub(super) async fn explain(cluster: &Context, machines: &[Candidate<'_>]) -> anyhow::Result<()> {
    let Some(machine) = machines.iter().find(|one| one.lacks_tunnel_port()) else {
        return Ok(());
    };
    let swarm = cluster.swarm().await?;
    let labels = &swarm.info.spec.labels;
    if labels
        .get(ENCRYPT_NETWORKS)
        .is_some_and(|value| value == "false")
    {
        return Ok(());
    }

    let login = machine.shell.login();
    let port = labels.get(ENCRYPTION_PORT);
    output::note(
        match port.filter(|port| port.parse::<u16>() != Ok(DEFAULT_PORT)) {
            Some(port) => format!(
                "Encrypted networks use UDP port {port}, because another program holds {DEFAULT_PORT} on {login}."
            ),
            None => format!(
                "WARNING: another program holds UDP port {DEFAULT_PORT} on {login}, so encrypted networks do not \
             work there: allow UDP port {PORT_BESIDE_DOCKER} between all nodes, and run 'shoal swarm update \
             --encryption-port {PORT_BESIDE_DOCKER}'"
            ),
        },
    );
    Ok(())
}
