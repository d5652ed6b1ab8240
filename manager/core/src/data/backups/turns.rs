//! Chooses the runs that begin beside the running ones.

use shoal_proto::object::backup::Chore;
use shoal_proto::time::Timestamp;

use super::due::{next_run, wanted};
use super::{Data, Subject};
use crate::store::Store;

/// Largest number of runs of one chore and target, on one node and in all. A stuck target thus delays no other one.
const ON_A_NODE: usize = 2;
const IN_ALL: usize = 16;

/// Returns the subjects whose runs begin now.
pub fn due(store: &Store, now: Timestamp, running: &[Subject]) -> Vec<Subject> {
    // A subject without a record has no run.
    if store.protections().next().is_none() {
        return Vec::new();
    }

    let mut subjects = wanted(store, now);
    // No run waits for ever behind others that are always due.
    subjects.sort_by_cached_key(|subject| {
        let is_last = subject.service.is_none();
        (is_last, subject.chore, next_run(store, subject, now))
    });

    let mut all = running.to_vec();
    for subject in subjects {
        if may_begin(&subject, &all) {
            all.push(subject);
        }
    }
    all.split_off(running.len())
}

fn is_same(one: &Subject, other: &Subject) -> bool {
    (one.chore, one.service_name(), &one.part) == (other.chore, other.service_name(), &other.part)
}

/// The runs of other targets need not wait: the node gives them a second shadow.
fn shares_shadow(one: &Subject, other: &Subject) -> bool {
    let mut volumes = one.volumes().iter();
    volumes.any(|volume| other.volumes().iter().any(|theirs| theirs.id == volume.id))
}

fn may_begin(subject: &Subject, running: &[Subject]) -> bool {
    let is_of_target = |one: &&Subject| one.chore != Chore::Copy && one.target == subject.target;
    let mut of_target = running.iter().filter(is_of_target);
    let is_free = match subject.data {
        // A prune locks the whole repository, and one state after all volumes is enough.
        Data::Repository => of_target.next().is_none(),
        Data::State => of_target.all(|one| one.chore == Chore::Check),
        Data::Volumes(_) | Data::Output(_) | Data::Packs(_) => {
            of_target.all(|one| one.chore != Chore::Prune)
        }
    };
    let mut alike = running
        .iter()
        .filter(|one| (one.chore, &one.target) == (subject.chore, &subject.target));
    let on_node = alike.clone().filter(|one| one.node() == subject.node());

    is_free
        && on_node.count() < ON_A_NODE
        && alike.clone().count() < IN_ALL
        && !alike.any(|one| shares_shadow(one, subject))
        && !running.iter().any(|one| is_same(one, subject))
}
