//! [`Selection`], which decides which files of a folder the daemon gets.

use std::path::Path;

use shoal_syntax::ignore::Ignore;
use tonic::Status;

use super::Lists;
use super::follow::follow;

/// Letters with a meaning in patterns.
const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];

/// Files that the daemon wants. Paths are relative to the folder.
#[derive(Debug)]
pub(super) struct Selection {
    /// `None` selects everything that is not excluded.
    include: Option<Include>,
    exclude: Ignore,
    /// Paths, not patterns. No exception brings them back.
    withheld: Vec<String>,
}

#[derive(Debug)]
struct Include {
    patterns: Ignore,
    /// For each pattern, its folders before the first one with special letters.
    beginnings: Vec<String>,
}

impl Selection {
    /// Reads the lists of a request. `root` is the folder in which links are followed.
    pub(super) fn new(root: &Path, lists: &Lists) -> Result<Self, Status> {
        let mut included = lists.include.clone();
        included.extend(follow(root, &lists.follow));
        let is_whole = |path: &String| matches!(path.trim_matches('/'), "" | ".");
        let is_all = included.is_empty() || included.iter().any(is_whole);
        Ok(Self {
            include: if is_all {
                None
            } else {
                Some(Include {
                    patterns: parse(&included)?,
                    beginnings: included.iter().map(|pattern| beginning(pattern)).collect(),
                })
            },
            exclude: parse(&lists.exclude)?,
            withheld: Vec::new(),
        })
    }

    pub(super) fn without(self, withheld: Vec<String>) -> Self {
        Self { withheld, ..self }
    }

    /// Returns whether the daemon gets the file.
    pub(super) fn has(&self, path: &str) -> bool {
        let include = self.include.as_ref();
        include.is_none_or(|include| include.patterns.hides(path))
            && !self.exclude.hides(path)
            && !self.withholds(path)
    }

    /// Returns whether the daemon may get files below a folder.
    pub(super) fn enters(&self, folder: &str) -> bool {
        let may_include = |include: &Include| {
            let mut beginnings = include.beginnings.iter();
            include.patterns.hides(folder)
                || beginnings
                    .any(|beginning| is_below(beginning, folder) || is_below(folder, beginning))
        };
        self.include.as_ref().is_none_or(may_include)
            && self.exclude.hidden_by(folder).is_none()
            && !self.withholds(folder)
    }

    fn withholds(&self, path: &str) -> bool {
        self.withheld.iter().any(|one| is_below(path, one))
    }
}

/// Returns whether `path` is `folder` or lies in it. All paths lie in the empty one.
fn is_below(path: &str, folder: &str) -> bool {
    let rest = path.strip_prefix(folder);
    rest.is_some_and(|rest| folder.is_empty() || rest.is_empty() || rest.starts_with('/'))
}

fn beginning(pattern: &str) -> String {
    let pattern = pattern.trim_start_matches('!').trim_matches('/');
    let plain = pattern
        .split('/')
        .take_while(|name| !name.contains(SPECIAL));
    plain.collect::<Vec<_>>().join("/")
}

/// Reads patterns with the rules of `.dockerignore`, which BuildKit uses for all lists.
fn parse(patterns: &[String]) -> Result<Ignore, Status> {
    // Behind a blank, `#` begins no comment.
    let lines: String = patterns
        .iter()
        .map(|pattern| format!(" {pattern}\n"))
        .collect();
    let parsed = Ignore::parse("patterns of the build", lines.as_bytes());
    parsed.map_err(|error| Status::invalid_argument(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(include: &[&str], exclude: &[&str]) -> Selection {
        let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
        let lists = Lists {
            include: texts(include),
            exclude: texts(exclude),
            ..Lists::default()
        };
        Selection::new(Path::new("/none"), &lists).unwrap()
    }

    #[test]
    fn an_included_folder_brings_everything_below() {
        let selection = selection(&["src", "docs/*.md"], &[]);
        assert!(selection.has("src") && selection.has("src/a/b"));
        assert!(selection.has("docs/a.md") && !selection.has("docs/a.txt"));
        assert!(selection.enters("docs") && !selection.has("docs"));
        assert!(!selection.enters("target") && !selection.enters("srcs"));
    }

    #[test]
    fn patterns_in_every_folder_enter_every_folder() {
        let selection = selection(&["**/package.json"], &["node_modules"]);
        assert!(selection.enters("a") && selection.enters("a/b"));
        assert!(selection.has("a/b/package.json") && !selection.has("a/b/other"));
        assert!(!selection.enters("node_modules"));
    }

    #[test]
    fn exceptions_open_excluded_folders() {
        let selection = selection(&[], &["#vendor", "data", "!data/keep"]);
        assert!(!selection.has("data/x") && selection.has("data/keep"));
        assert!(selection.enters("data") && !selection.enters("data/other"));
        assert!(!selection.enters("#vendor"));
    }
}
