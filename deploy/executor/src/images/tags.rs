//! Tells the manager on this node which images the node has.

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_manager::LocalTags;
use shoal_proto::error::Failure;
use shoal_proto::wire::{TagOrigin, TaggedImage};

pub struct EngineTags(pub Engine);

impl LocalTags for EngineTags {
    fn origin(&self, tag: &str) -> Option<TagOrigin> {
        let reference = Reference::parse(tag).ok()?.for_lookup();
        let images = self.0.images();
        let image = images.resolve(&reference.to_string()).ok()?;
        let age = images.age_of_tag(&reference);
        Some(TagOrigin {
            age_millis: age.map(|age| age.as_millis().try_into().unwrap_or(u64::MAX)),
            is_own: images.is_own(&reference) || images.is_pinned(&reference),
            created: image.created.0,
            stamp: images.time_of_tag(&reference).map_or(0, |time| time.0),
        })
    }

    fn describe<'a>(&'a self, tag: &'a str) -> BoxFuture<'a, Result<TaggedImage, Failure>> {
        async move {
            let found = self.0.registry().describe_own(tag).await?;
            let mut platforms = found.platforms.into_iter();
            let platform = platforms.next().unwrap_or_default();
            Ok(TaggedImage {
                digest: found.descriptor.digest.to_string(),
                media_type: found.descriptor.media_type,
                size: found.descriptor.size,
                os: platform.os,
                architecture: platform.architecture,
                variant: platform.variant,
                other_platforms: platforms.map(|other| other.to_string()).collect(),
            })
        }
        .boxed()
    }
}
