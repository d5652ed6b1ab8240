//! Carries out the agent's orders about volumes, and connects the worker for backups with the other nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use shoal_agent::volumes::{Pass, VolumeDisk, async_trait};
use shoal_backup::{Membership, Peer};
use shoal_copier::{Control, Summary, Target};
use shoal_engine::volume::{Needs, VolumeStore};
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::dial_node;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::VolumeId;
use shoal_proto::object::host_network::IMAGE_PORT;
use shoal_proto::spec::ContainerSpec;
use shoal_proto::volume::{CopyReport, Mark, NeededImage};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use super::transfer::{Stream, Transfers, blocking, unless_cancelled};
use crate::images::claims::Claim;
use crate::images::pulls::Pulls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct EngineVolumes {
    store: VolumeStore,
    /// Remembers a change that comes between two waits.
    changes: Mutex<watch::Receiver<()>>,
    transfers: Arc<Transfers>,
    identity: Arc<NodeIdentity>,
    pulls: Arc<Pulls>,
}

impl EngineVolumes {
    pub(crate) fn new(
        transfers: Arc<Transfers>,
        identity: Arc<NodeIdentity>,
        pulls: Arc<Pulls>,
    ) -> Self {
        Self {
            store: transfers.store.clone(),
            changes: transfers.store.changes().into(),
            transfers,
            identity,
            pulls,
        }
    }

    async fn change(
        &self,
        copy: &CopyReport,
        change: fn(&VolumeStore, &str, Mark) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let name = copy.name.clone();
        let Some(mark) = copy.mark else {
            return Err(Failure::invalid(format!("volume {name} has no mark")));
        };
        blocking(&self.store, move |store| change(store, &name, mark)).await
    }

    fn claim(&self, image: &NeededImage) -> Claim {
        self.pulls.used.note(&image.name);
        self.pulls.claims.add(&ContainerSpec {
            image: image.name.clone(),
            registry_auth: image.auth.clone(),
            ..ContainerSpec::default()
        })
    }

    async fn connect(&self, peer: Peer) -> Result<impl Stream + use<>, Failure> {
        let Some(ip) = peer.addr else {
            return Err(Failure::unavailable("the source has reported no address"));
        };
        let addr = SocketAddr::new(ip, IMAGE_PORT).to_string();
        let dialled = dial_node(&self.identity, peer.node, &addr, CONNECT_TIMEOUT).await;
        let stream = dialled.map_err(|error| {
            Failure::unavailable(format!(
                "{}: check that the source runs, and that TCP port {IMAGE_PORT} is open between the nodes",
                chain(&error)
            ))
        })?;
        stream.get_ref().0.allow_stalls();
        Ok(stream)
    }
}

#[async_trait]
impl VolumeDisk for EngineVolumes {
    async fn copies(&self) -> Result<Vec<CopyReport>, Failure> {
        blocking(&self.store, |store| Ok(store.copies())).await
    }

    async fn changed(&self) {
        // The sender lives as long as `self.store`.
        let _ = self.changes.lock().await.changed().await;
    }

    async fn open(&self, copy: &CopyReport, mark: Mark) -> Result<(), Failure> {
        let copy = copy.clone();
        blocking(&self.store, move |store| store.open_copy(&copy, mark)).await
    }

    async fn close(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.change(copy, VolumeStore::close_copy).await
    }

    async fn retire(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.change(copy, VolumeStore::retire_copy).await
    }

    async fn set_aside(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.change(copy, VolumeStore::set_aside).await
    }

    async fn drop_tombstone(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.change(copy, VolumeStore::drop_tombstone).await
    }

    async fn set_needed(
        &self,
        names: &BTreeSet<String>,
        ids: &BTreeSet<VolumeId>,
    ) -> Result<(), Failure> {
        let needs = Needs {
            names: names.clone(),
            ids: ids.clone(),
        };
        blocking(&self.store, |store| store.set_needs(needs)).await
    }

    async fn pull(&self, pass: &Pass, cancel: &CancellationToken) -> Result<u64, Failure> {
        let _claims = Vec::from_iter(pass.images.iter().map(|image| self.claim(image)));
        // Stopped tasks must not wait for a registry.
        if !pass.transfer.is_last_pass {
            for image in &pass.images {
                unless_cancelled(cancel, self.pulls.ensure(&image.name, &image.auth)).await?;
            }
        }

        let peer = Peer {
            node: pass.transfer.peer,
            addr: pass.transfer.peer_addr,
        };
        let stream = unless_cancelled(cancel, self.connect(peer)).await?;
        self.transfers.receive(stream, pass, cancel).await
    }
}

impl Membership for EngineVolumes {
    fn obtain<'a>(&'a self, image: &'a NeededImage) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let _claim = self.claim(image);
            self.pulls.ensure(&image.name, &image.auth).await
        })
    }

    fn fetch<'a>(
        &'a self,
        peer: Peer,
        ticket: u64,
        mark: Mark,
        target: Target,
        control: &'a Control,
    ) -> BoxFuture<'a, Result<Summary, Failure>> {
        Box::pin(async move {
            let stream = self.connect(peer).await?;
            self.transfers
                .receive_point(stream, ticket, mark, target, control)
                .await
        })
    }
}

/// Lets containers use all volumes, after the node has left its cluster.
pub(crate) async fn release(store: &VolumeStore) {
    if let Err(failure) = blocking(store, VolumeStore::leave_cluster).await {
        tracing::warn!(%failure, "cannot release the volumes of the cluster");
    }
}
