//! Decides into which directory and under which name a copy is unpacked. The rules are those of
//! `docker cp`, which follow `cp -a`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};

use crate::parse::mount::normal;

/// File or directory to copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CopySource {
    /// Path of the source. A slash or dot at the end says that the source must be a directory.
    pub(super) path: String,
    pub(super) is_directory: bool,
    /// Name of the symbolic link that was followed to the source; the copy keeps this name.
    pub(super) renamed: Option<String>,
}

/// Path to which the source is copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) path: String,
    pub(super) exists: bool,
    pub(super) is_directory: bool,
}

/// How to unpack the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    /// Directory into which the archive is unpacked.
    pub(super) directory: String,
    /// First component of the names in the archive.
    pub(super) old: String,
    /// Name that replaces the first component; `None` keeps the names.
    pub(super) new: Option<String>,
}

impl Plan {
    /// Returns the first component for the names in an archive that is packed for this plan.
    pub(super) fn name(&self, source: &CopySource) -> String {
        let asked = source
            .renamed
            .clone()
            .unwrap_or_else(|| directory_and_base(&source.path).1);
        self.new.clone().unwrap_or(asked)
    }
}

/// Splits a path into its directory and its last component. A dot at the end counts as a component.
pub(super) fn directory_and_base(path: &str) -> (String, String) {
    let cleaned = clean(Path::new(path));
    if names_current(path) {
        return (cleaned.display().to_string(), ".".to_owned());
    }
    match (cleaned.parent(), cleaned.file_name()) {
        (Some(parent), Some(name)) => (
            parent.display().to_string(),
            name.to_string_lossy().into_owned(),
        ),
        _ => ("/".to_owned(), "/".to_owned()),
    }
}

fn names_current(path: &str) -> bool {
    path.trim_end_matches('/').rsplit('/').next() == Some(".")
}

fn clean(path: &Path) -> PathBuf {
    normal(&Path::new("/").join(path))
}

/// Returns the absolute form of a local path. A slash or dot at the end is kept.
pub(super) fn absolute(path: &str) -> anyhow::Result<String> {
    let whole = if path.starts_with('/') {
        PathBuf::from(path)
    } else {
        std::env::current_dir()
            .context("cannot determine the current directory")?
            .join(path)
    };
    let mut text = clean(&whole).display().to_string();
    if names_current(path) {
        text.push_str("/.");
    } else if path.ends_with('/') && text != "/" {
        text.push('/');
    }
    Ok(text)
}

/// Describes a local source. If `follow` is true, a symbolic link is resolved.
pub(super) fn local(path: &str, follow: bool) -> anyhow::Result<CopySource> {
    let whole = absolute(path)?;
    // `symlink_metadata` describes a symbolic link itself. If the path ends with a slash or a dot,
    // the kernel follows the link, and `symlink_metadata` describes its target.
    let metadata = std::fs::symlink_metadata(&whole).map_err(|error| missing(&whole, &error))?;
    if !follow || !metadata.is_symlink() {
        return Ok(CopySource {
            path: whole,
            is_directory: metadata.is_dir(),
            renamed: None,
        });
    }

    let real = std::fs::canonicalize(&whole).map_err(|error| missing(&whole, &error))?;
    let renamed = Some(directory_and_base(&whole).1);
    Ok(CopySource {
        is_directory: real.is_dir(),
        path: real.display().to_string(),
        renamed,
    })
}

/// Describes the destination with this absolute path. The copy goes to the target of a symbolic link, even if the
/// target does not exist yet.
pub(super) fn local_destination(path: &str) -> anyhow::Result<Destination> {
    const MAX_LINKS: usize = 40;

    let mut real = PathBuf::from(path);
    for _ in 0..MAX_LINKS {
        let Ok(target) = std::fs::read_link(&real) else {
            let found = std::fs::metadata(&real).ok();
            // The copy would replace a device such as `/dev/null`.
            if found
                .as_ref()
                .is_some_and(|found| !found.is_dir() && !found.is_file())
            {
                bail!("invalid output path: \"{path}\" must be a directory or a regular file");
            }
            return Ok(Destination {
                path: real.display().to_string(),
                exists: found.is_some(),
                is_directory: found.is_some_and(|found| found.is_dir()),
            });
        };
        real.set_file_name(target);
        // A `..` behind a link to a directory cannot be resolved from the text of the path.
        if let (Some(Ok(parent)), Some(name)) =
            (real.parent().map(Path::canonicalize), real.file_name())
        {
            real = parent.join(name);
        }
    }
    bail!("too many symlinks in {path}")
}

fn missing(path: &str, error: &std::io::Error) -> anyhow::Error {
    match error.kind() {
        std::io::ErrorKind::NotFound => anyhow!("lstat {path}: no such file or directory"),
        std::io::ErrorKind::NotADirectory => anyhow!("lstat {path}: not a directory"),
        _ => anyhow!("lstat {path}: {error}"),
    }
}

/// Plans a copy, or fails if the destination cannot take the source.
pub(super) fn plan(source: &CopySource, destination: &Destination) -> anyhow::Result<Plan> {
    let (parent, name) = directory_and_base(&destination.path);
    let (_, in_archive) = directory_and_base(&source.path);
    let asserts_directory = destination.path.ends_with('/') || names_current(&destination.path);
    if destination.exists && destination.is_directory {
        return Ok(Plan {
            directory: destination.path.clone(),
            old: in_archive,
            new: source.renamed.clone(),
        });
    }

    if destination.exists && source.is_directory {
        bail!("cannot copy directory");
    }

    if !destination.exists && !source.is_directory && asserts_directory {
        bail!("no such directory");
    }

    Ok(Plan {
        directory: parent,
        old: in_archive,
        new: Some(name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str, is_directory: bool) -> CopySource {
        CopySource {
            path: path.to_owned(),
            is_directory,
            renamed: None,
        }
    }

    fn destination(path: &str, what: &str) -> Destination {
        Destination {
            path: path.to_owned(),
            exists: what != "missing",
            is_directory: what == "directory",
        }
    }

    #[test]
    fn copies_go_where_cp_puts_them() {
        let planned = |source: &CopySource, destination: &Destination| {
            plan(source, destination)
                .map(|plan| (plan.directory.clone(), plan.name(source)))
                .map_err(|error| error.to_string())
        };
        let to = |directory: &str, name: &str| Ok((directory.to_owned(), name.to_owned()));
        let file = source("/a/f", false);
        let folder = source("/a/d", true);
        let inside = source("/a/d/.", true);
        assert_eq!(
            planned(&file, &destination("/x", "directory")),
            to("/x", "f")
        );
        assert_eq!(planned(&file, &destination("/x", "file")), to("/", "x"));
        assert_eq!(
            planned(&file, &destination("/x/y", "missing")),
            to("/x", "y")
        );
        assert_eq!(
            planned(&file, &destination("/x/y/", "missing")),
            Err("no such directory".to_owned())
        );
        assert_eq!(
            planned(&folder, &destination("/x", "directory")),
            to("/x", "d")
        );
        assert_eq!(
            planned(&folder, &destination("/x/new", "missing")),
            to("/x", "new")
        );
        assert_eq!(
            planned(&folder, &destination("/x", "file")),
            Err("cannot copy directory".to_owned())
        );
        assert_eq!(
            planned(&inside, &destination("/x", "directory")),
            to("/x", ".")
        );
        assert_eq!(
            planned(&inside, &destination("/x/new", "missing")),
            to("/x", "new")
        );
        let followed = CopySource {
            renamed: Some("link".to_owned()),
            ..file
        };
        assert_eq!(
            planned(&followed, &destination("/x", "directory")),
            to("/x", "link")
        );
    }

    #[test]
    fn what_ends_a_path_is_kept() {
        assert_eq!(absolute("/a/../b/").unwrap(), "/b/");
        assert_eq!(absolute("/a/.").unwrap(), "/a/.");
        assert_eq!(directory_and_base("/"), ("/".to_owned(), "/".to_owned()));
        assert_eq!(
            directory_and_base("/a/b/."),
            ("/a/b".to_owned(), ".".to_owned())
        );
        assert_eq!(
            directory_and_base("a/b/"),
            ("/a".to_owned(), "b".to_owned())
        );
    }

    #[test]
    fn a_local_destination_is_the_target_of_its_links() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("sub")).unwrap();
        std::fs::write(root.join("real"), "old").unwrap();
        for (link, target) in [
            ("sub/up", "../real"),
            ("two", "sub/up"),
            ("dangling", "new"),
            ("ring", "ring"),
        ] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        let path = |name: &str| root.join(name).display().to_string();
        for (name, real, exists) in [("two", "real", true), ("dangling", "new", false)] {
            let found = local_destination(&path(name)).unwrap();
            assert_eq!((found.path, found.exists), (path(real), exists));
        }
        local_destination(&path("ring")).unwrap_err();
        local_destination("/dev/null").unwrap_err();
    }
}
