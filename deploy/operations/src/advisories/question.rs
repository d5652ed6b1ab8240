//! A worker's question about a list of software, and its manager's answer.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use shoal_advisory::Software;
use shoal_agent::AgentHandle;
use shoal_api_types::ScanReport;
use shoal_manager::MatchSoftware;
use shoal_proto::error::Failure;

use super::{AdvisoryStore, internal};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Answer {
    #[serde(flatten)]
    pub(super) report: ScanReport,
    pub(super) has_advisories: bool,
}

pub(super) async fn ask(agent: &AgentHandle, software: &Software) -> Result<Answer, Failure> {
    let failed = |why| Failure::unavailable(format!("cannot ask a manager for advisories: {why}"));
    let question = serde_json::to_vec(software).map_err(internal)?;
    let answer = agent.match_software(question).await.map_err(failed)?;
    serde_json::from_slice(&answer).map_err(internal)
}

impl AdvisoryStore {
    /// Returns the value with which this node's manager answers workers.
    pub fn matcher(self: &Arc<Self>) -> Arc<dyn MatchSoftware> {
        Arc::new(Matcher(Arc::clone(self)))
    }
}

struct Matcher(Arc<AdvisoryStore>);

impl MatchSoftware for Matcher {
    fn match_software(&self, software: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Failure>> {
        Box::pin(async move {
            let software = serde_json::from_slice(&software).map_err(internal)?;
            let has_records = self.0.read(|data| Ok(!data.is_empty())).await?;
            let answer = Answer {
                report: self.0.report(software).await?,
                has_advisories: has_records.unwrap_or(false),
            };
            serde_json::to_vec(&answer).map_err(internal)
        })
    }
}
