//! Asks the daemon of a machine about itself. systemd accepts connections for a daemon that hangs, so every question
//! has a time limit.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use serde::Deserialize;
use serde_json::json;
use shoal_api_types::ReconnectBody;
use shoal_cli_client::Client;
use tokio::time::{Instant, sleep, timeout};

const ANSWER_LIMIT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);
const LONGEST_POLL: Duration = Duration::from_secs(1);

/// The part of `/info` about the daemon's own place in a cluster.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Membership {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// `inactive`, `pending`, `active`, `error` or `locked`.
    pub local_node_state: String,
    pub control_available: bool,
    pub error: String,
}

impl Membership {
    pub async fn of(client: &Client) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Info {
            #[serde(default)]
            swarm: Membership,
        }
        let info: Info = promptly(client.get("/info").decode()).await?;
        Ok(info.swarm)
    }

    pub fn is_inactive(&self) -> bool {
        self.local_node_state == "inactive"
    }
}

/// Returns the daemon's release with its commit, such as `Shoal 0.4.0 (67dc580)`.
pub async fn release(client: &Client) -> anyhow::Result<String> {
    let version = promptly(client.fetch("/version")).await?;
    let name = version["Platform"]["Name"].as_str().unwrap_or_default();
    let commit = version["GitCommit"].as_str().unwrap_or_default();
    Ok(format!("{name} ({commit})"))
}

pub async fn promptly<T>(answer: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout(ANSWER_LIMIT, answer)
        .await
        .map_err(|_| anyhow!("the daemon does not answer"))?
}

/// Repeats a question until it succeeds. After `limit`, fails with `failure` and the last error.
pub async fn eventually<T>(
    limit: Duration,
    failure: &str,
    ask: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begin = Instant::now();
    loop {
        let answer = promptly(ask()).await;
        if answer.is_ok() || begin.elapsed() >= limit {
            return answer.with_context(|| format!("{failure} after {} s", limit.as_secs()));
        }
        sleep((begin.elapsed() / 5).clamp(POLL, LONGEST_POLL)).await;
    }
}

/// Gives a daemon the addresses of managers, and waits until it has a session.
pub async fn reconnect(client: &Client, remote_addrs: Vec<String>) -> anyhow::Result<()> {
    let body = json!(ReconnectBody { remote_addrs });
    client.post("/shoal/v1/reconnect").body(body).done().await
}
