//! Copies files between a container and tar archives, for `docker cp` and `docker export`.
//!
//! ## Design notes
//! The archives follow dockerd's rules. Names in an archive begin with the last part of the
//! requested path. If the requested path ends in a symbolic link, the archive contains the link. An
//! archive is unpacked into the directory that the path resolves to, after following links.
//!
//! A running container may change its files during a copy. Therefore each name is opened once
//! without following links, and all metadata is read from that file descriptor. The kernel resolves
//! paths below the root directory that [`file_access`](file_access) opens. That module
//! describes which mounts of a container are visible.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use shoal_engine_sys::fs::{self, Directory};
use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure};

use self::file_access::ContainerFiles;
use super::instance::Container;
use super::record::{MountKind, Record};
use crate::engine::Inner;
use shoal_image::tar::bridge::{QUEUE, Sink, Source};
use shoal_image::{ByteStream, layer};
use shoal_runtime::user;

mod extract;
pub(crate) mod file_access;
mod path;
mod stat;

pub use stat::PathStat;

use extract::Extraction;
use path::AskedPath;
use shoal_image::layer::pack::{Packer, XattrFilter};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExtractOptions {
    /// Whether to fail when the archive would replace a directory with another kind of file, or the
    /// reverse.
    pub no_overwrite_dir_non_dir: bool,
    /// Whether the container's user becomes the owner of the files. If false, the files get the
    /// owners that the archive names.
    pub copy_uid_gid: bool,
}

/// Formats an I/O error as Go does, which is the format in dockerd's messages: lower case, no error
/// number.
fn words(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| {
        first.to_lowercase().chain(letters).collect()
    })
}

/// Describes a failed path lookup. `container` is the id or name that the client used.
fn lookup_failed(error: &io::Error, path: &AskedPath, container: &str) -> Failure {
    if error.kind() == io::ErrorKind::NotFound {
        return Failure::not_found(format!(
            "Could not find the file {} in container {container}",
            path.as_given().display()
        ));
    }
    let path = path.absolute().display();
    Failure::invalid(format!("lstat {path}: {}", words(error)))
}

/// Fails if `path` is not a valid path. Callers check the path before they look for the container,
/// so an invalid path is reported even if the container does not exist.
pub(crate) fn check_path(path: &Path) -> Result<(), Failure> {
    AskedPath::new(path).map(drop)
}

/// Returns the metadata of one path. A symbolic link at the end of the path is not followed.
pub(crate) async fn path_stat(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    named: &str,
    path: &Path,
) -> Result<PathStat, Failure> {
    let path = AskedPath::new(path)?;
    let files = file_access::open(inner, container, path.absolute()).await?;
    let named = named.to_owned();
    blocking::try_run(move || find(&files, &path, &named).map(|(stat, _)| stat)).await
}

fn find(
    files: &ContainerFiles,
    path: &AskedPath,
    container: &str,
) -> Result<(PathStat, OwnedFd), Failure> {
    let handle = files
        .root()
        .open_any(path.relative(), false)
        .map_err(|error| lookup_failed(&error, path, container))?;
    let stat = stat::of(files.root(), &handle, path)
        .map_err(|error| lookup_failed(&error, path, container))?;
    Ok((stat, handle))
}

/// Packs the file or directory at `path` into a tar archive.
pub(crate) async fn archive(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    named: &str,
    path: &Path,
) -> Result<(PathStat, ByteStream), Failure> {
    let path = AskedPath::new(path)?;
    let files = file_access::open(inner, container, path.absolute()).await?;
    let named = named.to_owned();
    let (files, path, stat, handle) = blocking::try_run(move || {
        let (stat, handle) = find(&files, &path, &named)?;
        files.check_mounted(path.absolute())?;
        Ok((files, path, stat, handle))
    })
    .await?;

    let map = inner.snapshots.id_map(&container.id);
    let stream = stream(move |output| {
        let mut packer = Packer::new(output, XattrFilter::Capabilities, map);
        let name = path.base().to_vec();
        let packed = packer.handle(&handle, name);
        drop(files);
        packed.and_then(|()| packer.finish())
    });

    super::tell(inner, container, "archive-path", &[]);
    Ok((stat, stream))
}

/// Packs the root file system, without volumes and other mounts, into a tar archive.
pub(crate) async fn export(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
) -> Result<ByteStream, Failure> {
    let files = file_access::open(inner, container, Path::new("/")).await?;
    let root = files.bare()?;
    let map = inner.snapshots.id_map(&container.id);
    let stream = stream(move |output| {
        let mut packer = Packer::new(output, XattrFilter::All, map);
        let packed = packer.contents(&root, b"");
        drop(root);
        drop(files);
        packed.and_then(|()| packer.finish())
    });
    super::tell(inner, container, "export", &[]);
    Ok(stream)
}

/// Unpacks a tar archive, compressed or not, into the directory at `path`.
pub(crate) async fn extract(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    named: &str,
    path: &Path,
    options: ExtractOptions,
    source: ByteStream,
) -> Result<(), Failure> {
    let path = AskedPath::new(path)?;
    let turn = Arc::clone(&container.unpacking).lock_owned().await;
    let files = file_access::open(inner, container, path.absolute()).await?;
    container.is_pristine.store(false, Ordering::SeqCst);
    let record = container.record().clone();
    let named = named.to_owned();
    let source = Source::new(source);
    let map = inner.snapshots.id_map(&container.id);
    blocking::try_run(move || {
        let _turn = turn;
        let target = path::resolve(files.root(), path.relative())
            .map_err(|error| lookup_failed(&error, &path, &named))?;
        let relative = target.strip_prefix("/").unwrap_or(&target);
        let handle = files.root().open_any(relative, false);
        let handle = handle.map_err(|error| lookup_failed(&error, &path, &named))?;
        if !fs::metadata(&handle)
            .map_err(|error| Failure::internal(&error))?
            .is_dir()
        {
            return Err(Failure::invalid("extraction point is not a directory"));
        }
        files.check_mounted(&target)?;
        check_writable(&files, &record, path.absolute(), &target)?;
        let owner = if options.copy_uid_gid {
            owner(files.root(), &record)?
        } else {
            None
        };
        let keep_kinds = options.no_overwrite_dir_non_dir;
        let extraction = Extraction::new(files.root(), target, owner, keep_kinds, map);
        extraction.run(
            layer::stream::uncompressed(source).map_err(|error| Failure::invalid(words(&error)))?,
        )
    })
    .await?;

    super::tell(inner, container, "extract-to-dir", &[]);
    Ok(())
}

/// Fails if `target` is read-only. As in dockerd, a path in a volume is writable if the volume is,
/// and any other path is writable if the root file system is.
fn check_writable(
    files: &ContainerFiles,
    record: &Record,
    asked: &Path,
    target: &Path,
) -> Result<(), Failure> {
    let mounted = record
        .mounts
        .iter()
        .filter(|mount| mount.kind == MountKind::Tmpfs && mount.writable);
    let tmpfs = record
        .host_config
        .tmpfs
        .iter()
        .flatten()
        .map(|(path, _)| path);
    let mut tmpfs = tmpfs.chain(mounted.map(|mount| &mount.destination));
    if record.state.phase.has_process() && tmpfs.any(|path| target.starts_with(files.locate(path)))
    {
        return Ok(());
    }
    let volumes = super::mounts::uncovered(&record.mounts, &record.host_config)
        .filter(|mount| mount.kind != MountKind::Tmpfs);

    let holding = volumes
        .map(|mount| (files.locate(&mount.destination), mount))
        .filter(|(path, _)| target.starts_with(path));
    match holding.max_by_key(|(path, _)| path.components().count()) {
        Some((_, mount)) if !mount.writable => {
            Err(Failure::invalid("mounted volume is marked read-only"))
        }
        None if record.state.phase.has_process() && target.starts_with("/dev") => {
            match file_access::shared_memory(record, asked) {
                Some(path) if target.starts_with(path) => Ok(()),
                _ => Err(Failure::invalid(
                    "cannot copy to /dev of a running container: use /dev/shm or a tmpfs",
                )),
            }
        }
        None if record.host_config.readonly_rootfs => {
            Err(Failure::invalid("container rootfs is marked read-only"))
        }
        _ => Ok(()),
    }
}

/// Returns the uid and gid of the container's user; `None` if its configuration names no user.
fn owner(root: &Directory, record: &Record) -> Result<Option<(u32, u32)>, Failure> {
    if record.config.user.is_empty() {
        return Ok(None);
    }
    let found = user::resolve(root, &record.config.user, &[]);
    let found = found.map_err(|error| Failure::invalid(shoal_proto::error::chain(&error)))?;
    Ok(Some((found.uid, found.gid)))
}

/// Runs `work` on a blocking thread, and returns a stream with the bytes that `work` writes. If the
/// stream is read more slowly than `work` writes, the writes block.
fn stream(work: impl FnOnce(&mut Sink) -> io::Result<()> + Send + 'static) -> ByteStream {
    let (sender, receiver) = tokio::sync::mpsc::channel(QUEUE);
    tokio::task::spawn_blocking(move || {
        let mut output = Sink::new(sender);
        if let Err(error) = work(&mut output) {
            output.fail(error);
        }
    });
    Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn write_failed(doing: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        ErrorKind::Internal,
        format!("{doing} {}: {}", path.display(), words(error)),
    )
}
