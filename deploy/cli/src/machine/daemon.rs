//! Asks the daemon of a machine about itself. systemd accepts connections for a daemon that hangs, so every question
//! has a time limit.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;

const ANSWER_LIMIT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);
const LONGEST_POLL: Duration = Duration::from_secs(1);

/// The part of `/info` about the daemon's own place in a cluster.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Membership {
    #[serde(rename = "NodeID")]
    pub(crate) node_id: String,
    /// `inactive`, `pending`, `active`, `error` or `locked`.
    pub(crate) local_node_state: String,
    pub(crate) control_available: bool,
    pub(crate) error: String,
}

impl Membership {
    pub(crate) async fn of(client: &Client) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Info {
            #[serde(default)]
            swarm: Membership,
        }
        let info: Info = promptly(client.get("/info").decode()).await?;
        Ok(info.swarm)
    }

    pub(crate) fn is_inactive(&self) -> bool {
        self.local_node_state == "inactive"
    }
}

/// Returns the daemon's release with its commit, such as `Shoal 0.4.0 (67dc580)`.
pub(crate) async fn release(client: &Client) -> anyhow::Result<String> {
    let version = promptly(client.fetch("/version")).await?;
    let name = version["Platform"]["Name"].as_str().unwrap_or_default();
    let commit = version["GitCommit"].as_str().unwrap_or_default();
    Ok(format!("{name} ({commit})"))
}

pub(crate) async fn promptly<T>(
    answer: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    timeout(ANSWER_LIMIT, answer)
        .await
        .map_err(|_| anyhow!("the daemon does not answer"))?
}

/// Repeats a question until it succeeds. After `limit`, fails with `failure` and the last error.
pub(crate) async fn eventually<T>(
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
