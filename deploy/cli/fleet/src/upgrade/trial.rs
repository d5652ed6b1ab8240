//! Tries the new release on one node, and takes it back.

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use serde_json::json;
use shoal_api_types::UnlockBody;
use shoal_provision::layout::SOCKET;
use shoal_provision::upgrade::Marker;
use shoal_provision::{is_manager, is_reachable, is_ready};
use tokio::time::timeout;

use super::cluster::Cluster;
use super::containers;
use super::machine::Machine;
use crate::daemon::{Membership, eventually, promptly};
use crate::install::with_log;

/// Starts `true` in a container of an empty image, with the host's system folders. The arguments are the daemon's
/// address and the mounts. Two blocks of zeros are an empty archive.
const START_CONTAINER: &str = r#"export SHOAL_HOST=$1; shift; image=shoal-upgrade-trial; head -c 1024 /dev/zero | shoal import - $image >/dev/null || exit; shoal run --rm --pull never --log-driver none "$@" $image /bin/true; status=$?; shoal rmi $image >/dev/null 2>&1; exit $status"#;

/// Restarts a node with the staged release, and confirms it if it works for the monitoring period.
pub(super) async fn run(cluster: &Cluster<'_>, machine: &Machine<'_>) -> anyhow::Result<()> {
    let verdict = match judge(cluster, machine).await {
        Ok(()) => machine.guard("confirm").await,
        Err(error) => Err(with_log(&machine.shell, error).await),
    };
    machine.row.settle(verdict)?;
    machine.row.say("upgraded");
    Ok(())
}

async fn judge(cluster: &Cluster<'_>, machine: &Machine<'_>) -> anyhow::Result<()> {
    let client = machine.shell.client(None);
    let before = match containers::steady(&client, cluster.times.monitor).await {
        // An interrupted run has left a daemon that does not answer. The trial will tell why.
        Err(_) if machine.facts.marker.is_some_and(Marker::has_replaced) => Vec::new(),
        containers => containers?,
    };

    let pauses_api = is_manager(&machine.node) && cluster.managers().count() < 3;
    machine.row.say(if pauses_api {
        "restarting; the cluster's API pauses"
    } else {
        "restarting"
    });
    machine.activate(cluster.times.patience()).await?;
    await_ready(cluster, machine).await?;

    machine.row.say("watching the new release");
    let client = machine.shell.client(None);
    // systemd would restart a daemon that crashes, and only a connection that stays open shows its end.
    let request = client.get("/events").query("since", 1);
    let answer = promptly(request.query("filters", containers::ENDS).send()).await?;
    start_container(cluster, machine).await?;
    let mut stream = answer.into_body().into_data_stream();
    let mut events = Vec::new();
    let end = async {
        while let Some(Ok(chunk)) = stream.next().await {
            events.extend_from_slice(&chunk);
        }
    };
    ensure!(
        timeout(cluster.times.monitor, end).await.is_err(),
        "the new daemon has exited"
    );

    await_ready(cluster, machine).await?;
    containers::check(cluster, &client, &before, &events).await
}

/// Returns a node to its former program, and waits until it works.
pub(super) async fn take_back(cluster: &Cluster<'_>, machine: &Machine<'_>) -> anyhow::Result<()> {
    machine.row.say("returning to the former release");
    let work = async {
        machine.guard("return").await?;
        await_ready(cluster, machine).await
    };
    machine.row.settle(work.await)?;
    machine.row.say("has the former release");
    Ok(())
}

async fn await_ready(cluster: &Cluster<'_>, machine: &Machine<'_>) -> anyhow::Result<()> {
    let client = machine.shell.client(None);
    let works = async || {
        let membership = Membership::of(&client).await?;
        if membership.local_node_state == "locked" {
            let unlock_key = cluster.unlock_key.clone();
            client
                .post("/swarm/unlock")
                .body(json!(UnlockBody { unlock_key }))
                .done()
                .await?;
        }
        let state = &membership.local_node_state;
        ensure!(
            state == "active",
            "its state is {state}. {}",
            membership.error
        );

        let id = &machine.node.id;
        let node = cluster
            .ask(Some(&machine.node), async |api| api.node(id).await)
            .await?;
        let is_suspect = node
            .problems
            .iter()
            .any(|problem| problem.kind == "suspect");
        ensure!(
            is_ready(&node) && !is_suspect,
            "the managers do not hear it"
        );
        if is_manager(&node) {
            ensure!(is_reachable(&node), "the leader does not reach it");
            // A manager answers only when it has caught up.
            client.get("/swarm").done().await?;
        }
        Ok(())
    };
    eventually(cluster.times.timeout, "the node is not ready", works).await
}

async fn start_container(cluster: &Cluster<'_>, machine: &Machine<'_>) -> anyhow::Result<()> {
    let limit = cluster.times.timeout.as_secs().to_string();
    let host = format!("unix://{SOCKET}");
    let folders = machine.facts.system_folders.iter();
    let mounts = Vec::from_iter(folders.map(|path| format!("--volume={path}:{path}:ro")));

    let mut command = vec!["timeout", &limit, "sh", "-c", START_CONTAINER, "sh", &host];
    command.extend(mounts.iter().map(String::as_str));
    machine
        .shell
        .text(&command)
        .await
        .context("the new daemon cannot start a container")?;
    Ok(())
}
