//! [`DiffOperation`]: what one tree has more or other than another one.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;

use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::pb;
use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_image::ImageStore;
use shoal_image::store::workspace::Workspace;

use super::merge::position;
use super::{Operation, StepContext, file};
use crate::tree::{blocking, check_depth};
use crate::{BuildError, Tree};

#[derive(Debug)]
pub(crate) struct DiffOperation {
    operation: pb::DiffOp,
    /// Positions in the list of inputs. `None` is an empty root directory.
    lower: Option<usize>,
    upper: Option<usize>,
}

impl DiffOperation {
    /// # Errors
    /// Fails if the step refers to an input that does not exist.
    pub(crate) fn new(operation: pb::DiffOp, inputs: usize) -> Result<Self, BuildError> {
        let lower = operation.lower.map_or(-1, |lower| lower.input);
        let upper = operation.upper.map_or(-1, |upper| upper.input);
        Ok(Self {
            operation,
            lower: position(lower, inputs)?,
            upper: position(upper, inputs)?,
        })
    }
}

impl Operation for DiffOperation {
    fn key(&self) -> Vec<u8> {
        [b"diff ".as_slice(), &self.operation.encode_to_vec()].concat()
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        let tree = |input: Option<usize>| {
            let tree = input.and_then(|input| inputs.get(input).cloned());
            tree.unwrap_or_else(Tree::empty)
        };
        let (lower, upper) = (tree(self.lower), tree(self.upper));
        let images = context.services.images.clone();
        Box::pin(blocking(move || {
            Ok(vec![difference(&images, lower, upper)?])
        }))
    }
}

/// Returns layers that turn the files of `lower` into those of `upper`.
fn difference(images: &ImageStore, lower: Tree, upper: Tree) -> Result<Tree, BuildError> {
    let lower = lower.into_layers(images)?;
    let upper = upper.into_layers(images)?;
    let (below, layers) = (
        lower.layers().unwrap_or_default(),
        upper.layers().unwrap_or_default(),
    );
    if let (Tree::Layers(pins), true) = (&upper, layers.starts_with(&below)) {
        return Ok(pins[below.len()..].iter().cloned().collect());
    }
    let mut workspace = Workspace::new(images, &below)?;
    let wanted = upper.open(images)?;
    equalize(wanted.directory(), workspace.root()?, 0)?;
    Ok(Tree::empty().with(workspace.adopt()?))
}

/// Changes a folder until it has the files of another one.
fn equalize(wanted: &Directory, folder: &Directory, depth: usize) -> Result<(), BuildError> {
    check_depth(depth)?;
    let names = |folder: &Directory| -> io::Result<BTreeSet<OsString>> {
        Ok(folder
            .entries()?
            .into_iter()
            .map(|entry| entry.name)
            .collect())
    };
    let wanted_names = names(wanted)?;
    for name in names(folder)?.difference(&wanted_names) {
        folder.remove_tree(name)?;
    }
    for name in &wanted_names {
        let Some(new) = wanted.stat(name)? else {
            continue;
        };
        let old = folder.stat(name)?;
        if new.is_dir() {
            if old.is_some_and(|old| !old.is_dir()) {
                folder.remove_tree(name)?;
            }
            if !old.is_some_and(|old| old.is_dir()) {
                folder.make_dir(name, 0o700)?;
            }
            let (source, target) = (wanted.enter(name)?, folder.enter(name)?);
            equalize(&source, &target, depth + 1)?;
            let old = fs::metadata(&target)?;
            if !has_equal_properties(&old, &new) || old.modified.0 != new.modified.0 {
                file::copy_properties(&source, &target)?;
            }
        } else if !old.is_some_and(|old| has_equal_properties(&old, &new))
            || !file::is_equal((wanted, name, &new), (folder, name, &new))?
        {
            folder.remove_tree(name)?;
            file::copy_one((wanted, name, &new), folder)?;
        }
    }
    Ok(())
}

fn has_equal_properties(one: &Metadata, other: &Metadata) -> bool {
    let properties = |file: &Metadata| {
        let size = (file.kind == FileKind::File).then_some(file.size);
        (file.kind, file.mode, file.uid, file.gid, file.special, size)
    };
    properties(one) == properties(other)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_image::ImageStoreOptions;
    use shoal_kit::clock::SystemClock;

    use super::*;
    use crate::operation::file::tests::{list, tree};

    #[test]
    fn a_difference_on_top_of_the_lower_files_gives_the_upper_ones() {
        let host = tempfile::tempdir().unwrap();
        let images = ImageStore::open(ImageStoreOptions {
            root: host.path().join("image"),
            clock: Arc::new(SystemClock),
        })
        .unwrap();
        let lower = tree(
            &images,
            &[
                ("same", "same"),
                ("gone/x", "x"),
                ("a", "1"),
                ("kind", "file"),
                ("l", "-> a"),
            ],
        );
        let other = tree(
            &images,
            &[
                ("same", "same"),
                ("a", "2"),
                ("kind/x", "x"),
                ("l", "-> b"),
                ("new", "new"),
            ],
        );
        let grown: Tree = match (&lower, &other) {
            (Tree::Layers(lower), Tree::Layers(other)) => {
                lower.iter().chain(&**other).cloned().collect()
            }
            _ => panic!("these are layers"),
        };
        for (upper, layers) in [(&other, 1), (&grown, 1), (&lower, 0), (&Tree::empty(), 1)] {
            let changes = difference(&images, lower.clone(), upper.clone()).unwrap();
            assert_eq!(changes.layers().unwrap().len(), layers);
            let (Tree::Layers(below), Tree::Layers(above)) = (&lower, &changes) else {
                panic!("these are layers");
            };
            let both: Tree = below.iter().chain(&**above).cloned().collect();
            assert_eq!(list(&images, &both), list(&images, upper));
        }
        let changes = difference(&images, lower, other).unwrap();
        assert!(!list(&images, &changes).contains_key("same"));
    }
}
