//! The advisories of a node and of its cluster.
//!
//! Each manager has a whole copy in its [`AdvisoryStore`], outside of raft, and `spread` keeps the copies equal.
//! Workers send their lists of software to a manager.

mod download;
mod recent;
pub(crate) mod routes;
pub(crate) mod spread;
mod store;

use std::sync::Arc;

use shoal_advisory::{Software, without_advisories};
use shoal_api_types::{AdvisorySet, ScanReport};
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::Context;

pub use shoal_advisory::Ecosystem;
pub use store::{AdvisoryOptions, AdvisoryStore};

pub(crate) struct Advisories {
    store: Arc<AdvisoryStore>,
    node: Arc<dyn NodeControl>,
    deliveries: spread::Deliveries,
}

impl Advisories {
    pub(crate) fn new(store: Arc<AdvisoryStore>, node: Arc<dyn NodeControl>) -> Self {
        Self {
            store,
            node,
            deliveries: spread::Deliveries::default(),
        }
    }

    /// Matches a list of software. Missing advisories are a gap in the report.
    ///
    /// A worker uses its own advisories only if its manager has none or does not answer. They may date from its time
    /// as a manager, and nobody updates them.
    pub(crate) async fn report(&self, software: Arc<Software>) -> Result<ScanReport, Failure> {
        let Some(agent) = self.node.agent().filter(|_| self.node.manager().is_none()) else {
            return self.store.report(software).await;
        };

        let question = serde_json::to_vec(&software).map_err(internal)?;
        let answer = agent.match_software(question).await.map_err(no_manager);
        match answer.and_then(|bytes| serde_json::from_slice(&bytes).map_err(internal)) {
            Ok(report) if without_advisories(&software) != report => Ok(report),
            answer if *self.changes().borrow() == 0 => answer,
            _ => self.store.report(software).await,
        }
    }

    pub(crate) async fn sets(&self) -> Result<Vec<AdvisorySet>, Failure> {
        let freshness = self.store.freshness();
        let sets = self
            .store
            .read(move |data| Ok(data.sets(freshness)))
            .await?;
        Ok(sets.unwrap_or_default())
    }

    /// Fails if the advisories lack one of the ids, because a search for it would look clean. Without any advisories,
    /// each report has a gap instead.
    pub(crate) async fn check_ids(&self, ids: Vec<String>) -> Result<(), Failure> {
        let unknown = self.store.read(move |data| data.unknown(ids)).await?;
        match unknown.iter().flatten().next() {
            None => Ok(()),
            Some(id) => Err(Failure::not_found(format!(
                "no advisory has the id {id:?}: check its spelling, or run `shoal advisory update`"
            ))),
        }
    }

    /// Returns a number that changes with this node's advisories. It is 0 while there are none.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.store.changes()
    }
}

/// Downloads advisories on schedule, and passes them to the other managers.
pub(crate) async fn maintain(context: Arc<Context>, shutdown: CancellationToken) {
    let work = async {
        if let Err(failure) = context.advisories.store.read(|_| Ok(())).await {
            tracing::warn!(%failure, "cannot open the advisories");
        }
        tokio::join!(
            download::on_schedule(&context),
            spread::follow(&context.advisories)
        );
    };
    shutdown.run_until_cancelled(work).await;
}

fn no_manager(failure: Failure) -> Failure {
    let reason = match failure.message.as_str() {
        // The answer to a call that the manager's release does not know.
        "" => "the manager needs an upgrade",
        reason => reason,
    };
    Failure::unavailable(format!("cannot ask a manager for advisories: {reason}"))
}

fn internal(error: impl std::error::Error + 'static) -> Failure {
    Failure::internal(&error)
}
