//! [`Batch`], the changes of a request about a stack.

use shoal_proto::error::Failure;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::Labels;
use shoal_proto::time::Timestamp;

use crate::control::Planned;
use crate::services::stack::Action;
use crate::store::Store;
use crate::store::change::Change;

/// The effect of a deployment on a network, secret or config.
#[derive(Debug, Clone)]
pub struct Effect {
    pub kind: &'static str,
    pub name: String,
    pub action: Action,
}

pub(super) struct Batch {
    /// Name of the stack.
    pub(super) stack: String,
    /// The store with the changes so far.
    pub(super) store: Store,
    pub(super) changes: Vec<Change>,
    pub(super) effects: Vec<Effect>,
    pub(super) warnings: Vec<String>,
    now: Timestamp,
}

impl Batch {
    pub(super) fn new(store: &Store, stack: &str, now: Timestamp) -> Self {
        Self {
            stack: stack.to_owned(),
            store: store.clone(),
            changes: Vec::new(),
            effects: Vec::new(),
            warnings: Vec::new(),
            now,
        }
    }

    pub(super) fn push(&mut self, change: Change) -> Result<(), Failure> {
        self.store.apply_scratch(self.now, &change)?;
        self.changes.push(change);
        Ok(())
    }

    /// Adds the changes of a request about a single object.
    pub(super) fn add(&mut self, planned: Planned) -> Result<(), Failure> {
        planned
            .changes
            .into_iter()
            .try_for_each(|change| self.push(change))
    }

    pub(super) fn note(&mut self, kind: &'static str, name: &str, action: Action) {
        let name = name.to_owned();
        self.effects.push(Effect { kind, name, action });
    }

    /// Returns `labels` with the label of the stack.
    pub(super) fn member_labels(&self, labels: &Labels) -> Labels {
        let mut labels = labels.clone();
        labels.insert(NAMESPACE_LABEL.to_owned(), self.stack.clone());
        labels
    }

    pub(super) fn is_member(&self, labels: &Labels) -> bool {
        labels.get(NAMESPACE_LABEL) == Some(&self.stack)
    }
}

/// Returns the failure for a name that an object outside the stack has.
pub(super) fn foreign_name() -> Failure {
    Failure::conflict(
        "the name is in use outside this stack: choose another one, or use that object with 'external: true'",
    )
}
