//! Removes the built and sent images that the cluster's services have had, once no kept revision names them.
//!
//! ## Design notes
//! - The node asks a manager about its own images, and removes nothing without an answer. A list of all needed images
//!   would have to reach each node after each deployment, and would tell workers the names of all images.
//! - An image belongs to the cluster only after a revision has named it. So an image that waits for its deployment is
//!   safe, and so are the images of a cluster that the node has left.

mod plan;

use std::time::Duration;

use anyhow::Context;
use shoal_engine::Engine;
use shoal_engine::builder::cache::collect;
use shoal_engine::image::ClusterImage;
use shoal_proto::object::image::ImageNames;
use tokio::time::Instant;

pub(super) use self::plan::Deadlines;
use self::plan::{Plan, plan};
use super::copies::Assignments;
use super::pulls::Pulls;

/// Interval at which the node looks whether its tasks, images or copies have changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time between two sweeps. A revision can end without any change on this node.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// Pause after a failed sweep. The managers may be overloaded.
const AFTER_FAILURE: Duration = Duration::from_secs(30);

pub(crate) struct Sweep<'a> {
    engine: &'a Engine,
    pulls: &'a Pulls,
}

impl<'a> Sweep<'a> {
    pub(crate) const fn new(engine: &'a Engine, pulls: &'a Pulls) -> Self {
        Self { engine, pulls }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self, mut assignments: Assignments) {
        let mut swept = None;
        let mut due = Instant::now();
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            let assigned = assignments.borrow_and_update().clone();
            let images = self.engine.images().count();
            let state = Some((assigned, self.pulls.claims.names(), images));
            if state == swept && Instant::now() < due {
                continue;
            }

            match self.sweep().await {
                Ok(_) => {
                    swept = state;
                    due = Instant::now() + SWEEP_INTERVAL;
                }
                Err(error) => {
                    tracing::debug!("cannot look for unneeded images: {error:#}");
                    tokio::time::sleep(AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Removes the unneeded images. Returns those that only older revisions need, the oldest first.
    pub(crate) async fn sweep(&self) -> anyhow::Result<Vec<ClusterImage>> {
        let store = self.engine.images();
        let plan = self.observe().await?;
        if !plan.adopt.is_empty() {
            let noted = store.note_deployed(plan.adopt, self.pulls.cluster());
            noted.await.context("cannot note the images of services")?;
        }

        for image in plan.unneeded {
            self.remove(image, "no revision needs it").await;
        }

        let mut needed = self.pulls.claims.names();
        needed.extend(plan.needed.iter().map(ToString::to_string));
        match store.remove_expired(needed).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => tracing::info!(?names, "removed unused images of stacks"),
            Err(failure) => tracing::warn!(%failure, "cannot remove unused images of stacks"),
        }
        Ok(plan.former)
    }

    async fn observe(&self) -> anyhow::Result<Plan> {
        let store = self.engine.images().clone();
        let images = tokio::task::spawn_blocking(move || store.cluster_images()).await?;
        if images.is_empty() {
            return Ok(Plan::default());
        }

        let names = Vec::from_iter(images.iter().map(|image| ImageNames {
            id: image.id.to_string(),
            names: image.names.clone(),
        }));
        let agent = self.pulls.agent().context("the agent has not started")?;
        let needs = agent.image_needs(&names).await?;
        let deadlines = &mut self.pulls.deadlines.lock();
        let images = images.into_iter().zip(needs);
        Ok(plan(
            images,
            self.pulls.cluster(),
            deadlines,
            Instant::now(),
        ))
    }

    /// Removes an image and its build cache, unless a task of this node names the image.
    pub(crate) async fn remove(&self, image: ClusterImage, reason: &str) {
        if self.pulls.is_claimed(&image.id) {
            return;
        }

        let store = self.engine.images();
        let id = image.id.short();
        let names = store.names_of(&image.id);
        let removing = async {
            if let Some(layers) = store.remove_cluster_image(image).await? {
                tracing::info!(id, ?names, "removed an image, because {reason}");
                collect::release(self.engine.builder().services(), layers).await?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = removing.await {
            tracing::warn!(id, ?names, "cannot remove an image: {error:#}");
        }
    }
}
