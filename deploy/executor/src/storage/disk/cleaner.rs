//! Removes images of older revisions, images of past tasks and build cache until the disk has enough space.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine::builder::cache::{Usage, collect};
use shoal_engine::image::reference::Reference;
use shoal_engine::image::{Digest, TaskImage};
use tokio::time::{Instant, timeout};

use super::DiskWatch;
use super::plan::{Removal, plan};
use crate::images::pulls::REGISTRY_TIMEOUT;
use crate::images::sweep::Sweep;

/// Time after which a registry is asked again for an image that it did not confirm. Registries limit their requests.
const ASK_AGAIN: Duration = Duration::from_secs(300);

pub(super) struct Cleaner<'a> {
    disk: &'a DiskWatch,
    /// The unused images that their registries did not confirm, with the time of the last question.
    unconfirmed: HashMap<Digest, Instant>,
    /// Registries that did not answer in this round. They must not delay it once for each image.
    silent: HashSet<String>,
}

impl<'a> Cleaner<'a> {
    pub(super) fn new(disk: &'a DiskWatch) -> Self {
        Self {
            disk,
            unconfirmed: HashMap::new(),
            silent: HashSet::new(),
        }
    }

    pub(super) async fn clean(&mut self) {
        if !self.needs_space().await {
            return;
        }

        self.remove_former_images().await;
        if !self.needs_space().await {
            return;
        }

        self.silent.clear();
        let removals = self.observe().await.unwrap_or_else(|error| {
            tracing::warn!("cannot list unused images and build cache: {error:#}");
            Vec::new()
        });
        for removal in removals {
            let removed = match removal {
                Removal::Image(image) => self.remove_image(image).await,
                Removal::Cache(entry) => self.remove_cache(entry).await,
            };
            if let Err(error) = removed {
                tracing::warn!("{error:#}");
            }
            if !self.needs_space().await {
                return;
            }
        }
    }

    async fn remove_former_images(&self) {
        let sweep = Sweep::new(&self.disk.engine, &self.disk.pulls);
        let former = sweep.sweep().await.unwrap_or_else(|error| {
            tracing::debug!("keeping the images of older revisions: {error:#}");
            Vec::new()
        });
        for image in former {
            if !self.needs_space().await {
                return;
            }
            let reason = "only older revisions need it, and the disk is nearly full";
            sweep.remove(image, reason).await;
        }
    }

    /// Removals only help the file system of the images, which also has the layers of the build cache.
    async fn needs_space(&self) -> bool {
        self.disk
            .measure()
            .await
            .is_ok_and(|shortages| shortages.of_images.is_some())
    }

    async fn observe(&mut self) -> anyhow::Result<Vec<Removal>> {
        let engine = &self.disk.engine;
        let cache = collect::dispensable(engine.builder().services()).await?;
        let store = engine.images().clone();
        let images = tokio::task::spawn_blocking(move || store.unused_task_images()).await?;

        self.unconfirmed
            .retain(|id, _| images.iter().any(|image| image.id == *id));
        Ok(plan(images, cache))
    }

    async fn remove_cache(&self, entry: Usage) -> anyhow::Result<()> {
        let id = entry.id.clone();
        let bytes = entry.bytes;
        let removed = collect::remove(self.disk.engine.builder().services(), entry).await;
        if removed.with_context(|| format!("cannot remove {id} from the build cache"))? {
            tracing::info!(id, bytes, "removed build cache to free disk space");
        }
        Ok(())
    }

    async fn remove_image(&mut self, image: TaskImage) -> anyhow::Result<()> {
        // A task may arrive while the registry answers.
        let pulls = &self.disk.pulls;
        if pulls.is_claimed(&image.id)
            || !self.is_in_registry(&image).await
            || pulls.is_claimed(&image.id)
        {
            return Ok(());
        }

        let name = Vec::from_iter(image.sources.iter().map(Reference::familiar)).join(", ");
        let removed = self.disk.engine.images().remove_task_image(image).await;
        if let Some(bytes) = removed.with_context(|| format!("cannot remove the image {name}"))? {
            tracing::info!(image = name, bytes, "removed an image to free disk space");
        }
        Ok(())
    }

    /// A service may use any name of the image, so each name has to be confirmed.
    async fn is_in_registry(&mut self, image: &TaskImage) -> bool {
        let asked = self.unconfirmed.get(&image.id);
        if asked.is_some_and(|at| at.elapsed() < ASK_AGAIN) {
            return false;
        }

        for source in &image.sources {
            if let Err(reason) = self.ask_registry(source).await {
                if self.unconfirmed.insert(image.id, Instant::now()).is_none() {
                    let image = source.familiar();
                    tracing::info!(image, %reason, "keeping an image that no registry confirms");
                }
                return false;
            }
        }
        true
    }

    async fn ask_registry(&mut self, source: &Reference) -> anyhow::Result<()> {
        const SILENT: &str = "the registry does not answer";
        ensure!(!self.silent.contains(source.domain()), SILENT);

        let answer = timeout(REGISTRY_TIMEOUT, self.disk.pulls.find_in_registry(source)).await;
        if answer.is_err() {
            self.silent.insert(source.domain().to_owned());
        }
        Ok(answer.context(SILENT)??)
    }
}
