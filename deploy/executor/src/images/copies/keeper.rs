//! Loads the copies that this node keeps, one at a time.

use std::collections::HashMap;
use std::time::Duration;

use shoal_engine::image::reference::Reference;
use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_proto::object::image::{CopyState, ImageReport, KeptImage, OwnImage};
use tokio::time::Instant;

use super::{Assignments, Copies, tag_of};

/// Interval at which the node checks that it still has its copies.
const RECHECK: Duration = Duration::from_secs(10);
/// Longest pause after a failed attempt. Each attempt makes the leader ask all nodes.
const RETRY_LIMIT: Duration = Duration::from_secs(300);

pub(super) struct Keeper<'a> {
    copies: &'a Copies,
    /// By the ID of the image: the time of the last failure, and the pause after it.
    failures: HashMap<String, (Instant, Duration)>,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(copies: &'a Copies) -> Self {
        Self {
            copies,
            failures: HashMap::new(),
        }
    }

    pub(super) async fn run(mut self, mut assignments: Assignments) {
        loop {
            let assigned = assignments.borrow_and_update().clone().unwrap_or_default();
            for kept in &assigned.keep {
                // A lost report is repeated, because the assignment then still differs from the facts.
                let report = self.keep(kept, assigned.is_alone).await;
                self.copies.report(report.as_slice()).await;
            }
            self.failures
                .retain(|id, _| assigned.keep.iter().any(|kept| kept.image.id == *id));

            let has_work = !assigned.keep.is_empty();
            tokio::select! {
                changed = assignments.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RECHECK), if has_work => {}
            }
        }
    }

    /// Does the next step for an image. Returns `None` if the managers know its result.
    async fn keep(&mut self, kept: &KeptImage, is_alone: bool) -> Option<ImageReport> {
        let image = &kept.image;
        let failed = self.failures.get(&image.id).copied();
        let is_paused = failed.is_some_and(|(at, pause)| at.elapsed() < pause);
        let state = if is_paused {
            CopyState::Failed
        } else if self.copies.pulls.is_pulling(&image.name) {
            return None;
        } else {
            match self.advance(kept, is_alone).await {
                Ok(Some(report)) => return Some(report),
                Ok(None) => {
                    self.failures.remove(&image.id);
                    CopyState::Present
                }
                Err(failure) => {
                    if failed.is_none() {
                        tracing::warn!(image = image.name, %failure, "cannot keep a copy of an image; trying again");
                    }
                    let pause = failed.map_or(RECHECK / 2, |(_, pause)| RETRY_LIMIT.min(pause * 2));
                    self.failures
                        .insert(image.id.clone(), (Instant::now(), pause));
                    CopyState::Failed
                }
            }
        };
        let is_known = kept.copies.get(&self.copies.node) == Some(&state);
        (!is_known).then(|| ImageReport::Copy(image.clone(), state))
    }

    /// Packs or loads an image. Returns the news of a source about its tag; `None` if the copy is simply present.
    async fn advance(
        &self,
        kept: &KeptImage,
        is_alone: bool,
    ) -> Result<Option<ImageReport>, Failure> {
        let Copies {
            engine,
            pulls,
            node,
            ..
        } = self.copies;
        let image = &kept.image;
        if image.needs_login {
            if kept.digest.is_none()
                && let Some(digest) = self.digest_of_tag(image)
            {
                return Ok(Some(ImageReport::Packed(image.clone(), digest)));
            }
        } else if !image.name.contains('@') {
            let is_source = kept.source == *node;
            let is_given =
                tag_of(&image.name).is_some_and(|tag| engine.images().time_of_tag(&tag).is_some());
            match self.copies.own_image(&image.name) {
                Some(own) if own == *image && (is_alone || kept.digest.is_some()) => {
                    return pulls.check(&image.name).map(|()| None);
                }
                Some(own) if own == *image => {
                    let packed = engine.registry().describe_own(&image.name).await?;
                    return Ok(Some(ImageReport::Packed(
                        own,
                        packed.descriptor.digest.to_string(),
                    )));
                }
                Some(own) if kept.digest.is_none() => return Ok(Some(ImageReport::Own(own))),
                None if is_source && is_given => {
                    return Ok(Some(ImageReport::InRegistry(image.clone())));
                }
                _ => {}
            }
        }

        let exact = kept
            .exact_name()
            .ok_or_else(|| Failure::not_found("the image was removed"))?;
        pulls.copy(&exact).await?;
        self.pin(&exact).await?;
        Ok(None)
    }

    /// Returns the digest with which an image was pulled; `None` if its tag has moved on this node.
    fn digest_of_tag(&self, image: &OwnImage) -> Option<String> {
        let images = self.copies.engine.images();
        let digest = images.digest_of_tag(&tag_of(&image.name)?)?;
        let id = images.id_of(&image.name).ok()?;
        (id.to_string() == image.id).then(|| digest.to_string())
    }

    /// Keeps the digest of an own image valid when a later build takes its tag.
    async fn pin(&self, exact: &str) -> Result<(), Failure> {
        let digest = Reference::parse(exact)
            .ok()
            .and_then(|name| name.digest().copied());
        let (Some(tag), Some(digest), Some(_)) =
            (tag_of(exact), digest, self.copies.own_image(exact))
        else {
            return Ok(());
        };
        let images = self.copies.engine.images().clone();
        blocking::try_run(move || images.pin_digest(&tag, digest)).await
    }
}
