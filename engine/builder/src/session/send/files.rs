//! [`FileSender`], which describes the files of a tree and reads those that the client asks for.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_image::ImageStore;
use shoal_image::layer::apply::is_allowed;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;

use super::{PART, cannot_read};
use crate::session::entry::go_mode;
use crate::tree::View;
use crate::{BuildError, Tree};

/// Sends files to a client. Clones share everything.
#[derive(Clone)]
pub(super) struct FileSender {
    view: Arc<View>,
    /// For each description that was sent, the path of the file until the client asks for it; `None` for
    /// entries without content.
    files: Arc<Mutex<Vec<Option<PathBuf>>>>,
}

/// A folder whose entries are being described.
struct Level {
    folder: Directory,
    path: PathBuf,
    /// Names in reverse order.
    names: Vec<OsString>,
}

impl Level {
    fn new(folder: Directory, path: PathBuf) -> io::Result<Self> {
        let entries = folder.entries()?.into_iter();
        let mut names: Vec<_> = entries.map(|entry| entry.name).collect();
        names.sort_by(|left, right| right.cmp(left));
        Ok(Self {
            folder,
            path,
            names,
        })
    }
}

impl FileSender {
    /// Opens the files. Blocks the calling thread.
    pub(super) fn open(images: &ImageStore, tree: &Tree) -> Result<Self, BuildError> {
        Ok(Self {
            view: Arc::new(tree.open(images)?),
            files: Arc::default(),
        })
    }

    /// Describes all files to the client.
    pub(super) async fn describe(&self, to_client: mpsc::Sender<Packet>) -> Result<(), BuildError> {
        let sender = self.clone();
        let described = tokio::task::spawn_blocking(move || sender.walk(&to_client)).await;
        let described = described.map_err(|error| Failure::internal(&error))?;
        described.map_err(|error| cannot_read(&error))
    }

    fn walk(&self, to_client: &mpsc::Sender<Packet>) -> io::Result<()> {
        // The first path of each file that has several.
        let mut linked = HashMap::new();
        let mut levels = vec![Level::new(
            self.view.directory().try_clone()?,
            PathBuf::new(),
        )?];
        while let Some(level) = levels.last_mut() {
            let Some(name) = level.names.pop() else {
                levels.pop();
                continue;
            };
            let Some(metadata) = level.folder.stat(&name)? else {
                continue;
            };
            let path = level.path.join(&name);
            let mut stat = describe(&level.folder, &name, &path, &metadata)?;
            if metadata.kind == FileKind::File && metadata.links > 1 {
                let key = (metadata.device, metadata.inode);
                if let Some(first) = linked.get(&key) {
                    stat.linkname = Bytes::clone(first);
                    stat.size = 0;
                } else {
                    linked.insert(key, stat.path.clone());
                }
            }
            let has_content = metadata.kind == FileKind::File && stat.linkname.is_empty();
            self.files.lock().push(has_content.then(|| path.clone()));
            if !send_stat(to_client, Some(stat)) {
                return Ok(());
            }
            if metadata.is_dir() {
                let inner = level.folder.enter(&name)?;
                levels.push(Level::new(inner, path)?);
            }
        }
        send_stat(to_client, None);
        Ok(())
    }

    /// Sends the content that a client asks for.
    pub(super) async fn send(
        &self,
        id: u32,
        to_client: mpsc::Sender<Packet>,
    ) -> Result<(), BuildError> {
        let number = usize::try_from(id).unwrap_or(usize::MAX);
        let path = self.files.lock().get_mut(number).and_then(Option::take);
        let path = path.ok_or_else(|| {
            BuildError::invalid("the build client asks for a file that does not exist")
        })?;
        let view = Arc::clone(&self.view);
        let read = move || read(view.directory(), &path, id, &to_client);
        let read = tokio::task::spawn_blocking(read).await;
        let read = read.map_err(|error| Failure::internal(&error))?;
        read.map_err(|error| cannot_read(&error))
    }
}

/// Sends a description. Returns false if the client is gone.
fn send_stat(to_client: &mpsc::Sender<Packet>, stat: Option<Stat>) -> bool {
    let packet = Packet {
        stat,
        ..Packet::default()
    };
    to_client.blocking_send(packet).is_ok()
}

fn read(
    root: &Directory,
    path: &Path,
    id: u32,
    to_client: &mpsc::Sender<Packet>,
) -> io::Result<()> {
    let mut file = root.open_file(path)?;
    let size = usize::try_from(fs::metadata(&file)?.size).unwrap_or(usize::MAX);
    loop {
        let mut data = vec![0; size.min(PART)];
        let length = match file.read(&mut data) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        data.truncate(length);
        let packet = Packet {
            r#type: PacketType::PacketData.into(),
            id,
            data: data.into(),
            ..Packet::default()
        };
        // Empty data marks the end. A client that is gone needs no more.
        if to_client.blocking_send(packet).is_err() || length == 0 {
            return Ok(());
        }
    }
}

fn describe(
    folder: &Directory,
    name: &OsStr,
    path: &Path,
    metadata: &Metadata,
) -> io::Result<Stat> {
    let (seconds, nanos) = metadata.modified;
    let mut stat = Stat {
        path: Bytes::copy_from_slice(path.as_os_str().as_bytes()),
        mode: go_mode(metadata.kind, metadata.mode),
        uid: metadata.uid,
        gid: metadata.gid,
        mod_time: seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(nanos.into()),
        devmajor: metadata.special.0.into(),
        devminor: metadata.special.1.into(),
        ..Stat::default()
    };
    match metadata.kind {
        FileKind::File => {
            stat.size = i64::try_from(metadata.size).unwrap_or(i64::MAX);
            add_attributes(&mut stat, folder.open_file(Path::new(name))?)?;
        }
        FileKind::Directory => add_attributes(&mut stat, folder.enter(name)?)?,
        FileKind::Link => {
            let target = folder.read_link(name)?;
            stat.linkname = Bytes::copy_from_slice(target.as_bytes());
        }
        _ => {}
    }
    Ok(stat)
}

fn add_attributes(stat: &mut Stat, file: impl AsFd) -> io::Result<()> {
    for name in fs::attributes(&file)? {
        // A name in another encoding cannot be sent.
        let Some(text) = name.to_str().filter(|name| is_allowed(name.as_bytes())) else {
            continue;
        };
        if let Some(value) = fs::attribute(&file, &name)? {
            stat.xattrs.insert(text.to_owned(), value.into());
        }
    }
    Ok(())
}
