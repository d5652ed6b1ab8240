//! Symbolic links on the way to the files that the daemon needs.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_syntax::ignore::Ignore;

/// Most links that are followed one after another, as in the kernel.
const DEEPEST: usize = 40;

/// Maximum number of paths that are followed. Links in a circle could lead to more and more.
const MAX_PATHS: usize = 10_000;

/// Returns patterns for `paths`, for the links on the way to them, and for the targets of the links. `paths` can
/// have patterns, too, and are relative to `root`. An absolute target lies in `root`, as it will in the image.
pub(super) fn follow(root: &Path, paths: &[String]) -> BTreeSet<String> {
    let mut links = Links {
        root,
        found: BTreeSet::new(),
        seen: BTreeSet::new(),
    };
    for path in paths {
        links.add(parts(path), 0);
    }
    links.found
}

struct Links<'a> {
    root: &'a Path,
    found: BTreeSet<String>,
    seen: BTreeSet<Vec<String>>,
}

impl Links<'_> {
    fn add(&mut self, path: Vec<String>, depth: usize) {
        if depth > DEEPEST || self.seen.len() >= MAX_PATHS || !self.seen.insert(path.clone()) {
            return;
        }
        if path.is_empty() {
            self.found.insert(".".to_owned());
        }
        for (index, name) in path.iter().enumerate() {
            let (folder, rest) = (&path[..index], &path[index + 1..]);
            let targets = self.targets(folder, name);
            if !targets.is_empty() {
                self.found.insert(path[..=index].join("/"));
                for target in targets {
                    self.add([&target, rest].concat(), depth + 1);
                }
                return;
            }
        }
        if !path.is_empty() {
            self.found.insert(path.join("/"));
        }
    }

    /// Returns the targets of the links in `folder` whose names match.
    fn targets(&self, folder: &[String], name: &str) -> Vec<Vec<String>> {
        let place = self.root.join(plain(&folder.join("/")));
        let target = |name: &str| {
            let target = std::fs::read_link(place.join(name)).ok()?;
            // Names that are not UTF-8 cannot stand in a Dockerfile.
            let target = escaped(target.to_str()?);
            let path = match target.starts_with('/') {
                true => target,
                false => format!("{}/{target}", folder.join("/")),
            };
            Some(parts(&path))
        };
        if !name.contains(['*', '?', '[']) {
            return target(&plain(name)).into_iter().collect();
        }

        let Ok(pattern) = Ignore::parse("", format!(" {name}").as_bytes()) else {
            return Vec::new();
        };
        let Ok(entries) = std::fs::read_dir(&place) else {
            return Vec::new();
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names
            .filter(|name| pattern.hides(name))
            .filter_map(|name| target(&name))
            .collect()
    }
}

/// Splits a path into names, without `.` and `..`. It cannot lead out of the root.
fn parts(path: &str) -> Vec<String> {
    let mut parts = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name.to_owned()),
        }
    }
    parts
}

/// Turns a name into a pattern that matches only this name.
fn escaped(name: &str) -> String {
    let escape = |letter: char| {
        let is_special = matches!(letter, '*' | '?' | '[' | '\\');
        is_special.then_some('\\').into_iter().chain([letter])
    };
    name.chars().flat_map(escape).collect()
}

/// Turns a pattern without special letters into the name that it matches.
fn plain(pattern: &str) -> String {
    let mut letters = pattern.chars();
    let mut name = String::new();
    while let Some(letter) = letters.next() {
        let letter = if letter == '\\' {
            letters.next()
        } else {
            Some(letter)
        };
        name.extend(letter);
    }
    name
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn followed(root: &Path, paths: &[&str]) -> Vec<String> {
        let paths: Vec<_> = paths.iter().map(|path| (*path).to_owned()).collect();
        follow(root, &paths).into_iter().collect()
    }

    #[test]
    fn links_and_their_targets_are_selected() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        std::fs::create_dir_all(root.join("real/deep")).unwrap();
        symlink("real", root.join("link")).unwrap();
        symlink("/real/a*b", root.join("odd")).unwrap();
        symlink("../link/deep", root.join("real/back")).unwrap();
        symlink("circle/x", root.join("circle")).unwrap();

        assert_eq!(followed(root, &["real/x", "none"]), ["none", "real/x"]);
        assert_eq!(
            followed(root, &["link/x", "link/y"]),
            ["link", "real/x", "real/y"]
        );
        assert_eq!(followed(root, &["odd"]), ["odd", "real/a\\*b"]);
        assert_eq!(followed(root, &["li*"]), ["li*", "real"]);
        assert_eq!(
            followed(root, &["real/back/x"]),
            ["link", "real/back", "real/deep/x"]
        );
        assert_eq!(followed(root, &["circle"]), ["circle"]);
        assert_eq!(followed(root, &["/"]), ["."]);
    }
}
