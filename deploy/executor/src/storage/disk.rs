//! Watches the disk of a cluster's node. While it is nearly full, the node takes no new tasks, and removes data that
//! it can get again.
//!
//! ## Design notes
//! Images share layers with each other and with the build cache, so their sizes do not tell what a removal frees. The
//! plan therefore only orders the candidates, and the disk is measured again before each removal.
//!
//! Measuring and cleaning run side by side, because a registry may take long to answer.
//!
//! A full or sick disk evicts no task. The node removes only images that their registry confirms, or that the cluster's
//! revisions can spare.

mod cleaner;
mod limit;
mod plan;
mod users;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use shoal_engine::Engine;
use shoal_proto::error::Failure;

use self::cleaner::Cleaner;
pub use self::limit::MinFree;
use self::limit::{Shortage, Space};
use crate::checkup::Findings;
use crate::images::pulls::Pulls;

const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two attempts to free space. Each one measures the whole build cache.
const CLEAN_INTERVAL: Duration = Duration::from_secs(30);
/// Pause between two searches for the largest users. Each one reads the size of every file of the volumes.
const USERS_INTERVAL: Duration = Duration::from_mins(10);

pub(crate) struct DiskWatch {
    engine: Engine,
    pulls: Arc<Pulls>,
    min_free: MinFree,
    findings: Findings,
}

/// The images may be on another file system than the rest of the data root.
struct Shortages {
    of_data_root: Option<Shortage>,
    of_images: Option<Shortage>,
}

impl DiskWatch {
    pub(crate) const fn new(
        engine: Engine,
        pulls: Arc<Pulls>,
        min_free: MinFree,
        findings: Findings,
    ) -> Self {
        Self {
            engine,
            pulls,
            min_free,
            findings,
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        tokio::join!(
            self.measure_regularly(),
            self.clean_under_pressure(),
            self.name_users()
        );
    }

    async fn measure_regularly(&self) {
        let mut has_failed = false;
        loop {
            let measured = self.measure().await;
            if !has_failed && let Err(error) = &measured {
                tracing::warn!(%error, "cannot measure the free space of the data root");
            }
            has_failed = measured.is_err();
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    async fn clean_under_pressure(&self) {
        let mut cleaner = Cleaner::new(self);
        let mut pressure = self.engine.disk_pressure();
        while pressure.wait_for(Option::is_some).await.is_ok() {
            cleaner.clean().await;
            let _ = tokio::time::timeout(CLEAN_INTERVAL, pressure.changed()).await;
        }
    }

    async fn name_users(&self) {
        let mut pressure = self.engine.disk_pressure();
        while pressure.wait_for(Option::is_some).await.is_ok() {
            match users::largest(&self.engine).await {
                Ok(users) => self.findings.change(|own| own.disk_users = users),
                Err(error) => {
                    tracing::warn!("cannot find the largest users of the disk: {error:#}")
                }
            }
            let _ = tokio::time::timeout(USERS_INTERVAL, pressure.changed()).await;
            if pressure.borrow().is_none() {
                self.findings.change(|own| own.disk_users.clear());
            }
        }
    }

    /// Measures the disk, and begins or ends the pressure.
    async fn measure(&self) -> io::Result<Shortages> {
        let engine = self.engine.clone();
        let (data_root, images) = tokio::task::spawn_blocking(move || spaces(&engine)).await??;

        let has_pressure = self.engine.disk_pressure().borrow().is_some();
        let shortages = Shortages {
            of_data_root: self.min_free.shortage(data_root, has_pressure),
            of_images: self.min_free.shortage(images, has_pressure),
        };
        self.report(shortages.of_data_root.or(shortages.of_images));
        Ok(shortages)
    }

    fn report(&self, shortage: Option<Shortage>) {
        let lacks_inodes = matches!(shortage, Some(Shortage::Inodes { .. }));
        self.findings.change(|own| own.lacks_inodes = lacks_inodes);
        let warning = shortage.map(|shortage| {
            format!("the disk is nearly full, so this node takes no new tasks: {shortage}")
        });
        if self.engine.set_disk_pressure(warning.clone()) {
            match warning {
                Some(warning) => tracing::warn!("{warning}"),
                None => tracing::info!("the disk has space again, so this node takes new tasks"),
            }
        }
    }
}

/// A node that has left its cluster has no tasks to refuse.
impl Drop for DiskWatch {
    fn drop(&mut self) {
        self.engine.set_disk_pressure(None);
    }
}

/// Returns whether the disk of the data root is nearly full. Unlike a [`DiskWatch`], this needs no cluster.
pub(crate) async fn is_nearly_full(
    engine: &Engine,
    min_free: Option<MinFree>,
    was_nearly_full: bool,
) -> Result<bool, Failure> {
    let Some(min_free) = min_free else {
        return Ok(false);
    };
    let engine = engine.clone();
    let measured = tokio::task::spawn_blocking(move || spaces(&engine)).await;
    let measured = measured.map_err(|error| Failure::internal(&error))?;
    let (data_root, _) = measured.map_err(|error| Failure::internal(&error))?;
    Ok(min_free.shortage(data_root, was_nearly_full).is_some())
}

/// Measures the file systems of the data root and of the images. Blocks.
fn spaces(engine: &Engine) -> io::Result<(Space, Space)> {
    let data_root = rustix::fs::statvfs(&engine.options().data_root)?;
    let images = rustix::fs::fstatvfs(engine.images().layers().root())?;
    Ok((data_root.into(), images.into()))
}
