//! The files that one rule of `develop.watch` covers, and the difference between two of their states.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use shoal_build_client::Ignore;
use shoal_compose::model::{Build, Watch};

/// The data of git, and the temporary files of editors.
const ALWAYS_IGNORED: [&str; 7] = [
    "**/.git",
    "**/.idea",
    "**/*~",
    "**/.*.sw?",
    "**/.#*",
    "**/#*#",
    "**/*___jb_*___",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Folder,
    /// A regular file or a symbolic link. Programs can set the time of modification back, so
    /// `changed` is the time of the inode's last change, in seconds and nanoseconds.
    File {
        inode: u64,
        bytes: u64,
        changed: (i64, i64),
    },
}

/// By absolute paths. A folder sorts directly before its contents.
pub(super) type Snapshot = BTreeMap<PathBuf, Entry>;

pub(super) struct Tree {
    root: PathBuf,
    /// If empty, all files are included.
    include: Ignore,
    /// Patterns, with the folder that they are relative to.
    ignores: Vec<(PathBuf, Ignore)>,
}

impl Tree {
    pub(super) fn new(rule: &Watch, build: Option<&Build>) -> anyhow::Result<Self> {
        let root = rule.path.clone();
        let mut ignores = vec![
            (
                root.clone(),
                patterns("ignore", &ALWAYS_IGNORED.map(String::from))?,
            ),
            (root.clone(), patterns("ignore", &rule.ignore)?),
        ];
        if let Some(build) = build {
            ignores.push((PathBuf::from(&build.context), ignore_file(build)?));
        }
        Ok(Self {
            root,
            include: patterns("include", &rule.include)?,
            ignores,
        })
    }

    /// Lists the files. `watch` is called for each folder before it is read, so that every change is
    /// either in the result or causes an event.
    pub(super) fn scan(
        &self,
        watch: &dyn Fn(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Snapshot> {
        // The root may be a file that editors replace, a link to such a file, or still missing.
        for root in self.root.canonicalize().iter().chain([&self.root]) {
            if let Some(above) = root.ancestors().skip(1).find(|folder| folder.exists()) {
                watch(above)?;
            }
        }

        let mut snapshot = Snapshot::new();
        let mut waiting = vec![self.root.clone()];
        while let Some(path) = waiting.pop() {
            let is_root = path == self.root;
            let metadata = if is_root {
                path.metadata()
            } else {
                path.symlink_metadata()
            };
            let Some(entry) = existing(metadata, &path)?.as_ref().and_then(entry) else {
                continue;
            };

            if entry == Entry::Folder && (is_root || self.enters(&path)) {
                watch(&path)?;
                let children = path
                    .read_dir()
                    .and_then(Iterator::collect::<io::Result<Vec<_>>>);
                let children = existing(children, &path)?.into_iter().flatten();
                waiting.extend(children.map(|child| child.path()));
            }
            // The target of a root folder belongs to the image, and keeps its owner and mode.
            let is_listed = if is_root {
                entry != Entry::Folder
            } else {
                self.covers(&path)
            };
            if is_listed {
                snapshot.insert(path, entry);
            }
        }
        Ok(snapshot)
    }

    fn enters(&self, folder: &Path) -> bool {
        !self.ignores.iter().any(|(base, ignore)| {
            relative(folder, base).is_some_and(|name| ignore.hidden_by(&name).is_some())
        })
    }

    fn covers(&self, path: &Path) -> bool {
        let matches =
            |base: &Path, list: &Ignore| relative(path, base).is_some_and(|name| list.hides(&name));
        (self.include.is_empty() || matches(&self.root, &self.include))
            && !self.ignores.iter().any(|(base, list)| matches(base, list))
    }
}

/// Returns `None` for sockets, pipes and devices.
fn entry(metadata: &Metadata) -> Option<Entry> {
    if metadata.is_dir() {
        return Some(Entry::Folder);
    }
    (metadata.is_file() || metadata.is_symlink()).then(|| Entry::File {
        inode: metadata.ino(),
        bytes: metadata.len(),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    })
}

fn relative(path: &Path, base: &Path) -> Option<String> {
    Some(path.strip_prefix(base).ok()?.to_string_lossy().into_owned())
}

/// Returns `None` if the file is missing. An unreadable file must not count as removed.
fn existing<T>(result: io::Result<T>, path: &Path) -> anyhow::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn patterns(key: &str, list: &[String]) -> anyhow::Result<Ignore> {
    // Behind a blank, `#` begins no comment.
    let text = format!(" {}", list.join("\n "));
    Ok(Ignore::parse(key, text.as_bytes())?)
}

/// Reads the ignore file of the Dockerfile, or else that of the context.
fn ignore_file(build: &Build) -> anyhow::Result<Ignore> {
    for prefix in build.dockerfile.as_deref().into_iter().chain([""]) {
        let name = format!("{prefix}.dockerignore");
        let path = Path::new(&build.context).join(&name);
        if let Some(text) = existing(std::fs::read(&path), &path)? {
            return Ok(Ignore::parse(&name, &text)?);
        }
    }
    Ok(Ignore::default())
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    /// Also has each file that has become a folder, and the reverse.
    pub(super) removed: Vec<PathBuf>,
    pub(super) written: Vec<PathBuf>,
}

impl Changes {
    pub(super) fn between(old: &Snapshot, new: &Snapshot) -> Self {
        let mut changes = Self::default();
        for (path, before) in old {
            let has_same_type = |now: &Entry| (*now == Entry::Folder) == (*before == Entry::Folder);
            if !new.get(path).is_some_and(has_same_type) {
                changes.removed.push(path.clone());
            }
        }
        for (path, now) in new {
            if old.get(path) != Some(now) {
                changes.written.push(path.clone());
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn write(root: &Path, names: &str) {
        for name in names.split(' ') {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        }
    }

    fn names<'a>(root: &Path, paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
        Vec::from_iter(paths.into_iter().filter_map(|path| relative(path, root))).join(" ")
    }

    #[test]
    fn ignored_files_are_neither_listed_nor_watched() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("src");
        write(
            &root,
            "a.js a.txt .#a.js lib/b.js modules/c.js secret.js .git/d.js",
        );
        fs::write(folder.path().join(".dockerignore"), "src/secret.js").unwrap();

        let rule = Watch {
            path: root.clone(),
            include: vec!["**/*.js".into()],
            ignore: vec!["modules/".into()],
            ..Watch::default()
        };
        let build = Build {
            context: folder.path().display().to_string(),
            ..Build::default()
        };
        let snapshot = Tree::new(&rule, Some(&build)).unwrap().scan(&|folder| {
            assert!(!folder.ends_with("modules") && !folder.ends_with(".git"));
            Ok(())
        });
        assert_eq!(names(&root, snapshot.unwrap().keys()), "a.js lib/b.js");
    }

    #[test]
    fn renamed_folders_and_changed_types_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let rule = Watch {
            path: root.to_owned(),
            ..Watch::default()
        };
        let scan = || Tree::new(&rule, None).unwrap().scan(&|_| Ok(())).unwrap();
        write(root, "edited kept old/a type");
        let before = scan();

        fs::write(root.join("edited"), "more").unwrap();
        fs::rename(root.join("old"), root.join("new")).unwrap();
        fs::remove_file(root.join("type")).unwrap();
        write(root, "type/b");

        let changes = Changes::between(&before, &scan());
        assert_eq!(names(root, &changes.removed), "old old/a type");
        assert_eq!(
            names(root, &changes.written),
            "edited new new/a type type/b"
        );
    }
}
