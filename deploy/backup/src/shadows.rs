//! Chooses the shadows of an order, and tells whether volumes have room for theirs.
//!
//! ## Design notes
//! An order holds its shadows as long as its target takes. Another order for the same volumes waits a little, and then
//! takes second shadows, which stay until the first ones are free again. So a stuck target delays no standby copy.

use std::sync::Arc;
use std::time::Duration;

use shoal_copier::{Reserve, require_room};
use shoal_engine::volume::{CopyUsage, Role, Spare};
use shoal_proto::error::Failure;
use shoal_proto::id::VolumeId;
use shoal_proto::object::backup::order::{Item, Outcome};
use shoal_proto::volume::CopyState;
use tokio::time::Instant;

use crate::job::{Job, blocking};
use crate::offer::discard;

/// Time for which an order waits for the first shadows. Most runs of small volumes end sooner.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time for which volumes are measured. The size of a larger one stays unknown.
const MEASURING: Duration = Duration::from_secs(60);

pub(crate) fn seconds_of(items: &[Item]) -> Vec<Item> {
    let mut seconds = items.to_vec();
    for item in &mut seconds {
        item.mark.id = VolumeId::of(&format!("second shadow of {}", item.mark.id));
    }
    seconds
}

pub(crate) async fn take(job: &Job, items: &[Item]) -> Result<Vec<Arc<Spare>>, Failure> {
    let begin = Instant::now();
    let mut seconds = seconds_of(items);
    let first = loop {
        if let Some(first) = job.try_take(&[Role::Shadow], items).await? {
            break first;
        }
        if begin.elapsed() > PATIENCE
            && let Some(second) = job.try_take(&[Role::Shadow], &seconds).await?
        {
            return Ok(second);
        }
        job.wait_for_turn().await?;
    };

    let store = job.engine.volumes().store();
    seconds.retain(|item| store.spare_mark(Role::Shadow, item.mark.id).is_some());
    if !seconds.is_empty()
        && let Some(needless) = job.try_take(&[Role::Shadow], &seconds).await?
    {
        discard(needless);
    }
    Ok(first)
}

/// Returns the sizes of the volumes, and the room that their shadows have or can get.
pub(crate) async fn measure(job: &Job, names: &[String]) -> Result<Outcome, Failure> {
    job.begin("measuring the volumes");
    let begin = Instant::now();
    let is_current = |copy: &&CopyUsage| matches!(copy.state, CopyState::Open | CopyState::Closed);
    let copies = loop {
        let store = job.engine.volumes().store();
        let mut copies = blocking(move || Ok(store.copy_usage())).await?;
        copies.retain(|copy| names.contains(&copy.name));
        if copies.iter().all(|copy| copy.bytes.is_some()) || begin.elapsed() > MEASURING {
            break copies;
        }
        job.wait_for_turn().await?;
    };

    let size_of = |name: &String| {
        let mut current = copies.iter().filter(is_current);
        current.find(|copy| copy.name == *name)?.bytes
    };
    let shadows = copies.iter().filter(|copy| copy.is_shadow);
    let folder = job.engine.options().data_root.join("volumes");
    let free = blocking(move || Ok(require_room(&folder, 0, Reserve::Large).unwrap_or(0))).await?;
    Ok(Outcome {
        sizes: names
            .iter()
            .map(|name| size_of(name).unwrap_or(0))
            .collect(),
        bytes: free + shadows.filter_map(|copy| copy.bytes).sum::<u64>(),
        ..Outcome::default()
    })
}
