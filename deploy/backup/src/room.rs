//! Finds and guards the room for restored data.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal_copier::{Error, Reserve, require_room};
use shoal_engine::volume::{Shadows, Spare};
use shoal_proto::error::Failure;

use crate::job::{Job, NO_ROOM, blocking, copy_failure};

/// Time in which an order that has just ended releases its shadows, and the file system their blocks.
const RELEASE: Duration = Duration::from_secs(2);
/// Pause between two looks at a disk that restic writes to.
const WATCH: Duration = Duration::from_millis(50);

/// Fails unless so many bytes fit beside the reserve of the copies' disk.
pub(crate) async fn require(spares: &[Arc<Spare>], bytes: u64) -> Result<(), Failure> {
    let spares = spares.to_vec();
    let fits = move |spare: &Arc<Spare>| require_room(&spare.data, bytes, Reserve::Small).map(drop);
    blocking(move || spares.iter().try_for_each(fits).map_err(copy_failure)).await
}

/// Flushes the copies' disk. Some file systems release the space of removed files only then.
pub(crate) async fn flush(spares: &[Arc<Spare>]) -> Result<(), Failure> {
    let spares = spares.to_vec();
    let flush = |spare: &Arc<Spare>| {
        let folder = std::fs::File::open(&spare.data);
        let flushed = folder.and_then(shoal_engine_sys::fs::sync_filesystem);
        flushed.map_err(|error| Failure::internal(&error))
    };
    blocking(move || spares.iter().try_for_each(flush)).await
}

/// Repeats an attempt that lacks room, each time after the removal of further shadows.
pub(crate) async fn at_the_cost_of_shadows<T, F: Future<Output = Result<T, Failure>>>(
    job: &Job,
    spares: &[Arc<Spare>],
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    for (pause, shadows) in [
        (Duration::ZERO, Shadows::Needless),
        (RELEASE, Shadows::Needless),
        (Duration::ZERO, Shadows::All),
    ] {
        match attempt().await {
            Err(failure) if failure.message.starts_with(NO_ROOM) => {}
            ended => return ended,
        }

        job.begin("removing shadows to make room");
        tokio::time::sleep(pause).await;
        let store = job.engine.volumes().store();
        blocking(move || {
            store.discard_shadows(shadows);
            Ok(())
        })
        .await?;
        flush(spares).await?;
    }
    attempt().await
}

/// Returns when the folder's disk has only its reserve left. Others write to it, too, and small files take whole blocks.
pub(crate) async fn exhausted(folder: &Path) -> Failure {
    loop {
        tokio::time::sleep(WATCH).await;
        let folder = folder.to_owned();
        let look = move || require_room(&folder, 1, Reserve::Small);
        if let Ok(Err(Error::Space { unit, reserve, .. })) = tokio::task::spawn_blocking(look).await
        {
            return Failure::conflict(format!(
                "{NO_ROOM} for the rest of the data, because {reserve} {unit} stay in reserve; free some space there"
            ));
        }
    }
}
