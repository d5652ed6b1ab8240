//! Decides what becomes of the node's built and sent images.

use std::collections::HashMap;
use std::time::Duration;

use shoal_engine::image::{ClusterImage, ClusterImageOrigin, Digest};
use shoal_proto::id::ClusterId;
use shoal_proto::object::image::{ImageNeed, ImageRank};
use shoal_proto::time::Timestamp;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Images that belong to the cluster from now on.
    pub(super) adopt: Vec<ClusterImage>,
    pub(super) unneeded: Vec<ClusterImage>,
    /// Images that may go if the disk fills, in this order.
    pub(super) former: Vec<ClusterImage>,
    /// All images that a kept revision names.
    pub(super) needed: Vec<Digest>,
}

/// Time for which an image outlives its service. A removed service is often created again, and the nodes may have the
/// only copies.
const RELEASED_LIFE: Duration = Duration::from_hours(1);

/// The time from which each image may go if no revision names it. An essential image has none.
#[derive(Debug, Default)]
pub(crate) struct Deadlines(HashMap<Digest, Instant>);

pub(super) fn plan(
    images: impl Iterator<Item = (ClusterImage, Option<ImageNeed>)>,
    cluster: ClusterId,
    deadlines: &mut Deadlines,
    now: Instant,
) -> Plan {
    let earlier = std::mem::take(&mut deadlines.0);
    let mut plan = Plan::default();
    let mut former = Vec::new();
    for (mut image, need) in images {
        if let Some(need) = need {
            plan.needed.push(image.id);
            if image.deployed_in != Some(cluster) && is_deployed(&image, need) {
                plan.adopt.push(image.clone());
                image.deployed_in = Some(cluster);
            }
        }
        if image.deployed_in != Some(cluster) || image.is_held {
            continue;
        }

        let Some(need) = need else {
            let deadline = earlier
                .get(&image.id)
                .copied()
                .unwrap_or(now + RELEASED_LIFE);
            deadlines.0.insert(image.id, deadline);
            match deadline <= now {
                true => plan.unneeded.push(image),
                false => former.push((Timestamp::ZERO, image)),
            }
            continue;
        };
        if let ImageRank::Former(time) = need.rank {
            deadlines.0.insert(image.id, now);
            // A rollback to an image that a user has named by its ID or digest would not be refused.
            if need.is_own || image.origin == ClusterImageOrigin::Sent {
                former.push((time, image));
            }
        }
    }

    former.sort_by_key(|(time, _)| *time);
    plan.former = former.into_iter().map(|(_, image)| image).collect();
    plan
}

/// Returns whether the need shows that the cluster has made the image and deployed it.
fn is_deployed(image: &ClusterImage, need: ImageNeed) -> bool {
    match image.origin {
        ClusterImageOrigin::Built => true,
        // The image of an older revision may have been sent again just now, for a deployment that is on its way.
        ClusterImageOrigin::Sent => need.rank == ImageRank::Essential,
        ClusterImageOrigin::Peer => need.is_own,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ClusterImageOrigin::{Built, Peer, Sent};
    use ImageRank::{Essential, Former};

    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bits(1);

    fn image(origin: ClusterImageOrigin, deployed_in: Option<ClusterId>) -> ClusterImage {
        ClusterImage {
            id: Digest::of(b""),
            names: BTreeSet::new(),
            origin,
            named_at: Timestamp::ZERO,
            deployed_in,
            is_held: false,
        }
    }

    fn need(rank: ImageRank, is_own: bool) -> Option<ImageNeed> {
        Some(ImageNeed { rank, is_own })
    }

    /// Returns whether the image is adopted, is removed at once, and may go under pressure.
    fn fate(image: ClusterImage, need: Option<ImageNeed>) -> [bool; 3] {
        let plan = plan(
            [(image, need)].into_iter(),
            CLUSTER,
            &mut Deadlines::default(),
            Instant::now(),
        );
        assert_eq!(plan.needed.len(), usize::from(need.is_some()));
        [plan.adopt, plan.unneeded, plan.former].map(|images| !images.is_empty())
    }

    #[test]
    fn an_image_goes_only_after_a_revision_of_this_cluster_has_named_it() {
        let old = Former(Timestamp(1));
        let other = ClusterId::from_bits(2);
        for (origin, deployed_in, need, expected) in [
            (Built, None, None, [false; 3]),
            (Sent, None, None, [false; 3]),
            (Built, Some(other), None, [false; 3]),
            (Built, None, need(Essential, false), [true, false, false]),
            (Built, None, need(old, false), [true, false, false]),
            (Built, None, need(old, true), [true, false, true]),
            (Sent, None, need(old, true), [false; 3]),
            (Sent, None, need(Essential, false), [true, false, false]),
            (Peer, None, need(old, false), [false; 3]),
            (Peer, None, need(old, true), [true, false, true]),
            (Sent, Some(CLUSTER), need(Essential, true), [false; 3]),
            (Sent, Some(CLUSTER), need(old, true), [false, false, true]),
            (Peer, Some(CLUSTER), None, [false, false, true]),
        ] {
            let image = image(origin, deployed_in);
            assert_eq!(fate(image.clone(), need), expected, "{image:?} {need:?}");

            let held = ClusterImage {
                is_held: true,
                ..image
            };
            assert_eq!(fate(held, need), [expected[0], false, false]);
        }
    }

    #[test]
    fn an_image_outlives_its_service_but_not_its_place_in_the_history() {
        let start = Instant::now();
        let removals = |steps: [(u64, Option<ImageNeed>); 3]| {
            let mut deadlines = Deadlines::default();
            steps.map(|(minutes, need)| {
                let images = [(image(Built, Some(CLUSTER)), need)].into_iter();
                let now = start + Duration::from_mins(minutes);
                plan(images, CLUSTER, &mut deadlines, now).unneeded.len()
            })
        };
        let (present, old) = (need(Essential, true), need(Former(Timestamp(1)), true));
        assert_eq!(removals([(0, present), (1, None), (60, None)]), [0, 0, 0]);
        assert_eq!(removals([(0, present), (1, None), (61, None)]), [0, 0, 1]);
        assert_eq!(removals([(0, present), (1, old), (2, None)]), [0, 0, 1]);
        assert_eq!(removals([(0, old), (1, present), (2, None)]), [0, 0, 0]);
    }

    #[test]
    fn the_image_of_the_oldest_revision_goes_first() {
        let images = [(Built, 2), (Sent, 3), (Peer, 1)].map(|(origin, time)| {
            let need = need(Former(Timestamp(time)), true);
            (image(origin, Some(CLUSTER)), need)
        });
        let former = plan(
            images.into_iter(),
            CLUSTER,
            &mut Deadlines::default(),
            Instant::now(),
        )
        .former;
        let origins = Vec::from_iter(former.iter().map(|image| image.origin));
        assert_eq!(origins, [Peer, Built, Sent]);
    }
}
