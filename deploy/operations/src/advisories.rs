//! The advisories of a node and of its cluster.
//!
//! Each manager has a whole copy in its [`AdvisoryStore`], outside of raft, and `spread` keeps the copies equal.
//! Workers send their lists of software to a manager.

mod download;
mod question;
mod recent;
mod spread;
mod store;

use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use shoal_advisory::{Digest, Origin, Removal, Snapshot, Software};
use shoal_api_types::{AdvisoryChange, AdvisorySet, ScanReport};
use shoal_engine::Engine;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use tokio::sync::watch;

pub use shoal_advisory::Ecosystem;
pub use store::{AdvisoryOptions, AdvisoryStore};

pub struct Advisories {
    store: Arc<AdvisoryStore>,
    engine: Engine,
    node: Arc<dyn NodeControl>,
    deliveries: spread::Deliveries,
}

impl Advisories {
    pub fn new(store: Arc<AdvisoryStore>, engine: Engine, node: Arc<dyn NodeControl>) -> Self {
        Self {
            store,
            engine,
            node,
            deliveries: spread::Deliveries::default(),
        }
    }

    /// Matches a list of software. Missing advisories are a gap in the report.
    ///
    /// A worker uses its own advisories only if its manager has none or does not answer. They may date from its time
    /// as a manager, and nobody updates them.
    pub async fn report(&self, software: Arc<Software>) -> Result<ScanReport, Failure> {
        let Some(agent) = self.node.agent().filter(|_| self.node.manager().is_none()) else {
            return self.store.report(software).await;
        };

        match question::ask(&agent, &software).await {
            Ok(answer) if answer.has_advisories => Ok(answer.report),
            answer if *self.changes().borrow() == 0 => Ok(answer?.report),
            _ => self.store.report(software).await,
        }
    }

    pub async fn sets(&self) -> Result<Vec<AdvisorySet>, Failure> {
        let freshness = self.store.freshness();
        let sets = self
            .store
            .read(move |data| Ok(data.sets(freshness)))
            .await?;
        Ok(sets.unwrap_or_default())
    }

    /// Fails if the advisories lack one of the ids, because a search for it would look clean. Without any advisories,
    /// each report has a gap instead.
    pub async fn check_ids(&self, ids: Vec<String>) -> Result<(), Failure> {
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

    /// Returns the ecosystems that the daemon is set to download.
    pub fn ecosystems(&self) -> &[Ecosystem] {
        &self.store.options.ecosystems
    }

    /// Imports a zip, tar or JSON file.
    pub async fn import(
        self: &Arc<Self>,
        file: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<AdvisoryChange, Failure> {
        Ok(self
            .pass_on(self.store.import(file, Origin::User).await?)
            .await)
    }

    pub async fn update(self: &Arc<Self>, ecosystem: Ecosystem) -> Result<AdvisoryChange, Failure> {
        Ok(self.pass_on(download::update(self, ecosystem).await?).await)
    }

    pub async fn remove(self: &Arc<Self>, name: String) -> Result<AdvisoryChange, Failure> {
        let missing = format!(
            "no advisories match {name:?}: expected an ecosystem without a release, or an ID"
        );
        let removal = match self.node.manager() {
            Some(_) => Removal::Shared,
            None => Removal::Local,
        };

        let removing = self.store.write(move |data| data.remove(&name, removal));
        let change = removing.await?;
        if change.changed == 0 {
            return Err(Failure::not_found(missing));
        }
        Ok(self.pass_on(change).await)
    }

    async fn pass_on(self: &Arc<Self>, mut change: AdvisoryChange) -> AdvisoryChange {
        let warnings = spread::after_change(Arc::clone(self)).await;
        change.warnings.extend(warnings);
        change
    }

    pub async fn digest(&self) -> Result<Digest, Failure> {
        Ok(self.store.read(Snapshot::digest).await?.unwrap_or_default())
    }

    /// Merges the records that another manager sends.
    pub async fn receive(
        &self,
        records: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<AdvisoryChange, Failure> {
        let file = self.store.spool(records).await?;
        self.store.write(|database| database.merge(file)).await
    }

    /// Downloads advisories on schedule, and passes them to the other managers.
    pub async fn run(self: Arc<Self>) {
        if let Err(failure) = self.store.read(|_| Ok(())).await {
            tracing::warn!(%failure, "cannot open the advisories");
        }
        tokio::join!(download::on_schedule(&self), spread::follow(&self));
    }
}

fn internal(error: impl std::error::Error + 'static) -> Failure {
    Failure::internal(&error)
}
