//! Packs a local file or directory into a tar archive and streams the archive to the daemon.

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use futures::Stream;
use tokio::sync::mpsc;

/// Maximum number of chunks that wait to be sent.
const QUEUE: usize = 16;
/// Size of a chunk in bytes.
const CHUNK: usize = 128 * 1024;

pub(crate) type Chunks = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// Packs the file or directory at `path` under `name`. Returns the archive as a stream and a
/// counter of its bytes.
pub(super) fn pack(path: PathBuf, name: String) -> (Chunks, Arc<AtomicU64>) {
    stream(move |archive| add_tree(archive, &path, Path::new(&name), &mut HashMap::new()))
}

/// Packs each local path under the name beside it. The contents of folders are left out.
pub(crate) fn pack_entries(entries: Vec<(PathBuf, PathBuf)>) -> Chunks {
    let fill = move |archive: &mut tar::Builder<Sender>| {
        let mut linked = HashMap::new();
        for (path, name) in &entries {
            add(archive, path, name, &mut linked)?;
        }
        Ok(())
    };
    stream(fill).0
}

/// Packs the contents of files, each under the name beside it. Links are followed.
pub(crate) fn pack_contents(files: Vec<(PathBuf, PathBuf)>) -> Chunks {
    let fill = move |archive: &mut tar::Builder<Sender>| {
        archive.follow_symlinks(true);
        archive.sparse(false);
        for (path, name) in &files {
            let added = archive.append_path_with_name(path, name);
            added.map_err(|error| io::Error::other(format!("cannot read {path:?}: {error}")))?;
        }
        Ok(())
    };
    stream(fill).0
}

fn stream(
    fill: impl FnOnce(&mut tar::Builder<Sender>) -> io::Result<()> + Send + 'static,
) -> (Chunks, Arc<AtomicU64>) {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let bytes = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&bytes);
    tokio::task::spawn_blocking(move || {
        let mut archive = tar::Builder::new(Sender {
            sender,
            buffer: BytesMut::new(),
            count,
        });
        archive.follow_symlinks(false);
        let added = fill(&mut archive);
        if let Err(error) = &added {
            archive.get_ref().fail(error);
        }
        match added.and_then(|()| archive.into_inner()) {
            Ok(mut output) => drop(output.flush()),
            Err(error) => tracing::debug!(%error, "cannot pack the files to copy"),
        }
    });
    let stream = futures::stream::unfold(receiver, |mut receiver| async {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    });
    (Box::pin(stream), bytes)
}

/// Adds a file, or a folder with its contents.
fn add_tree(
    archive: &mut tar::Builder<Sender>,
    path: &Path,
    name: &Path,
    linked: &mut HashMap<(u64, u64), PathBuf>,
) -> io::Result<()> {
    let with_path = |error: io::Error| error_at(path, &error);
    add(archive, path, name, linked)?;
    if path.symlink_metadata().map_err(with_path)?.is_dir() {
        let entries = std::fs::read_dir(path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for entry in entries.map_err(with_path)? {
            add_tree(
                archive,
                &entry.path(),
                &name.join(entry.file_name()),
                linked,
            )?;
        }
    }
    Ok(())
}

/// Adds one entry. `linked` has the first name of each file with several, by device and inode.
fn add(
    archive: &mut tar::Builder<Sender>,
    path: &Path,
    name: &Path,
    linked: &mut HashMap<(u64, u64), PathBuf>,
) -> io::Result<()> {
    let with_path = |error: io::Error| error_at(path, &error);
    let metadata = std::fs::symlink_metadata(path).map_err(with_path)?;
    if metadata.file_type().is_socket() {
        return Ok(());
    }
    let is_linked = metadata.is_file() && metadata.nlink() > 1;
    if is_linked {
        let first = linked.entry((metadata.dev(), metadata.ino()));
        let first = first.or_insert_with(|| name.to_owned());
        if first != name {
            let mut header = header(&metadata, tar::EntryType::Link);
            return archive
                .append_link(&mut header, name, first)
                .map_err(with_path);
        }
    }
    if let Some(kind) = special(metadata.file_type()) {
        // The library would store it under its local path.
        let mut header = header(&metadata, kind);
        let (major, minor) = shoal_build_client::special_file::numbers(&metadata);
        header.set_device_major(major)?;
        header.set_device_minor(minor)?;
        return archive
            .append_data(&mut header, name, io::empty())
            .map_err(with_path);
    }
    archive.append_path_with_name(path, name).map_err(with_path)
}

fn error_at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the type of entry for a pipe or a device.
fn special(kind: std::fs::FileType) -> Option<tar::EntryType> {
    let kinds = [
        (kind.is_fifo(), tar::EntryType::Fifo),
        (kind.is_char_device(), tar::EntryType::Char),
        (kind.is_block_device(), tar::EntryType::Block),
    ];
    kinds
        .into_iter()
        .find_map(|(fits, kind)| fits.then_some(kind))
}

/// Returns the header of an entry without content.
fn header(metadata: &std::fs::Metadata, kind: tar::EntryType) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_metadata(metadata);
    header.set_entry_type(kind);
    header.set_size(0);
    header
}

struct Sender {
    sender: mpsc::Sender<io::Result<Bytes>>,
    buffer: BytesMut,
    count: Arc<AtomicU64>,
}

impl Sender {
    /// Ends the stream with an error, so that the daemon does not take a truncated archive for a
    /// complete one.
    fn fail(&self, error: &io::Error) {
        drop(
            self.sender
                .blocking_send(Err(io::Error::new(error.kind(), error.to_string()))),
        );
    }
}

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        self.count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if self.buffer.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.sender
            .blocking_send(Ok(self.buffer.split().freeze()))
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
