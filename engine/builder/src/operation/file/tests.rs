use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::sync::Arc;

use shoal_engine_sys::fs::handle_path;
use shoal_image::ImageStoreOptions;
use shoal_kit::clock::SystemClock;

use super::*;
use crate::operation::merge::stack;

mod copies;
mod edits;
mod links;

/// Two trees: the files of the client, and those of a stage.
struct Fixture {
    _host: tempfile::TempDir,
    images: ImageStore,
    context: Tree,
    stage: Tree,
}

/// A file for a test: a path that ends with a slash is a folder, and `-> ` before the content makes a link.
pub(in crate::operation) type Entry<'a> = (&'a str, &'a str);

impl Fixture {
    fn new(context: &[Entry<'_>], stage: &[Entry<'_>]) -> Self {
        let host = tempfile::tempdir().unwrap();
        let options = ImageStoreOptions {
            root: host.path().join("image"),
            clock: Arc::new(SystemClock),
        };
        let images = ImageStore::open(options).unwrap();
        Self {
            context: tree(&images, context),
            stage: tree(&images, stage),
            images,
            _host: host,
        }
    }

    fn run(&self, operation: pb::FileOp) -> Result<Vec<Tree>, BuildError> {
        let step = FileOperation::new(operation, 2)?;
        let inputs = vec![self.stage.clone(), self.context.clone()];
        step.perform(&self.images, inputs, &CancellationToken::new(), &mut drop)
    }

    /// Performs actions one after the other on the stage, and returns the files that are new or changed.
    fn changes(&self, actions: Vec<Action>) -> Result<BTreeMap<String, String>, String> {
        let results = self.run(chain(0, actions));
        let results = results.map_err(|error| error.failure.message)?;
        let before = list(&self.images, &self.stage);
        let mut after = list(&self.images, &results[0]);
        for (path, text) in &before {
            if !after.contains_key(path) {
                after.insert(path.clone(), "deleted".to_owned());
            } else if after[path] == *text {
                after.remove(path);
            }
        }
        Ok(after)
    }

    fn assert_changes(&self, actions: Vec<Action>, expected: &[Entry<'_>]) {
        let expected = expected.iter();
        let expected = expected.map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
        assert_eq!(self.changes(actions).unwrap(), expected.collect());
    }

    fn assert_refused(&self, action: Action, words: &[&str]) {
        let refused = self.changes(vec![action]).unwrap_err();
        for word in words {
            assert!(refused.contains(word), "{word}: {refused}");
        }
    }
}

/// Returns a step in which each action works on the result of the one before.
fn chain(base: i64, actions: Vec<Action>) -> pb::FileOp {
    let count = actions.len();
    let actions = actions.into_iter().enumerate().map(|(number, action)| {
        let before = i64::try_from(number + 1).unwrap();
        pb::FileAction {
            input: if number == 0 { base } else { before },
            secondary_input: if matches!(action, Action::Copy(_)) {
                1
            } else {
                -1
            },
            output: if number + 1 == count { 0 } else { -1 },
            action: Some(action),
        }
    });
    pb::FileOp {
        actions: actions.collect(),
    }
}

pub(in crate::operation) fn tree(images: &ImageStore, entries: &[Entry<'_>]) -> Tree {
    let mut workspace = Workspace::new(images, &[]).unwrap();
    let root = handle_path(workspace.root().unwrap().as_fd());
    for (path, content) in entries {
        let file = root.join(path);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        if path.ends_with('/') {
            std::fs::create_dir_all(&file).unwrap();
        } else if let Some(target) = content.strip_prefix("-> ") {
            symlink(target, &file).unwrap();
        } else {
            std::fs::write(&file, content).unwrap();
        }
    }
    Tree::empty().with(workspace.adopt().unwrap())
}

pub(in crate::operation) fn list(images: &ImageStore, tree: &Tree) -> BTreeMap<String, String> {
    let view = tree.open(images).unwrap();
    let mut files = BTreeMap::new();
    list_folder(
        &handle_path(view.directory().as_fd()),
        Path::new(""),
        &mut files,
    );
    files
}

fn list_folder(root: &Path, below: &Path, files: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(root.join(below)).unwrap() {
        let path = below.join(entry.unwrap().file_name());
        let found = root.join(&path).symlink_metadata().unwrap();
        let content = if found.is_symlink() {
            let target = std::fs::read_link(root.join(&path)).unwrap();
            format!("-> {}", target.display())
        } else if found.is_dir() {
            list_folder(root, &path, files);
            "/".to_owned()
        } else {
            std::fs::read_to_string(root.join(&path)).unwrap()
        };
        let (mode, uid, gid) = (found.mode() & 0o7777, found.uid(), found.gid());
        let mode = if found.is_symlink() { 0 } else { mode };
        files.insert(
            path.display().to_string(),
            format!("{mode:o} {uid}:{gid} {content}"),
        );
    }
}

/// Returns the copy that a frontend makes of `COPY source target`.
fn copy(source: &str, target: &str) -> pb::FileActionCopy {
    pb::FileActionCopy {
        src: source.to_owned(),
        dest: target.to_owned(),
        mode: -1,
        timestamp: -1,
        follow_symlink: true,
        dir_copy_contents: true,
        create_dest_path: true,
        allow_wildcard: true,
        allow_empty_wildcard: true,
        ..pb::FileActionCopy::default()
    }
}

fn by_name(user: &str, group: Option<&str>) -> Option<pb::ChownOpt> {
    let option = |name: &str| pb::UserOpt {
        user: Some(pb::user_opt::User::ByName(pb::NamedUserOpt {
            name: name.to_owned(),
            input: 0,
        })),
    };
    Some(pb::ChownOpt {
        user: Some(option(user)),
        group: group.map(option),
    })
}

fn by_id(id: u32) -> Option<pb::ChownOpt> {
    let user = pb::UserOpt {
        user: Some(pb::user_opt::User::ById(id)),
    };
    Some(pb::ChownOpt {
        user: Some(user),
        group: None,
    })
}
