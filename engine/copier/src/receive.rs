//! The side that makes the copy.

mod disk;
mod known;
mod local;
mod patch;
mod plan;
mod spool;
mod write;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::OFlags;
use shoal_engine_sys::fs::drop_cached;
use tokio::io::{AsyncRead, AsyncWrite};

use self::disk::Disk;
pub use self::disk::{Reserve, require_room};
use self::known::Known;
pub use self::local::{Mirrored, mirror, mirror_part};
use self::plan::{Plan, Step, take_entry};
use self::write::{Contents, Writer};
use crate::blocks::{BlockHash, read_blocks};
use crate::connection::{self, Inbox, Outbox};
use crate::control::{Control, Pass};
use crate::error::{Context, Error, UNEXPECTED};
use crate::message::{Block, Body, Hello, Request, VERSION};
use crate::tree::Tree;
use crate::walk::{Purpose, Walk};

/// Missing folders are created. Their parent must be closed to users, because a copy can hold setuid files.
#[derive(Debug, Clone)]
pub struct Target {
    /// May hold anything, and is changed in place.
    pub folder: PathBuf,
    /// The copier's own files, on the same disk. Remove it before another program writes to `folder`.
    pub state_folder: PathBuf,
    pub pass: Pass,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// Names that were made, changed or removed. A removed folder counts once.
    pub changed_entries: u64,
    /// Contents that crossed the stream, or that a mirror has written or cloned.
    pub sent_bytes: u64,
    /// Size of the source's files without their holes.
    pub total_bytes: u64,
    /// Whether no name has changed in the minute before the list, and no file since.
    pub is_quiet: bool,
}

/// Runs one pass. After a success, the copy is on disk.
///
/// If the future is dropped, a thread may write a moment longer. [`Control::cancel`] avoids that.
pub async fn receive(
    stream: impl AsyncRead + AsyncWrite,
    target: Target,
    control: &Control,
) -> Result<Summary, Error> {
    let work = move |mut inbox, mut outbox, control: Control| {
        run(&mut inbox, &mut outbox, &target, &control).inspect_err(|_| control.cancel())
    };
    connection::run(stream, control, work).await
}

fn run(
    inbox: &mut Inbox,
    outbox: &mut Outbox,
    target: &Target,
    control: &Control,
) -> Result<Summary, Error> {
    let hash_key = BlockHash::random_key()?;
    let hash = BlockHash::new(&hash_key)?;
    outbox.put(Body::Hello(Hello {
        version: VERSION,
        is_last_pass: target.pass.is_verified(),
        hash_key,
    }))?;
    outbox.flush()?;
    let Body::Origin(origin) = inbox.take()? else {
        return Err(UNEXPECTED);
    };

    make_folder(&target.folder)?;
    make_folder(&target.state_folder)?;
    let mut known = Known::open(&target.state_folder, origin).map_err(Error::State)?;
    let reserve = match target.pass {
        Pass::Repeated => Reserve::Large,
        Pass::Early | Pass::Last => Reserve::Small,
    };
    let mut disk = Disk::open(&target.folder, reserve)?;
    let entries = |previous: Option<&_>| take_entry(inbox, previous);
    let plan = Plan::make(entries, (target, None), &mut known, &mut disk, control)?;
    control.begin(plan.progress);
    let is_resumed = known.begin_writing().map_err(Error::State)?;

    let contents = Contents::Remote(inbox);
    let mut writer = Writer::new(target, contents, &mut known, &mut disk, control)?;
    writer.remove(&plan)?;
    let summary = side_by_side(
        control,
        || request_files(outbox, &plan, target, &hash, is_resumed, control),
        || writer.write(&plan),
    )?;
    // The plan's files need no flush.
    drop(plan);

    side_by_side(control, || disk.flush(), || verify(inbox, target, control))?;
    known.finish().map_err(Error::State)?;
    Ok(summary)
}

fn make_folder(path: &Path) -> Result<(), Error> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other.cannot("create", path.as_os_str().as_bytes()),
    }
}

/// Runs two functions at once. A failure of either cancels the pass.
fn side_by_side<T>(
    control: &Control,
    side: impl FnOnce() -> Result<(), Error> + Send,
    main: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let side = scope.spawn(|| side().inspect_err(|_| control.cancel()));
        let main = main().inspect_err(|_| control.cancel());
        let side = side
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match main {
            Err(error) if !error.is_consequence() => Err(error),
            main => side.and(main),
        }
    })
}

/// Runs ahead of the writer, which gets no block before this function has passed its offset.
fn request_files(
    outbox: &mut Outbox,
    plan: &Plan,
    target: &Target,
    hash: &BlockHash,
    is_resumed: bool,
    control: &Control,
) -> Result<(), Error> {
    let mut tree = Tree::open(&target.folder)?;
    for step in plan.steps.read() {
        let Step {
            entry,
            is_present,
            will_be_known,
            ..
        } = step?;
        if !entry.has_content() {
            continue;
        }

        let request = Request {
            path: entry.path,
            size: entry.metadata.size,
            needs_flush: will_be_known,
        };
        outbox.put(Body::Request(request.clone()))?;
        if is_present {
            let file = tree
                .file(&request.path, OFlags::RDONLY)
                .cannot("open", &request.path)?;
            if is_resumed {
                // After a failed flush, the cache can hold clean pages that the disk lacks.
                drop_cached(&file, 0, 0);
            }
            read_blocks(&file, &request, control, |offset, block| {
                let bytes = Bytes::from(hash.of(block)?);
                outbox.put(Body::Have(Block { offset, bytes }))
            })?;
        }
        outbox.put(Body::End(()))?;
    }

    outbox.put(Body::End(()))?;
    outbox.flush()
}

fn verify(inbox: &mut Inbox, target: &Target, control: &Control) -> Result<(), Error> {
    if !target.pass.is_verified() {
        return Ok(());
    }

    let own = Walk::new(&target.folder, control, Purpose::ListAndDigest)?.digest()?;
    match inbox.take()? {
        Body::Digest(digest) if digest == own => Ok(()),
        Body::Digest(_) => Err(Error::Differs),
        _ => Err(UNEXPECTED),
    }
}
