//! Makes a consistent point of volumes: copies them while they are in use, freezes their writers, and copies the rest.

use std::sync::Arc;
use std::time::Duration;

use shoal_copier::{Control, Error, Mirrored, Pass, mirror};
use shoal_engine::volume::{Outgoing, Spare};
use shoal_proto::error::Failure;
use shoal_proto::extension::backups::{BACKUP_COMMAND, BACKUP_PAUSE};
use shoal_proto::object::backup::order::Item;
use shoal_proto::syntax::duration;
use tokio::time::Instant;

use crate::job::{Job, begin_change, blocking, copy_failure, for_each, system_time, target};
use crate::offer::discard;

/// Largest number of passes before the freeze. A busy volume never becomes equal.
const EARLY_PASSES: usize = 3;
/// After a pass that is so short, a further one would hardly shorten the pause.
const SHORT_PASS: Duration = Duration::from_secs(1);

type Pairs = Arc<Vec<(Outgoing, Arc<Spare>)>>;

/// Gives the items their descriptions. Returns the size of each, and the moment of the freeze.
pub(crate) async fn of_volumes(
    job: &Job,
    items: &mut [Item],
    shadows: &[Arc<Spare>],
    pause_limit: Duration,
) -> Result<(Vec<u64>, Instant), Failure> {
    let mut pairs = Vec::new();
    for (item, shadow) in items.iter_mut().zip(shadows) {
        let store = job.engine.volumes().store();
        let Item { name, mark, .. } = item.clone();
        let volume = blocking(move || store.begin_read(&name, mark)).await?;
        item.description = volume.description.clone();
        pairs.push((volume, Arc::clone(shadow)));
    }
    let pairs = Arc::new(pairs);
    for_each(items, shadows, begin_change).await?;

    let (control, _guard) = job.begin_copy("copying into the shadow");
    for _ in 0..EARLY_PASSES {
        let begin = Instant::now();
        finish(copy(&pairs, Pass::Early, &control).await?, &control).await?;
        if begin.elapsed() < SHORT_PASS {
            break;
        }
    }

    let names = Vec::from_iter(items.iter().map(|item| item.name.clone()));
    let (frozen, _guard) = job.begin_copy("copying the rest while the writers are frozen");
    let last = async { (Instant::now(), copy(&pairs, Pass::Last, &frozen).await) };
    let containers = job.engine.containers();
    let (pause, result) = containers
        .while_frozen(&names, pause_limit, last, || frozen.cancel())
        .await?;
    job.note_pause(pause);
    let (moment, copies) = result.ok_or_else(|| too_long(pause_limit))?;
    Ok((finish(copies?, &frozen).await?, moment))
}

async fn copy(pairs: &Pairs, pass: Pass, control: &Control) -> Result<Vec<Mirrored>, Failure> {
    let pairs = Arc::clone(pairs);
    let control = control.clone();
    blocking(move || {
        let copy = |(volume, shadow): &(Outgoing, Arc<Spare>)| {
            mirror(&volume.data, target(shadow, pass), system_time(), &control)
        };
        pairs
            .iter()
            .map(copy)
            .collect::<Result<_, _>>()
            .map_err(|error| {
                if !matches!(error, Error::Space { .. }) {
                    return copy_failure(error);
                }
                // The volumes need the room more than a part of their shadow does.
                discard(pairs.iter().map(|(_, shadow)| Arc::clone(shadow)).collect());
                let mut failure = copy_failure(error);
                failure.message += &format!(", or save a dump with {BACKUP_COMMAND}");
                failure
            })
    })
    .await
}

async fn finish(copies: Vec<Mirrored>, control: &Control) -> Result<Vec<u64>, Failure> {
    let control = control.clone();
    let size = move |copy: Mirrored| Ok(copy.finish(&control).map_err(copy_failure)?.total_bytes);
    blocking(move || copies.into_iter().map(size).collect()).await
}

fn too_long(limit: Duration) -> Failure {
    let limit = duration::show(limit.as_nanos().try_into().unwrap_or(i64::MAX));
    Failure::conflict(format!(
        "reading the changed files takes longer than the pause of {limit}, so the task runs on: allow more with \
         {BACKUP_PAUSE}, save a dump with {BACKUP_COMMAND}, or put the data root on XFS or Btrfs, which clone files"
    ))
}
