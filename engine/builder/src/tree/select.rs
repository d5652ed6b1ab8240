//! Finds the files that a path with wildcards means.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, Metadata, ProcLinks, is_missing};
use shoal_syntax::glob::{Glob, clean};

use super::pattern::{has_wildcard, name_glob};
use crate::BuildError;

/// Paths in an input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub path: String,
    pub has_wildcard: bool,
    /// Whether a symbolic link at the end of `path` stands for its target.
    pub follows_links: bool,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

/// Returns the paths that match, in alphabetical order and relative to `root`. Without wildcards, this is the
/// path itself, whether it exists or not.
pub(crate) fn expand(
    root: &Directory,
    path: &str,
    with_wildcards: bool,
) -> Result<Vec<PathBuf>, BuildError> {
    let cleaned = clean(&format!("/{path}"));
    let path = Path::new(cleaned.trim_start_matches('/'));
    if !with_wildcards || !has_wildcard(&cleaned) {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = vec![PathBuf::new()];
    let mut had_wildcard = false;
    for part in path {
        if had_wildcard {
            // As in Docker, only the part before the first wildcard may lead through links.
            found = folders(root, found)?;
        }
        let text = part.to_string_lossy();
        if has_wildcard(&text) {
            let glob = name_glob(&text)?;
            let mut next = Vec::new();
            for folder in &found {
                next.extend(matching(root, folder, &glob)?);
            }
            found = next;
            had_wildcard = true;
        } else {
            found.iter_mut().for_each(|path| path.push(part));
            if had_wildcard {
                found.retain(|path| root.open_any(path, false).is_ok());
            }
        }
    }
    Ok(found)
}

/// Returns the paths that are folders themselves.
fn folders(root: &Directory, paths: Vec<PathBuf>) -> Result<Vec<PathBuf>, BuildError> {
    let mut folders = Vec::new();
    for path in paths {
        if fs::metadata(root.open_any(&path, false)?)?.is_dir() {
            folders.push(path);
        }
    }
    Ok(folders)
}

fn matching(root: &Directory, folder: &Path, glob: &Glob) -> io::Result<Vec<PathBuf>> {
    let directory = match root.open_dir(folder) {
        Err(error) if is_missing(&error) => return Ok(Vec::new()),
        directory => directory?,
    };
    let entries = directory.entries()?.into_iter().map(|entry| entry.name);
    let mut names: Vec<_> = entries
        .filter(|name| glob.matches(name.as_bytes()))
        .collect();
    names.sort();
    Ok(names.into_iter().map(|name| folder.join(name)).collect())
}

/// A file or folder in a tree.
#[derive(Debug)]
pub(crate) struct ResolvedPath {
    /// Path without links, relative to the root.
    pub(crate) path: PathBuf,
    pub(crate) metadata: Metadata,
    /// The folder that contains it; the root itself for the root.
    pub(crate) parent: Directory,
}

impl ResolvedPath {
    pub(crate) fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Opens the folder itself.
    pub(crate) fn open(&self) -> io::Result<Directory> {
        match self.path.file_name() {
            Some(name) => self.parent.enter(name),
            None => self.parent.try_clone(),
        }
    }
}

/// Finds the file with a path. With `follows_link`, a link at its end stands for its target.
pub(crate) fn find(
    root: &Directory,
    path: &Path,
    follows_link: bool,
) -> Result<ResolvedPath, BuildError> {
    let missing = || not_found(path);
    let settle = |path: &Path| match root.settle(path, ProcLinks::AsText) {
        Err(error) if is_missing(&error) => Err(missing()),
        settled => Ok(settled?),
    };
    let settled = match (follows_link, path.file_name()) {
        (false, Some(name)) => settle(path.parent().unwrap_or(Path::new("")))?.join(name),
        _ => settle(path)?,
    };
    let parent = match root.open_dir(settled.parent().unwrap_or(Path::new(""))) {
        Err(error) if is_missing(&error) => return Err(missing()),
        parent => parent?,
    };
    let metadata = match settled.file_name() {
        Some(name) => parent.stat(name)?.ok_or_else(missing)?,
        None => fs::metadata(&parent)?,
    };
    Ok(ResolvedPath {
        path: settled,
        metadata,
        parent,
    })
}

pub(crate) fn not_found(path: &Path) -> BuildError {
    shoal_proto::error::Failure::not_found(format!("\"/{}\": not found", path.display())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_names_in_every_folder() {
        let folder = tempfile::tempdir().unwrap();
        for path in [
            "a/x/src/x.go",
            "a/y/src/y.go",
            "a/x/src/n.log",
            "b/.hidden",
            "[id]/page",
        ] {
            let path = folder.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink("a", folder.path().join("link")).unwrap();
        let root = Directory::open(folder.path()).unwrap();
        let expand = |path: &str| {
            let found = expand(&root, path, true).unwrap();
            found
                .iter()
                .map(|path| path.display().to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(expand("/a/*/src/*.go"), ["a/x/src/x.go", "a/y/src/y.go"]);
        assert_eq!(expand("link/*/src"), ["link/x/src", "link/y/src"]);
        assert_eq!(expand("b/*"), ["b/.hidden"]);
        assert_eq!(expand("[[]id]/page"), ["[id]/page"]);
        assert_eq!(expand("*/page"), ["[id]/page"]);
        assert_eq!(expand("missing"), ["missing"]);
        assert!(expand("missing/*").is_empty());
        assert!(expand("a/*.txt").is_empty());
        assert!(super::expand(&root, "a/[", true).is_err());

        let found = find(&root, Path::new("link/x"), true).unwrap();
        assert_eq!(found.path, Path::new("a/x"));
        let found = find(&root, Path::new("link"), false).unwrap();
        assert_eq!(found.metadata.kind, fs::FileKind::Link);
        let missing = find(&root, Path::new("link/none"), true).unwrap_err();
        assert_eq!(missing.failure.message, "\"/link/none\": not found");
    }
}
