//! Writes an archive from the daemon to a file or to standard output.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use shoal_cli_client::Request;
use shoal_cli_client::stream::Source;
use shoal_kit::entropy::Entropy;
use shoal_render::exit::fail;
use shoal_render::terminal;

/// How safely an archive is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    /// The kernel writes the file when it likes.
    Cached,
    /// The file is on the disk before it replaces an older one.
    Synced,
}

/// Sends a request for an archive and writes the response to a file or to standard output.
pub(crate) async fn save_to(
    request: Request<'_>,
    path: Option<&Path>,
    verb: &str,
    keep: Keep,
) -> anyhow::Result<()> {
    if path.is_none() && terminal::stdout_is_terminal() {
        return Err(fail(
            1,
            format!("cowardly refusing to {verb} to a terminal. Use the -o flag or redirect"),
        ));
    }

    let mut source = Source::Body(request.send().await?.into_body());
    let Some(path) = path else {
        while let Some(chunk) = source.chunk().await? {
            io::stdout().lock().write_all(&chunk)?;
        }
        return Ok(());
    };

    let cannot_write = || format!("cannot write {}", path.display());
    let mut output = ArchiveFile::create(path).with_context(cannot_write)?;
    while let Some(chunk) = source.chunk().await? {
        output.file.write_all(&chunk).with_context(cannot_write)?;
    }
    output.finish(keep).with_context(cannot_write)
}

/// A file that is being written. A regular file gets its name only when it is complete, so that a failure
/// leaves no truncated archive.
#[derive(Debug)]
pub(crate) struct ArchiveFile {
    pub(crate) file: File,
    /// The temporary path and the final one; `None` for a device, a pipe, or a file that is already open.
    paths: Option<(PathBuf, PathBuf)>,
}

impl ArchiveFile {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        // Images and backups can contain secrets.
        let mut options = OpenOptions::new();
        options.write(true).mode(0o600);
        let target = match path.metadata() {
            Ok(found) if found.is_file() && !is_descriptor(path) => path.canonicalize()?,
            Ok(found) => {
                let file = options.append(found.is_file()).open(path)?;
                return Ok(Self { file, paths: None });
            }
            Err(_) if path.is_symlink() => {
                return Err(io::Error::other("the link leads to no file"));
            }
            Err(_) => path.to_owned(),
        };

        // An interrupted command leaves its file, and the ids of processes repeat in containers.
        let random = Entropy::from_system().next_u64();
        let partial = target.with_extension(format!("partial-{random:x}"));
        Ok(Self {
            file: options.create_new(true).open(&partial)?,
            paths: Some((partial, target)),
        })
    }

    pub(crate) fn finish(mut self, keep: Keep) -> io::Result<()> {
        if let Some((partial, target)) = &self.paths {
            if keep == Keep::Synced {
                self.file.sync_all()?;
            }
            std::fs::rename(partial, target)?;
            if keep == Keep::Synced {
                File::open(target.with_file_name("."))?.sync_all()?;
            }
        }

        self.paths = None;
        Ok(())
    }
}

/// Returns whether the path names a file that the caller has opened, as the shell does for `>>`.
fn is_descriptor(path: &Path) -> bool {
    ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"]
        .iter()
        .any(|start| path.starts_with(start))
}

impl Drop for ArchiveFile {
    fn drop(&mut self) {
        if let Some((partial, _)) = &self.paths {
            let _ = std::fs::remove_file(partial);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn begin(path: &Path) -> ArchiveFile {
        let mut output = ArchiveFile::create(path).unwrap();
        output.file.write_all(b"new").unwrap();
        output
    }

    #[test]
    fn a_link_stays_and_its_file_is_replaced_only_by_a_whole_archive() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        let link = folder.path().join("link");
        symlink(&file, &link).unwrap();
        ArchiveFile::create(&link).unwrap_err();

        std::fs::write(&file, "old").unwrap();
        drop(begin(&link));
        assert_eq!(std::fs::read(&file).unwrap(), b"old");
        assert_eq!(folder.path().read_dir().unwrap().count(), 2);

        begin(&link).finish(Keep::Synced).unwrap();
        assert!(link.is_symlink());
        assert_eq!(std::fs::read(&file).unwrap(), b"new");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_open_file_keeps_its_content() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"old ").unwrap();
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        begin(&path).finish(Keep::Cached).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"old new");
    }

    #[test]
    fn a_pipe_gets_the_archive() {
        let (mut reader, writer) = io::pipe().unwrap();
        let path = PathBuf::from(format!("/proc/self/fd/{}", writer.as_raw_fd()));
        begin(&path).finish(Keep::Synced).unwrap();

        let mut received = [0; 3];
        reader.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"new");
    }
}
