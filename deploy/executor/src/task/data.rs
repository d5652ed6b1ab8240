//! Finds the data of a task that its spec does not show: changed unnamed volumes, and binds.

use shoal_engine::container::lifecycle::Phase;
use shoal_engine::container::mounts::UnnamedVolumes;
use shoal_kit::blocking;
use shoal_proto::object::Task;
use shoal_proto::object::alone::Restraint;
use shoal_proto::volume::{Found, FoundKind, MAX_FOUND};

use super::TaskController;
use crate::storage::volumes::written_binds;

#[derive(Debug)]
pub(super) struct FoundData {
    pub(super) found: Vec<Found>,
    /// `None` until the started container has been looked at.
    unnamed: Option<UnnamedVolumes>,
}

impl FoundData {
    pub(super) fn of(task: &Task) -> Self {
        Self {
            found: task.status.found.to_vec(),
            unnamed: None,
        }
    }

    pub(super) fn may_grow(&self) -> bool {
        let unnamed = self.unnamed.as_ref();
        unnamed.is_none_or(UnnamedVolumes::has_unchanged)
    }

    /// Returns whether an entry was new. A known entry keeps its kind.
    fn add(&mut self, entries: impl IntoIterator<Item = Found>) -> bool {
        let before = self.found.len();
        for entry in entries {
            let is_same = |one: &Found| one.source == entry.source && one.target == entry.target;
            if self.found.len() < MAX_FOUND && !self.found.iter().any(is_same) {
                self.found.push(entry);
            }
        }
        self.found.len() > before
    }
}

impl TaskController {
    /// Returns the volumes that a new container may get; `None` for a job, whose runs get fresh ones. The task's own
    /// volumes come first, because its container may have been lost.
    pub(super) fn offers(&self) -> Option<Vec<Found>> {
        let own = self.data.found.iter();
        let own = own.filter(|one| one.kind == FoundKind::Unnamed);
        let all = own.chain(self.task.slot_volumes.iter());
        (!self.is_job()).then(|| all.cloned().collect())
    }

    /// Returns the names of the offers that have to be at hand. An existing container has made its choice, and the
    /// other offers may have expired since.
    pub(super) fn awaited_offers(&self) -> Vec<String> {
        let mut offers = self.offers().unwrap_or_default();
        let engine = &self.shared.engine;
        let has_chosen = || {
            engine
                .find_task_container(self.task.id, &self.task.name())
                .is_some()
        };
        if !offers.is_empty() && has_chosen() {
            offers.retain(|offer| self.data.found.contains(offer));
        }
        offers.into_iter().map(|offer| offer.source).collect()
    }

    fn is_job(&self) -> bool {
        self.task.restraint == Some(Restraint::Job)
    }

    /// See `Controller::find_data`. The findings change only after the last wait, so the caller may drop the future.
    pub(super) async fn look_for_data(&mut self) -> bool {
        let engine = self.shared.engine.clone();
        let container = engine.find_task_container(self.task.id, &self.task.name());
        let Some(container) = container.filter(|one| one.phase != Phase::Created) else {
            return false;
        };

        let mut unnamed = UnnamedVolumes::default();
        if !self.is_job() {
            let offers = self.task.slot_volumes.clone();
            let earlier = self.data.unnamed.clone().unwrap_or_default();
            let containers = engine.containers();
            let look = move || containers.keep_changed(&container.id, &offers, &earlier);
            match blocking::try_run(look).await {
                Ok(result) => unnamed = result,
                Err(failure) => {
                    tracing::warn!(task = self.task.name(), %failure, "cannot look for the data of a task");
                    return false;
                }
            }
        }

        let mut entries = std::mem::take(&mut unnamed.found);
        if self.data.unnamed.is_none() {
            let hostname = shoal_engine::options::host_name();
            entries.extend(written_binds(&self.values(&hostname)).await);
        }
        self.data.unnamed = Some(unnamed);
        self.data.add(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: FoundKind, number: usize) -> Found {
        Found {
            kind,
            source: format!("/srv/{number}"),
            target: "/data".to_owned(),
        }
    }

    #[test]
    fn findings_begin_with_the_stored_status_and_grow_up_to_a_limit() {
        let mut task = Task::default();
        task.status.found = Box::new([entry(FoundKind::Bind, 0)]);
        let mut data = FoundData::of(&task);
        assert!(!data.add([entry(FoundKind::SharedBind, 0)]));

        assert!(data.add((1..100).map(|number| entry(FoundKind::Bind, number))));
        assert_eq!(data.found.len(), MAX_FOUND);
        assert_eq!(data.found[0], entry(FoundKind::Bind, 0));
    }
}
