//! Reads files of results for clients and frontends. Links stay below the root directory of the result.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_buildkit::fsutil::Stat;
use shoal_buildkit::gateway::{
    FileRange, ReadDirRequest, ReadDirResponse, ReadFileRequest, ReadFileResponse, StatFileRequest,
    StatFileResponse,
};
use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_proto::error::Failure;

use super::Bridge;
use crate::session::go_mode;
use crate::tree::blocking;
use crate::tree::pattern::name_glob;
use crate::{BuildError, Tree};

/// Maximum size of a file to send at once. Clients accept no larger messages.
const MAX_FILE: u64 = (16 << 20) - 1024;
/// Longest pattern of file names in bytes.
const LONGEST_PATTERN: usize = 4096;

impl Bridge {
    /// Calls a function with the root directory of some files.
    async fn read<T: Send + 'static>(
        &self,
        tree: Tree,
        read: impl FnOnce(&Directory) -> Result<T, BuildError> + Send + 'static,
    ) -> Result<T, BuildError> {
        let services = self.services()?;
        blocking(move || read(tree.open(&services.images)?.directory())).await
    }

    pub(super) async fn read_file(
        &self,
        tree: Tree,
        request: ReadFileRequest,
    ) -> Result<ReadFileResponse, BuildError> {
        let read = move |root: &Directory| read_file(root, &request.file_path, request.range);
        let data = self.read(tree, read).await?;
        Ok(ReadFileResponse { data })
    }

    pub(super) async fn read_dir(
        &self,
        tree: Tree,
        request: ReadDirRequest,
    ) -> Result<ReadDirResponse, BuildError> {
        let read =
            move |root: &Directory| read_dir(root, &request.dir_path, &request.include_pattern);
        let entries = self.read(tree, read).await?;
        Ok(ReadDirResponse { entries })
    }

    pub(super) async fn stat_file(
        &self,
        tree: Tree,
        request: StatFileRequest,
    ) -> Result<StatFileResponse, BuildError> {
        let stat = self
            .read(tree, move |root| stat_file(root, &request.path))
            .await?;
        Ok(StatFileResponse { stat: Some(stat) })
    }
}

/// Names the path in an error as Go does, because frontends look for these words.
fn failed(what: &str, path: &str, error: &io::Error) -> BuildError {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            Failure::not_found(format!("{what} {path}: no such file or directory")).into()
        }
        _ => BuildError::invalid(format!("{what} {path}: {error}")),
    }
}

fn relative(path: &str) -> PathBuf {
    Path::new(path.trim_start_matches('/')).to_owned()
}

fn read_file(root: &Directory, path: &str, range: Option<FileRange>) -> Result<Bytes, BuildError> {
    let cannot = |error: io::Error| failed("open", path, &error);
    let mut file = root.open_file(&relative(path)).map_err(cannot)?;
    let mut limit = None;
    if let Some(range) = range {
        let invalid = |_| BuildError::invalid(format!("invalid part of the file {path}"));
        let offset = u64::try_from(range.offset).map_err(invalid)?;
        let length = u64::try_from(range.length).map_err(invalid)?;
        limit = Some(length).filter(|length| *length > 0);
        file.seek(SeekFrom::Start(offset)).map_err(cannot)?;
    }
    let mut data = Vec::new();
    let most = limit.unwrap_or(u64::MAX).min(MAX_FILE + 1);
    file.take(most).read_to_end(&mut data).map_err(cannot)?;
    if data.len() as u64 > MAX_FILE {
        return Err(BuildError::invalid(format!(
            "the file {path} is larger than 16 MiB: ask for a part of it"
        )));
    }
    Ok(data.into())
}

fn read_dir(root: &Directory, path: &str, pattern: &str) -> Result<Vec<Stat>, BuildError> {
    if pattern.len() > LONGEST_PATTERN {
        return Err(BuildError::invalid("the pattern of file names is too long"));
    }
    let pattern = Some(pattern).filter(|pattern| !pattern.is_empty());
    let glob = pattern.map(name_glob).transpose()?;
    let cannot = |error: io::Error| failed("open", path, &error);
    let directory = root.open_dir(&relative(path)).map_err(cannot)?;
    let mut names: Vec<OsString> = directory
        .entries()
        .map_err(cannot)?
        .into_iter()
        .map(|entry| entry.name)
        .filter(|name| {
            let glob = glob.as_ref();
            glob.is_none_or(|glob| glob.matches(name.as_bytes()))
        })
        .collect();
    names.sort();
    let mut stats = Vec::with_capacity(names.len());
    for name in names {
        // Files of results do not change, so the name still exists.
        if let Some(metadata) = directory.stat(&name).map_err(cannot)? {
            stats.push(describe(&directory, &name, &metadata).map_err(cannot)?);
        }
    }
    Ok(stats)
}

fn stat_file(root: &Directory, path: &str) -> Result<Stat, BuildError> {
    let cannot = |error: io::Error| failed("lstat", path, &error);
    let handle = root.open_any(&relative(path), true).map_err(cannot)?;
    let metadata = fs::metadata(&handle).map_err(cannot)?;
    let name = Path::new(path).file_name().unwrap_or(OsStr::new("/"));
    Ok(stat(name, &metadata))
}

fn describe(directory: &Directory, name: &OsStr, metadata: &Metadata) -> io::Result<Stat> {
    let mut stat = stat(name, metadata);
    if metadata.kind == FileKind::Link {
        let target = directory.read_link(name)?;
        stat.linkname = Bytes::copy_from_slice(target.as_bytes());
    }
    Ok(stat)
}

fn stat(name: &OsStr, metadata: &Metadata) -> Stat {
    let nanos = metadata.modified.0.saturating_mul(1_000_000_000);
    Stat {
        path: Bytes::copy_from_slice(name.as_bytes()),
        mode: go_mode(metadata.kind, metadata.mode),
        uid: metadata.uid,
        gid: metadata.gid,
        size: i64::try_from(metadata.size).unwrap_or(i64::MAX),
        mod_time: nanos.saturating_add(metadata.modified.1.into()),
        devmajor: metadata.special.0.into(),
        devminor: metadata.special.1.into(),
        ..Stat::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> (tempfile::TempDir, Directory) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        std::fs::create_dir(path.join("etc")).unwrap();
        std::fs::write(path.join("etc/passwd"), "root:x").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", path.join("link")).unwrap();
        std::os::unix::fs::symlink("../../../etc", path.join("up")).unwrap();
        let directory = Directory::open(path).unwrap();
        (folder, directory)
    }

    #[test]
    fn links_stay_in_the_result() {
        let (_folder, root) = folder();
        assert_eq!(read_file(&root, "/link", None).unwrap(), "root:x");
        assert_eq!(read_file(&root, "up/passwd", None).unwrap(), "root:x");
        assert_eq!(stat_file(&root, "/link").unwrap().size, 6);
        let error = read_file(&root, "/etc/shadow", None).unwrap_err();
        assert_eq!(
            error.to_string(),
            "open /etc/shadow: no such file or directory"
        );
    }

    #[test]
    fn a_part_of_a_file_can_be_read() {
        let (_folder, root) = folder();
        let range = |offset, length| Some(FileRange { offset, length });
        let read = |range| read_file(&root, "/etc/passwd", range);
        assert_eq!(read(range(1, 3)).unwrap(), "oot");
        assert_eq!(read(range(4, 0)).unwrap(), ":x");
        assert_eq!(read(range(40, 4)).unwrap(), "");
        assert!(read(range(-1, 4)).is_err());
    }

    #[test]
    fn folders_are_listed_by_pattern() {
        let (_folder, root) = folder();
        let names = |pattern| {
            let entries = read_dir(&root, "/", pattern).unwrap();
            entries
                .into_iter()
                .map(|entry| entry.path)
                .collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["etc", "link", "up"]);
        assert_eq!(names("?*n*"), ["link"]);
        assert_eq!(names("e\\tc"), ["etc"]);
        assert_eq!(names("*x"), [""; 0]);
        let link = &read_dir(&root, "", "link").unwrap()[0];
        assert_eq!(link.linkname, "/etc/passwd");
        assert_eq!(link.mode, 1 << 27 | 0o777);
    }
}
