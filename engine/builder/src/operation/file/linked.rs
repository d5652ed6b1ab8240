//! [`LinkedCopy`], which puts the layer of a `COPY --link` on top of other files.
//!
//! ## Design notes
//! - The copy was made in an empty root directory, so its layer has the folders above its target,
//!   with the properties of new folders. The result must still be that of a plain copy: such
//!   folders keep their properties, and links lead elsewhere. If the stack of layers would differ,
//!   the files are copied again.
//! - The targets come from the step. Copies with different targets can make the same layer.

use std::path::PathBuf;

use shoal_buildkit::pb;
use shoal_buildkit::pb::file_action::Action;
use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_image::ImageStore;
use shoal_image::layer::apply::is_allowed;
use shoal_image::store::workspace::Workspace;
use shoal_proto::error::Failure;
use tokio_util::sync::CancellationToken;

use super::action::{Editor, Owner, means_folder, relative};
use super::owner;
use super::target::{Parents, SET_GROUP};
use crate::{BuildError, Tree};

/// A step that copies files to one target in an empty root directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkedCopy {
    pub(super) target: PathBuf,
    /// Owner of the folders that the step makes for its files.
    pub(super) owner: Owner,
    /// Whether a folder at the target is one of those, and not the copy of a folder.
    pub(super) makes_target: bool,
}

impl LinkedCopy {
    /// Returns `None` for all other steps. Their layers are stacked as they are, as in BuildKit.
    pub(crate) fn of(step: &pb::Op) -> Option<Self> {
        let Some(pb::op::Op::File(pb::FileOp { actions })) = &step.op else {
            return None;
        };
        let mut copies = actions.iter().map(|action| {
            let has_base = usize::try_from(action.input).is_ok_and(|n| n < step.inputs.len());
            match &action.action {
                Some(Action::Copy(copy)) if !has_base => Self::of_action(copy),
                _ => None,
            }
        });
        let first = copies.next()??;
        copies
            .all(|copy| copy.as_ref() == Some(&first))
            .then_some(first)
    }

    fn of_action(copy: &pb::FileActionCopy) -> Option<Self> {
        let no_files = |_| Err::<Directory, _>(BuildError::invalid("the owner has a name"));
        let owner = copy
            .owner
            .as_ref()
            .map(|owner| owner::resolve(owner, no_files));
        Some(Self {
            target: relative(&copy.dest),
            owner: owner.transpose().ok()?,
            makes_target: copy.dir_copy_contents || means_folder(&copy.dest),
        })
    }

    /// Returns the part of a cache key that the layer of the copy does not cover.
    pub(crate) fn key(&self) -> Vec<u8> {
        let owner = self.owner.map(|(uid, gid)| format!("{uid}:{gid}"));
        let (owner, target) = (owner.unwrap_or_default(), self.target.display());
        format!("{owner} {} {target}", self.makes_target).into_bytes()
    }

    /// Copies the step's result `copied` into `below`. Returns `None` if the stack of their layers
    /// has the same files.
    pub(crate) fn repeat_if_needed(
        &self,
        images: &ImageStore,
        below: &Tree,
        copied: &Tree,
        cancel: &CancellationToken,
    ) -> Result<Option<Tree>, BuildError> {
        let lower = below.layers().unwrap_or_default();
        let upper = copied.layers().unwrap_or_default();
        let ([_, ..], [layer]) = (&lower[..], &upper[..]) else {
            return Ok(None);
        };
        let files = images.layers().open_files(layer).map_err(Failure::from)?;
        if self.fits(below.open(images)?.directory(), &files, &mut PathBuf::new())? {
            return Ok(None);
        }

        let mut workspace = Workspace::new(images, &lower)?;
        let mut parents = Parents::default();
        let source = copied.open(images)?;
        let mut editor = Editor {
            root: workspace.root()?,
            parents: &mut parents,
            cancel,
            limits: images.layers().limits(),
        };
        editor.repeat(self, source.directory())?;
        parents.finish(workspace.root()?)?;
        Ok(Some(below.clone().with(workspace.adopt()?)))
    }

    /// Returns whether the folder `above` on top of `below` gives the same as a copy into it.
    fn fits(
        &self,
        below: &Directory,
        above: &Directory,
        path: &mut PathBuf,
    ) -> Result<bool, BuildError> {
        for entry in above.entries()? {
            let name = &*entry.name;
            let Some(new) = above.stat(name)? else {
                continue;
            };
            path.push(name);
            let is_named = self.target.starts_with(&path);
            let fits = match below.stat(name)? {
                None => !is_named || !new.is_dir() || fs::metadata(below)?.mode & SET_GROUP == 0,
                Some(old) if old.is_dir() && new.is_dir() => {
                    let inner = below.enter(name)?;
                    (!is_named || has_equal_properties(&old, &new) && !has_attributes(&inner)?)
                        && self.fits(&inner, &above.enter(name)?, path)?
                }
                Some(old) if old.is_dir() || new.is_dir() => false,
                Some(old) => !is_named || old.kind != FileKind::Link,
            };
            path.pop();
            if !fits {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn has_equal_properties(one: &Metadata, other: &Metadata) -> bool {
    (one.mode, one.uid, one.gid) == (other.mode, other.uid, other.gid)
}

/// Returns whether a folder has attributes of the image, such as ACLs, which a new folder would hide.
fn has_attributes(folder: &Directory) -> Result<bool, BuildError> {
    Ok(fs::attributes(folder)?
        .iter()
        .any(|name| is_allowed(name.as_encoded_bytes())))
}
