//! Backups of a cluster: the whole store with its CA, encrypted with a passphrase.
//!
//! ## Design notes
//! A backup contains no private key of a node. The manager that restores it gets a new certificate from
//! the CA in the store, so a backup is usable after the certificates of its time have expired, and two
//! machines never share an identity.
//!
//! A store is immutable, so it is written while the cluster goes on. [`sealed`] defines the file format.

mod pipe;
mod sealed;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use prost::bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_manager_core::cluster::images::{self, NeededImage};
use shoal_manager_core::store::{Restore, RestoreError, Store};
use shoal_proto::codec::{self, DecodeError};
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::{ClusterId, NodeId};
use shoal_proto::time::Timestamp;
use zeroize::Zeroizing;

use crate::backup::pipe::{PipeReader, pipe};
use crate::backup::sealed::{Opening, Sealing};
use crate::ca::Signer;
use crate::inner::ManagerHandle;
use crate::seal::autolock;

/// The text that encrypts a backup. It is removed from memory after use.
pub type Passphrase = Zeroizing<String>;

/// The reason why a backup cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("this is not a backup of a cluster")]
    Foreign,
    /// A later release wrote the backup.
    #[error(
        "the backup has format {found}, but this release reads only format {known}: restore it \
             with the release that wrote it, or with a later one"
    )]
    Newer { found: char, known: char },
    #[error("the passphrase is wrong")]
    Passphrase,
    #[error("the backup is damaged or incomplete: use another copy")]
    Damaged,
    #[error("cannot read the backup")]
    Read(#[source] io::Error),
    #[error("the backup contains malformed data")]
    Header(#[source] DecodeError),
    #[error("cannot use the data in the backup")]
    Store(#[source] RestoreError),
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::invalid(chain(&error))
    }
}

/// Describes a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupInfo {
    pub cluster: ClusterId,
    /// Node of the manager that made the backup.
    pub node: NodeId,
    pub created_at: Timestamp,
    /// SHA-256 of the archives that a backup target has beside the state, by the names of their images.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<String, String>,
}

/// The state of a cluster at one moment.
#[derive(Clone)]
pub struct Backup {
    pub info: BackupInfo,
    pub(crate) store: Store,
    /// Whether a restore has to assume that all nodes are lost, or that the cluster still runs elsewhere.
    pub is_for_new_site: bool,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("info", &self.info)
            .field("version", &self.store.version())
            .finish_non_exhaustive()
    }
}

impl ManagerHandle {
    /// Returns the present state of the cluster. Fails if no leader confirms it.
    pub async fn backup(&self) -> Result<Backup, Failure> {
        let store = self.read().await?;
        let cluster = store
            .cluster()
            .ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))?;
        let info = BackupInfo {
            cluster: cluster.id,
            node: self.inner.node_id(),
            created_at: self.inner.now(),
            archives: BTreeMap::new(),
        };
        Ok(Backup {
            info,
            store,
            is_for_new_site: false,
        })
    }
}

impl Backup {
    /// Writes the backup. Blocks while the sink is busy.
    pub fn write(
        &self,
        passphrase: &Passphrase,
        entropy: &Entropy,
        sink: impl Write,
    ) -> io::Result<()> {
        let mut sealing = Sealing::begin(sink, passphrase, entropy)?;
        sealing.record(&codec::encode(&self.info))?;
        for chunk in self.store.snapshot() {
            sealing.record(&chunk)?;
        }

        sealing.finish()
    }

    /// Reads and checks a backup. Blocks while the source is busy.
    pub fn read(passphrase: &Passphrase, source: impl Read) -> Result<Self, BackupError> {
        let mut opening = Opening::begin(source, passphrase)?;
        let info = opening.record()?.ok_or(BackupError::Damaged)?;
        let info = codec::decode(&info).map_err(BackupError::Header)?;
        let mut restoring = Restore::new();
        while let Some(chunk) = opening.record()? {
            restoring.push(&chunk).map_err(BackupError::Store)?;
        }

        let store = restoring.finish().map_err(BackupError::Store)?;
        Ok(Self {
            info,
            store,
            is_for_new_site: false,
        })
    }

    /// Returns the backup as a stream, which is produced while it is read.
    pub fn stream(
        self,
        passphrase: Passphrase,
    ) -> impl Stream<Item = Result<Bytes, Failure>> + Send + 'static {
        let (writer, pieces) = pipe();
        tokio::task::spawn_blocking(move || {
            let entropy = Entropy::from_system();
            if let Err(error) = self.write(&passphrase, &entropy, writer.clone()) {
                writer.fail(error);
            }
        });
        pieces.map(|piece| piece.map_err(|error| Failure::internal(&error)))
    }

    /// Reads and checks a backup that arrives as a stream.
    pub async fn receive(
        passphrase: Passphrase,
        pieces: impl Stream<Item = io::Result<Bytes>> + Send,
    ) -> Result<Self, Failure> {
        let (sender, reader) = PipeReader::new();
        let reading = tokio::task::spawn_blocking(move || Self::read(&passphrase, reader));
        let mut pieces = std::pin::pin!(pieces);
        while let Some(piece) = pieces.next().await {
            // The reader stops early if the backup is unusable.
            if sender.send(piece).await.is_err() {
                break;
            }
        }

        drop(sender);
        let read = reading.await.map_err(|error| Failure::internal(&error))?;
        Ok(read?)
    }

    /// Returns the images that a restore needs, and that are in no registry.
    pub fn needed_images(&self) -> Vec<NeededImage> {
        images::needed(&self.store)
    }

    /// Returns the cluster's unlock key as a passphrase; `None` without autolock.
    pub fn unlock_key(&self) -> Option<Passphrase> {
        autolock::key_of(&self.store).map(|key| Passphrase::new(key.as_str().to_owned()))
    }

    /// Returns the UDP port of the cluster's overlay networks.
    pub fn data_path_port(&self) -> u16 {
        let cluster = self.store.cluster();
        cluster.map_or(0, |cluster| cluster.pools.data_path_port)
    }

    /// Returns the addresses of the managers at the time of the backup.
    pub fn managers(&self) -> Vec<SocketAddr> {
        let nodes = self.store.nodes();
        nodes
            .filter_map(|node| Some(node.manager.as_ref()?.addr))
            .collect()
    }

    /// Creates the identity of a new manager of this cluster and stores it in `directory`.
    pub async fn create_identity(
        &self,
        directory: &Path,
        signer: &Signer,
    ) -> Result<Arc<NodeIdentity>, Failure> {
        let cluster = self
            .store
            .cluster()
            .ok_or_else(|| Failure::invalid("the backup contains no cluster"))?;
        let root = cluster.root_ca.signer();
        let material = signer
            .own_material(&root, cluster.id, None, cluster.spec.node_cert_expiry)
            .await;
        let mut material = material.map_err(|error| Failure::internal(&error))?;
        material.trust_pem = cluster.root_ca.trust_pem();
        NodeIdentity::create(directory, Arc::clone(&signer.clock), material)
            .map(Arc::new)
            .map_err(|error| Failure::internal(&error))
    }
}
