//! Makes a consistent point of volumes or of a bind: copies them while they are in use, freezes their writers, and copies
//! the files that have changed since.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_copier::{Control, Error, Mirrored, Pass, Scope, Watch, mirror_part};
use shoal_engine::container::{OpenFiles, Written};
use shoal_engine::volume::Spare;
use shoal_proto::error::{Failure, chain};
use shoal_proto::extension::backups::{BACKUP_COMMAND, BACKUP_PAUSE};
use shoal_proto::object::backup::order::Item;
use shoal_proto::syntax::duration;
use tokio::time::Instant;

use crate::job::{Job, begin_change, blocking, copy_failure, for_each, system_time, target};
use crate::offer::discard;

/// Largest number of passes before the freeze. A busy volume never becomes equal.
const EARLY_PASSES: usize = 4;
/// After a pass that is so short, a further one would hardly shorten the pause.
const SHORT_PASS: Duration = Duration::from_millis(500);

/// The size of each item, and the moment of the freeze.
type Made = (Vec<u64>, Instant);

/// A folder with its shadow.
struct Pair {
    folder: PathBuf,
    /// The scope of a single file; `None` if the whole folder counts.
    file: Option<Scope>,
    watch: Watch,
    shadow: Arc<Spare>,
}

impl Pair {
    fn of_folder(folder: PathBuf, shadow: &Arc<Spare>) -> Self {
        Self {
            folder,
            file: None,
            watch: Watch::begin(),
            shadow: Arc::clone(shadow),
        }
    }

    /// Without `open`, the pass visits everything.
    fn copy(&self, pass: Pass, open: &OpenFiles, control: &Control) -> Result<Mirrored, Error> {
        let changes = || open.as_ref().map(|open| self.watch.changes(open));
        let scope = self.file.clone().or_else(changes).unwrap_or_default();
        mirror_part(
            (&self.folder, scope),
            &self.watch,
            target(&self.shadow, pass),
            system_time(),
            control,
        )
    }
}

/// Gives the items their descriptions.
pub(crate) async fn of_volumes(
    job: &Job,
    items: &mut [Item],
    shadows: &[Arc<Spare>],
    pause_limit: Duration,
) -> Result<Made, Failure> {
    let mut pairs = Vec::new();
    // No volume is moved or removed meanwhile.
    let mut held = Vec::new();
    for (item, shadow) in items.iter_mut().zip(shadows) {
        let store = job.engine.volumes().store();
        let Item { name, mark, .. } = item.clone();
        let volume = blocking(move || store.begin_read(&name, mark)).await?;
        item.description = volume.description.clone();
        pairs.push(Pair::of_folder(volume.data.clone(), shadow));
        held.push(volume);
    }

    for_each(items, shadows, begin_change).await?;
    let names = Vec::from_iter(items.iter().map(|item| item.name.clone()));
    make(job, pairs.into(), &[Written::Volumes(&names)], pause_limit).await
}

/// A bound file becomes the only file of its item.
pub(crate) async fn of_bind(
    job: &Job,
    path: &Path,
    (items, shadows): (&[Item], &[Arc<Spare>]),
    pause_limit: Duration,
) -> Result<Made, Failure> {
    job.begin("finding the bound path");
    let missing =
        |error| Failure::conflict(format!("cannot read {}: {}", path.display(), chain(&error)));
    let real = tokio::fs::canonicalize(path).await.map_err(missing)?;
    let data_root = tokio::fs::canonicalize(&job.engine.options().data_root).await;
    if data_root.map_err(missing)?.starts_with(&real) {
        return Err(Failure::conflict(format!(
            "{} contains the node's data root: leave it out with --backup-binds=false",
            path.display()
        )));
    }

    let is_folder = tokio::fs::metadata(&real).await.map_err(missing)?.is_dir();
    let pair = match real.parent().zip(real.file_name()).filter(|_| !is_folder) {
        None => Pair::of_folder(real.clone(), &shadows[0]),
        Some((folder, name)) => Pair {
            folder: folder.to_owned(),
            file: Some(Scope::of_name(name.as_bytes())),
            watch: Watch::default(),
            shadow: Arc::clone(&shadows[0]),
        },
    };
    for_each(items, shadows, begin_change).await?;
    make(
        job,
        [pair].into(),
        &[Written::Bind(path), Written::Bind(&real)],
        pause_limit,
    )
    .await
}

async fn make(
    job: &Job,
    pairs: Arc<[Pair]>,
    data: &[Written<'_>],
    pause_limit: Duration,
) -> Result<Made, Failure> {
    let (control, _guard) = job.begin_copy("copying into the shadow");
    let mut sizes = vec![0; pairs.len()];
    for number in 0..EARLY_PASSES {
        let begin = Instant::now();
        let open = (number > 0).then(|| {
            pairs
                .iter()
                .flat_map(|pair| pair.watch.large_files())
                .collect()
        });
        finish(
            copy(&pairs, Pass::Early, open, &control).await?,
            &control,
            &mut sizes,
        )
        .await?;
        if begin.elapsed() < SHORT_PASS {
            break;
        }
    }

    let (frozen, _guard) = job.begin_copy("copying the rest while the writers are frozen");
    let last = async |open| {
        (
            Instant::now(),
            copy(&pairs, Pass::Last, open, &frozen).await,
        )
    };
    let containers = job.engine.containers();
    let (pause, result) = containers
        .while_frozen(data, pause_limit, last, || frozen.cancel())
        .await?;
    job.status.note_pause(pause);
    let (moment, copies) = result.ok_or_else(|| too_long(pause_limit))?;
    finish(copies?, &frozen, &mut sizes).await?;
    Ok((sizes, moment))
}

async fn copy(
    pairs: &Arc<[Pair]>,
    pass: Pass,
    open: OpenFiles,
    control: &Control,
) -> Result<Vec<Mirrored>, Failure> {
    let pairs = Arc::clone(pairs);
    let control = control.clone();
    blocking(move || {
        let copies = pairs.iter().map(|pair| pair.copy(pass, &open, &control));
        copies.collect::<Result<_, _>>().map_err(|error| {
            if !matches!(error, Error::Space { .. }) {
                return copy_failure(error);
            }
            // The volumes need the room more than a part of their shadow does.
            discard(pairs.iter().map(|pair| Arc::clone(&pair.shadow)).collect());
            let mut failure = copy_failure(error);
            failure.message += &format!(", or save a dump with {BACKUP_COMMAND}");
            failure
        })
    })
    .await
}

/// A later pass sees only the changed files, so each item keeps its largest size.
async fn finish(
    copies: Vec<Mirrored>,
    control: &Control,
    sizes: &mut [u64],
) -> Result<(), Failure> {
    for (copy, size) in copies.into_iter().zip(sizes) {
        let control = control.clone();
        let summary = blocking(move || copy.finish(&control).map_err(copy_failure)).await?;
        *size = summary.total_bytes.max(*size);
    }
    Ok(())
}

fn too_long(limit: Duration) -> Failure {
    let limit = duration::show(limit.as_nanos().try_into().unwrap_or(i64::MAX));
    Failure::conflict(format!(
        "reading the changed files takes longer than the pause of {limit}, so the task runs on: allow more with \
         {BACKUP_PAUSE}, save a dump with {BACKUP_COMMAND}, or put the data root on XFS or Btrfs, which clone files"
    ))
}
