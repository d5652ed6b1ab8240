//! Operations on volumes that publish events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure};

use super::Inner;
use crate::container::RemoveOptions;
use crate::container::instance::Container;
use crate::container::operations;
use crate::volume::{CopyUsage, VolumeStore};
use shoal_model::{Filters, Volume, VolumeCreate, VolumeList, VolumesPruneReport};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// Handle for operations on volumes.
#[derive(Debug, Clone)]
pub struct Volumes {
    inner: Arc<Inner>,
}

impl Volumes {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let inner = Arc::clone(&self.inner);
        blocking::try_run(move || work(&inner)).await
    }

    /// Returns the names of all drivers: `local` and the installed plugins.
    pub async fn drivers(&self) -> Result<Vec<String>, Failure> {
        self.blocking(|inner| Ok(inner.volumes.drivers())).await
    }

    /// Creates a volume. If a volume of this name exists, returns the existing volume unchanged.
    ///
    /// # Errors
    /// The name, the driver or an option is invalid, or writing to the disk failed.
    pub async fn create(&self, request: VolumeCreate) -> Result<Volume, Failure> {
        self.blocking(move |inner| create(inner, request)).await
    }

    /// Returns a volume. Fails with `get x: no such volume` if it does not exist.
    pub async fn inspect(&self, name: &str) -> Result<Volume, Failure> {
        let name = name.to_owned();
        self.blocking(move |inner| inner.volumes.inspect(&name))
            .await
    }

    /// Lists volumes, sorted by name. Supports the filters `name`, `label`, `dangling` and
    /// `driver`.
    pub async fn list(&self, filters: &Filters) -> Result<VolumeList, Failure> {
        let filters = filters.clone();
        self.blocking(move |inner| inner.volumes.list(&filters))
            .await
    }

    /// Returns the local volumes with their disk usage and the number of containers that refer to them.
    /// Slow, because the size of every file is read.
    pub async fn usage(&self) -> Result<Vec<Volume>, Failure> {
        self.blocking(|inner| Ok(inner.volumes.usage())).await
    }

    /// Returns the named local volumes and the hidden copies, with cached sizes.
    pub async fn copy_usage(&self) -> Result<Vec<CopyUsage>, Failure> {
        self.blocking(|inner| Ok(inner.volumes.copy_usage())).await
    }

    pub async fn copies_in_work(&self) -> Result<Vec<CopyUsage>, Failure> {
        self.blocking(|inner| Ok(inner.volumes.copies_in_work()))
            .await
    }

    /// Returns the store, for the operations of a cluster. They block, and publish no events.
    pub fn store(&self) -> VolumeStore {
        self.inner.volumes.clone()
    }

    /// Deletes hidden copies when their time is over. Runs until it is dropped.
    pub(super) async fn keep_expiring(self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let store = self.store();
            drop(tokio::task::spawn_blocking(move || store.expire_copies()).await);
        }
    }

    /// Removes a volume with its data, and the containers of ended tasks that refer to it. With `force`, a missing
    /// volume is not an error.
    ///
    /// # Errors
    /// Another container refers to the volume.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), Failure> {
        self.remove_ended_users(name).await?;
        let name = name.to_owned();
        self.blocking(move |inner| remove(inner, &name, force))
            .await
    }

    /// Removes the containers of ended tasks that refer to a volume, unless the volume has to stay anyway. Their other
    /// volumes stay.
    async fn remove_ended_users(&self, name: &str) -> Result<(), Failure> {
        let mut ended = self.inner.containers.all();
        ended.retain(|container| is_ended_user(container, name));
        if ended.is_empty() {
            return Ok(());
        }

        let ids = Vec::from_iter(ended.iter().map(|container| container.id.clone()));
        let name = name.to_owned();
        self.blocking(move |inner| inner.volumes.check_removal(&name, &ids))
            .await?;

        for container in ended {
            let removal =
                operations::remove::remove(&self.inner, &container, RemoveOptions::default());
            match removal.await {
                // The cluster may have deleted the task meanwhile.
                Err(failure) if failure.kind != ErrorKind::NotFound => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes volumes that no container refers to. Only anonymous volumes are removed, unless the
    /// filter `all=true` is given. With `copies=true`, only hidden copies are removed.
    pub async fn prune(&self, filters: &Filters) -> Result<VolumesPruneReport, Failure> {
        let filters = filters.clone();
        self.blocking(move |inner| {
            if filters.boolean("copies")? == Some(true) {
                return inner.volumes.prune_copies(&filters);
            }
            let report = inner.volumes.prune(&filters)?;
            for name in report.volumes_deleted.iter().flatten() {
                tell(inner, "destroy", name, "local");
            }
            let reclaimed =
                BTreeMap::from([("reclaimed".to_owned(), report.space_reclaimed.to_string())]);
            inner.events.publish("volume", "prune", "", reclaimed);
            Ok(report)
        })
        .await
    }
}

fn is_ended_user(container: &Container, volume: &str) -> bool {
    let record = container.record();
    container.has_task_ended.load(Ordering::Relaxed)
        && !record.state.phase.is_running()
        && record.mounts.iter().any(|mount| mount.volume == volume)
}

fn tell(inner: &Inner, action: &str, name: &str, driver: &str) {
    inner.events.publish(
        "volume",
        action,
        name,
        BTreeMap::from([("driver".to_owned(), driver.to_owned())]),
    );
}

/// Creates a volume. Publishes an event if the volume is new. Blocks.
pub(crate) fn create(inner: &Inner, request: VolumeCreate) -> Result<Volume, Failure> {
    let existed = inner.volumes.driver_of(&request.name).is_some();
    let volume = inner.volumes.create(request)?;
    if !existed {
        tell(inner, "create", &volume.name, &volume.driver);
    }
    Ok(volume)
}

/// Removes a volume and publishes an event. Blocks.
pub(crate) fn remove(inner: &Inner, name: &str, force: bool) -> Result<(), Failure> {
    let driver = inner.volumes.locate(name)?;
    inner.volumes.remove(name, force)?;
    if let Some(driver) = driver {
        tell(inner, "destroy", name, &driver);
    }
    Ok(())
}
