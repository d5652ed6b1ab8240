//! Resolves the paths of a file without looking at the disk.

use std::path::{Component, Path, PathBuf};

/// The folders against which the paths of one file are resolved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Folders<'a> {
    /// `None` leaves relative paths as they are.
    pub(crate) base: Option<&'a Path>,
    pub(crate) home: Option<&'a str>,
}

impl Folders<'_> {
    pub(crate) fn resolve(&self, path: &str) -> Result<String, String> {
        let resolved = match (path.strip_prefix('~'), self.base) {
            (Some(rest), _) => {
                let home = self
                    .home
                    .ok_or("cannot expand ~, because HOME is not set")?;
                join(Path::new(home), Path::new(rest.trim_start_matches('/')))
            }
            (None, Some(base)) if !path.is_empty() && !path.starts_with('/') => {
                join(base, Path::new(path))
            }
            (None, _) => return Ok(path.to_owned()),
        };
        let text = resolved.to_str().map(str::to_owned);
        text.ok_or_else(|| format!("the path {} is not Unicode", resolved.display()))
    }
}

/// Returns whether a path begins like `~anna`. A shell takes that for a user's home, but Compose
/// takes it for `~/anna`.
pub(crate) fn names_user(path: &str) -> bool {
    matches!(path.as_bytes(), [b'~', next, ..] if *next != b'/')
}

/// Returns whether a path begins with a drive or a share of Windows.
pub(crate) fn is_of_windows(path: &str) -> bool {
    match path.as_bytes() {
        [drive, b':', b'/' | b'\\', ..] => drive.is_ascii_alphabetic(),
        bytes => bytes.starts_with(br"\\"),
    }
}

/// Returns whether the context of a build is something else than a folder of the host.
pub(crate) fn is_remote(context: &str) -> bool {
    let prefixes = ["git@", "github.com/", "service:"];
    context.contains("://") || prefixes.iter().any(|prefix| context.starts_with(prefix))
}

/// Joins a path to an absolute folder, and removes `.` and `..`.
pub(crate) fn join(base: &Path, path: &Path) -> PathBuf {
    let mut joined = PathBuf::new();
    for component in base.join(path).components() {
        if component == Component::ParentDir {
            joined.pop();
        } else {
            joined.push(component);
        }
    }
    joined
}

pub(crate) fn parent(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}
