//! Waits for the trial that `swarm update --encrypt-networks` begins.

use std::time::Duration;

use anyhow::bail;
use shoal_api_types::{Labels, ListedProblem};
use shoal_cli_client::context::Context;
use shoal_proto::extension::ENCRYPT_NETWORKS;
use shoal_proto::object::problem::Kind;
use shoal_render::output;

const PAUSE: Duration = Duration::from_millis(500);
/// Number of looks at the cluster. Nodes need about 20 seconds to be sure that a path is blocked.
const LOOKS: u32 = 240;

/// Does nothing unless the `given` settings ask for encryption. Fails if the trial finds an obstacle, and then takes a
/// former `false` back.
pub(super) async fn await_switch(
    context: &Context,
    given: &Labels,
    former: &Labels,
) -> anyhow::Result<()> {
    if !says(given, "true") {
        return Ok(());
    }

    for _ in 0..LOOKS {
        if context.encrypts_all_networks().await? {
            return Ok(());
        }
        if let Some(cause) = obstacle(context).await? {
            if says(former, "false") {
                decline(context).await?;
            }
            bail!("{cause}");
        }
        tokio::time::sleep(PAUSE).await;
    }

    output::note(
        "The cluster encrypts all networks as soon as all nodes have probed their tunnels.",
    );
    Ok(())
}

fn says(labels: &Labels, value: &str) -> bool {
    let setting = labels.get(ENCRYPT_NETWORKS);
    setting.is_some_and(|text| text.trim().eq_ignore_ascii_case(value))
}

async fn obstacle(context: &Context) -> anyhow::Result<Option<String>> {
    let problems: Vec<ListedProblem> = context.client.get("/shoal/v1/problems").decode().await?;
    let mut problems = problems.into_iter();
    let found = problems.find(|one| one.kind == Kind::Unencrypted.as_str());
    Ok(found.map(|problem| problem.cause))
}

async fn decline(context: &Context) -> anyhow::Result<()> {
    let swarm = context.swarm().await?;
    let mut spec = swarm.info.spec.clone();
    spec.labels
        .insert(ENCRYPT_NETWORKS.to_owned(), "false".to_owned());
    context.update_swarm(&swarm, spec)?.done().await
}
