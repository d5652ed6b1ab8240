//! The interface between the agent and the volumes of an engine.

use std::collections::BTreeSet;

use shoal_proto::error::Failure;
use shoal_proto::id::VolumeId;
use shoal_proto::volume::{CopyReport, Mark, NeededImage, Transfer};
use tokio_util::sync::CancellationToken;

/// One pass of a move, as the target sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pass {
    pub name: String,
    /// Mark of the source's copy.
    pub mark: Mark,
    pub transfer: Transfer,
    /// Images that the node fetches before the tasks stop.
    pub images: Vec<NeededImage>,
}

/// The named local volumes of a node, and its hidden copies.
///
/// A change is durable when its call returns. A `copy` comes from [`Self::copies`], and a call fails if a user has
/// removed or replaced that copy since. The agent never runs two calls for one volume at a time.
#[tonic::async_trait]
pub trait VolumeDisk: Send + Sync + 'static {
    async fn copies(&self) -> Result<Vec<CopyReport>, Failure>;

    /// Waits until a copy has appeared or gone since this call last returned. The caller may drop the future.
    async fn changed(&self);

    /// Gives a whole copy the mark, and lets containers use it. A hidden copy gets its name, unless that is taken.
    async fn open(&self, copy: &CopyReport, mark: Mark) -> Result<(), Failure>;

    /// Lets no further container start with the copy. Running containers keep it.
    async fn close(&self, copy: &CopyReport) -> Result<(), Failure>;

    /// Hides a closed copy. Fails while a running container uses it.
    async fn retire(&self, copy: &CopyReport) -> Result<(), Failure>;

    /// Turns a closed copy into a volume of another name. Fails while a running container uses it.
    async fn set_aside(&self, copy: &CopyReport) -> Result<(), Failure>;

    /// Forgets that a user has removed the copy.
    async fn drop_tombstone(&self, copy: &CopyReport) -> Result<(), Failure>;

    /// Sets the names that prunes spare, and the volumes whose hidden copies do not expire.
    async fn set_needed(
        &self,
        names: &BTreeSet<String>,
        ids: &BTreeSet<VolumeId>,
    ) -> Result<(), Failure>;

    /// Checks that the volume can move, and loads the differences into a partial copy. The last pass leaves a
    /// verified copy. Returns the number of bytes loaded.
    ///
    /// Returns soon after `cancel`, but only when nothing writes to the copy any more.
    ///
    /// # Errors
    /// The kind is `Unavailable` if another try may help, as with a peer that is silent or not ready.
    async fn pull(&self, pass: &Pass, cancel: &CancellationToken) -> Result<u64, Failure>;
}
