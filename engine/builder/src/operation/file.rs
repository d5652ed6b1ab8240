//! [`FileOperation`]: `COPY`, `ADD`, `WORKDIR` and other changes of files.
//!
//! ## Design notes
//! - A step is a list of actions. Each works on an input of the step, or on the result of an earlier action.
//!   Actions that follow each other in a chain share one [`Workspace`], and make one layer together.
//! - `action.rs` performs the actions. `copy.rs` copies folders, and `single.rs` files.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::pb;
use shoal_buildkit::pb::file_action::Action;
use shoal_engine_sys::fs::{Directory, Metadata};
use shoal_image::store::workspace::Workspace;
use shoal_image::{Digest, ImageStore};
use tokio_util::sync::CancellationToken;

use self::action::Editor;
use self::copy::{Copier, Settings};
use self::single::{FileCopier, Written};
use self::target::{Made, Parents};
use super::{Operation, Reads, Selector, StepContext};
use crate::tree::{View, blocking};
use crate::{BuildError, Tree};

mod action;
mod copy;
mod linked;
mod mode;
mod owner;
mod single;
mod target;
mod unpack;

pub(crate) use copy::copy_properties;
pub(super) use linked::LinkedCopy;
pub(crate) use single::is_equal;

/// A step that changes files.
#[derive(Debug, Clone)]
pub(crate) struct FileOperation {
    operation: pb::FileOp,
    /// Number of inputs of the step.
    inputs: usize,
}

/// Files that an action works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// An empty root directory.
    Empty,
    Input(usize),
    /// The result of an earlier action.
    Action(usize),
}

impl FileOperation {
    /// Reads and checks a step with `inputs` inputs.
    ///
    /// # Errors
    /// Fails if an action refers to files that do not exist.
    pub(crate) fn new(operation: pb::FileOp, inputs: usize) -> Result<Self, BuildError> {
        let step = Self { operation, inputs };
        for (number, action) in step.operation.actions.iter().enumerate() {
            let used = [action.input, action.secondary_input];
            let owners = owner_of(action).into_iter().flat_map(owner::inputs);
            for input in used.into_iter().chain(owners) {
                step.origin(input, number)?;
            }
            if action.action.is_none() {
                return Err(BuildError::unsupported(
                    "a change of files of an unknown kind is not supported",
                ));
            }
        }
        step.outputs()?;
        Ok(step)
    }

    /// Returns the files that the number `input` means in the action number `action`.
    fn origin(&self, input: i64, action: usize) -> Result<Origin, BuildError> {
        let invalid = || BuildError::invalid(format!("invalid input {input} in a change of files"));
        if input < 0 {
            return Ok(Origin::Empty);
        }
        let input = usize::try_from(input).map_err(|_| invalid())?;
        match input.checked_sub(self.inputs) {
            None => Ok(Origin::Input(input)),
            Some(earlier) if earlier < action => Ok(Origin::Action(earlier)),
            Some(_) => Err(invalid()),
        }
    }

    /// Returns the action that makes each output of the step.
    fn outputs(&self) -> Result<Vec<usize>, BuildError> {
        let mut outputs = BTreeMap::new();
        for (number, action) in self.operation.actions.iter().enumerate() {
            if let Ok(output) = usize::try_from(action.output)
                && outputs.insert(output, number).is_some()
            {
                let text = format!("two changes of files make the output {output}");
                return Err(BuildError::invalid(text));
            }
        }
        let is_whole = outputs.keys().copied().eq(0..outputs.len()) && !outputs.is_empty();
        if !is_whole {
            return Err(BuildError::invalid("a change of files lacks an output"));
        }
        Ok(outputs.into_values().collect())
    }

    /// Returns whether only the next action needs the result of an action, so that both can share a workspace.
    fn is_passed_on(&self, number: usize) -> bool {
        let result = i64::try_from(self.inputs + number).unwrap_or(i64::MAX);
        let actions = &self.operation.actions;
        let is_used = |action: &pb::FileAction| {
            let mut owners = owner_of(action).into_iter().flat_map(owner::inputs);
            action.secondary_input == result || owners.any(|input| input == result)
        };
        let mut users = (0..actions.len()).filter(|user| actions[*user].input == result);
        actions[number].output < 0
            && users.next() == Some(number + 1)
            && users.next().is_none()
            && !actions.iter().any(is_used)
    }

    fn perform(
        &self,
        images: &ImageStore,
        inputs: Vec<Tree>,
        cancel: &CancellationToken,
        warn: &mut dyn FnMut(String),
    ) -> Result<Vec<Tree>, BuildError> {
        let mut run = Run {
            step: self,
            images,
            cancel,
            inputs,
            results: vec![None; self.operation.actions.len()],
            views: BTreeMap::new(),
        };
        let mut open = None;
        for number in 0..self.operation.actions.len() {
            let mut changed = match open.take() {
                Some(changed) => changed,
                None => run.begin(number)?,
            };
            run.act(number, &mut changed)?;
            changed.written.warnings.drain(..).for_each(&mut *warn);
            if self.is_passed_on(number) {
                open = Some(changed);
            } else {
                run.results[number] = Some(changed.finish()?);
            }
        }
        let outputs = self.outputs()?.into_iter();
        let outputs = outputs.filter_map(|number| run.results[number].clone());
        Ok(outputs.collect())
    }
}

impl Tree {
    /// Returns the same files as layers. Copies them if they are a folder. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn into_layers(self, images: &ImageStore) -> Result<Self, BuildError> {
        match self {
            Self::Layers(_) => Ok(self),
            Self::Folder(folder) => store(&Directory::open(&folder.path)?, images),
        }
    }
}

/// Stores a folder with all its files as a layer.
pub(crate) fn store(folder: &Directory, images: &ImageStore) -> Result<Tree, BuildError> {
    let mut workspace = Workspace::new(images, &[])?;
    let root = workspace.root()?;
    let settings = Settings::default();
    let mut written = Written::default();
    let cancel = CancellationToken::new();
    let files = FileCopier::new(root, &settings, &mut written, &cancel);
    let target = Made::existing(root.try_clone()?)?;
    Copier::new(root, files).merge(folder.try_clone()?, target, PathBuf::new())?;
    Ok(Tree::empty().with(workspace.adopt()?))
}

/// Copies a file that is no folder, under the same name.
pub(crate) fn copy_one(
    (from, name, metadata): (&Directory, &OsStr, &Metadata),
    to: &Directory,
) -> Result<(), BuildError> {
    let settings = Settings::default();
    let mut written = Written::default();
    let cancel = CancellationToken::new();
    let made = Made::existing(to.try_clone()?)?;
    let path = || PathBuf::from(name);
    let mut copier = FileCopier::new(to, &settings, &mut written, &cancel);
    copier.copy(from, name, metadata, (&made, name), &path)
}

/// Returns the owner that an action names.
fn owner_of(action: &pb::FileAction) -> Option<&pb::ChownOpt> {
    match action.action.as_ref()? {
        Action::Copy(copy) => copy.owner.as_ref(),
        Action::Mkfile(file) => file.owner.as_ref(),
        Action::Mkdir(folder) => folder.owner.as_ref(),
        Action::Symlink(link) => link.owner.as_ref(),
        Action::Rm(_) => None,
    }
}

impl Operation for FileOperation {
    fn key(&self) -> Vec<u8> {
        // Earlier builders expect the targets of a linked copy in its cache record. They must not
        // find a record without them.
        let has_base = self
            .operation
            .actions
            .iter()
            .all(|action| action.input >= 0);
        let kind = if has_base { "file " } else { "new file " };
        [kind.as_bytes(), &self.operation.encode_to_vec()].concat()
    }

    fn reads(&self, input: usize) -> Reads {
        let number = i64::try_from(input).unwrap_or(i64::MAX);
        let mut selectors = Vec::new();
        for action in &self.operation.actions {
            if action.input == number {
                return Reads::All;
            }
            let mut owners = owner_of(action).into_iter().flat_map(owner::inputs);
            if owners.any(|input| input == number) {
                selectors.extend(["/etc/passwd", "/etc/group"].map(optional));
            }
            if let Some(Action::Copy(copy)) = &action.action
                && action.secondary_input == number
            {
                selectors.push(Selector {
                    path: copy.src.clone(),
                    has_wildcard: copy.allow_wildcard,
                    follows_links: copy.follow_symlink,
                    include: copy.include_patterns.clone(),
                    exclude: copy.exclude_patterns.clone(),
                });
            }
        }
        Reads::Paths(selectors)
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        let step = self.clone();
        let images = context.services.images.clone();
        let cancel = context.cancel.clone();
        let (job, vertex) = (context.job.clone(), context.vertex.to_string());
        let mut warn = move |text| job.progress.log(&vertex, 2, text);
        Box::pin(blocking(move || {
            step.perform(&images, inputs, &cancel, &mut warn)
        }))
    }
}

/// Selects a file that may be missing: a pattern that matches nothing is no error.
fn optional(path: &str) -> Selector {
    let (start, last) = path.split_at(path.len() - 1);
    Selector {
        path: format!("{start}[{last}]"),
        has_wildcard: true,
        follows_links: true,
        include: Vec::new(),
        exclude: Vec::new(),
    }
}

/// A step that is being performed.
struct Run<'a> {
    step: &'a FileOperation,
    images: &'a ImageStore,
    cancel: &'a CancellationToken,
    inputs: Vec<Tree>,
    results: Vec<Option<Tree>>,
    /// Open root directories.
    views: BTreeMap<Origin, View>,
}

/// Files that a chain of actions changes.
struct Changed {
    below: Tree,
    workspace: Workspace,
    parents: Parents,
    written: Written,
    /// Target of the last copy.
    target: String,
}

impl Changed {
    fn finish(mut self) -> Result<Tree, BuildError> {
        self.parents.finish(self.workspace.root()?)?;
        let layer = self.workspace.finish()?;
        Ok(self.below.with(Some(layer)))
    }
}

impl Run<'_> {
    fn tree(&self, origin: Origin) -> Result<Tree, BuildError> {
        let tree = match origin {
            Origin::Empty => Some(Tree::empty()),
            Origin::Input(number) => self.inputs.get(number).cloned(),
            Origin::Action(number) => self.results.get(number).cloned().flatten(),
        };
        tree.ok_or_else(|| BuildError::invalid("a change of files lacks an input"))
    }

    /// Opens the files that the action number `number` changes.
    fn begin(&self, number: usize) -> Result<Changed, BuildError> {
        let input = self.step.operation.actions[number].input;
        let below = self.tree(self.step.origin(input, number)?)?;
        let below = below.into_layers(self.images)?;
        let layers: Vec<Digest> = below.layers().unwrap_or_default();
        Ok(Changed {
            workspace: Workspace::new(self.images, &layers)?,
            below,
            parents: Parents::default(),
            written: Written::default(),
            target: String::new(),
        })
    }

    /// Opens the files behind the number `input` for reading, if this has not been done yet.
    fn open(&mut self, input: i64, number: usize) -> Result<Origin, BuildError> {
        let origin = self.step.origin(input, number)?;
        if !self.views.contains_key(&origin) {
            let view = self.tree(origin)?.open(self.images)?;
            self.views.insert(origin, view);
        }
        Ok(origin)
    }

    fn act(&mut self, number: usize, changed: &mut Changed) -> Result<(), BuildError> {
        let action = &self.step.operation.actions[number];
        let owner = match owner_of(action) {
            None => None,
            Some(owner) => {
                for input in owner::inputs(owner) {
                    self.open(input, number)?;
                }
                let files = |input| {
                    let view = self.views.get(&self.step.origin(input, number)?);
                    let view = view.ok_or_else(|| BuildError::invalid("an input is missing"))?;
                    Ok(view.directory())
                };
                let found = owner::resolve(owner, files);
                match action.action {
                    // `WORKDIR` may follow a `USER` that only exists at run time.
                    Some(Action::Mkdir(_)) => found.ok(),
                    _ => Some(found?),
                }
            }
        };
        let source = match &action.action {
            Some(Action::Copy(_)) => Some(self.open(action.secondary_input, number)?),
            _ => None,
        };
        let source = source.and_then(|origin| self.views.get(&origin));

        let mut editor = Editor {
            root: changed.workspace.root()?,
            parents: &mut changed.parents,
            cancel: self.cancel,
            limits: self.images.layers().limits(),
        };
        match (&action.action, source) {
            (Some(Action::Copy(copy)), Some(source)) => {
                // Copies to the same target come from one instruction.
                if changed.target != copy.dest {
                    changed.written = Written::default();
                    changed.target.clone_from(&copy.dest);
                }
                changed.written.has_several |= self.step.operation.actions.len() > 1;
                editor.copy(copy, owner, source.directory(), &mut changed.written)
            }
            (Some(Action::Mkfile(file)), _) => editor.make_file(file, owner),
            (Some(Action::Mkdir(folder)), _) => editor.make_folder(folder, owner),
            (Some(Action::Symlink(link)), _) => editor.make_link(link, owner),
            (Some(Action::Rm(remove)), _) => editor.remove(remove),
            _ => Err(BuildError::unsupported(
                "a change of files of an unknown kind is not supported",
            )),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
