//! Compares the report of a node with the store.
//!
//! ## Design notes
//! A node speaks only for its own disk. If it reports the mark of another member's volume, the store notes the copy,
//! and nothing else changes. The copy becomes current when that member is removed, or when a user says so.
//!
//! A report counts for a volume only if the node has seen the volume's last order. Every new order causes a new report.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{MovePhase, MoveProgress, OtherCopy, StandbyCopy, Standing, Volume};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyReport, CopyState, Origin, Outcome, VolumeReport};

use super::census;
use crate::cluster::recovery;
use crate::store::change::{Change, Expect, ObjectKey};
use crate::store::{Store, handed_over};

/// Number of volumes on a node from which its reports add no more. Those of tasks are always known.
pub const MAX_VOLUMES: usize = 10_000;
/// Number of volumes that one report changes. The new records make the node report the others again.
const MAX_CHANGES: usize = 1_000;
const MAX_COPIES: usize = 8;
/// Leaves room for all moves of a volume.
const MAX_EPOCH: u64 = 1 << 48;
/// A name is that of a folder.
const LONGEST_NAME: usize = 255;
const LONGEST_REASON: usize = 1_000;
/// Stands for the node of a volume of which only a standby copy is known.
const UNKNOWN_NODE: &str = "unknown";

/// The report of a node, indexed.
struct Disk<'a> {
    store: &'a Store,
    node: NodeId,
    seen_version: u64,
    /// Whether this is the node's first report after a recovery.
    is_first: bool,
    visible: BTreeMap<&'a str, &'a CopyReport>,
    /// The epochs and states of the other copies.
    hidden: BTreeMap<VolumeId, Vec<(u64, CopyState)>>,
    outcomes: BTreeMap<(VolumeId, u64), &'a Outcome>,
}

/// Returns the changes that a report causes; none if the store knows all of it.
pub fn changes(store: &Store, node: NodeId, report: &VolumeReport) -> Vec<Change> {
    if !store.knows_volumes_of(node) {
        return Vec::new();
    }

    let disk = Disk::new(store, node, report);
    let marks = disk.visible.values().filter_map(|copy| copy.mark);
    let involved = store.volumes_involving(node).map(|volume| volume.id);
    let ids = BTreeSet::from_iter(
        involved
            .chain(marks.map(|mark| mark.id))
            .chain(disk.hidden.keys().copied()),
    );
    let mut known = Vec::from_iter(ids.into_iter().filter_map(|id| store.volume(id)));
    // An inherited volume replaces a new namesake, which cannot be changed afterwards.
    known.sort_by_key(|volume| volume.node != node);

    let mut created = BTreeSet::new();
    let mut changes = Vec::new();
    let mut adopt = |copy: &CopyReport| disk.adopted(copy).filter(|new| created.insert(new.id));
    for volume in known {
        if changes.len() >= MAX_CHANGES {
            return changes;
        }
        match disk.review(volume) {
            Some(next) if next == **volume => {}
            Some(next) => changes.push(Change::update(next)),
            None => {
                let new = disk.visible.get(&*volume.name).and_then(|copy| adopt(copy));
                changes.extend(replace(volume, new));
            }
        }
    }

    let room = MAX_VOLUMES.saturating_sub(store.volumes_on(node).count());
    let unknown = disk
        .visible
        .values()
        .filter(|copy| store.volume_at(&copy.name, node).is_none());
    let new = unknown
        .filter_map(|copy| adopt(copy))
        .take(room.min(MAX_CHANGES));
    for volume in new {
        match disk.before_restore(&volume.name) {
            Some(old) => changes.extend(replace(old, Some(volume))),
            None if disk.is_first && volume.origin != Origin::Unmarked => {
                changes.push(Change::create(census::with_heirs(store, volume)));
            }
            None => changes.push(Change::create(volume)),
        }
    }

    let orphans = report.copies.iter().filter_map(|copy| disk.orphan(copy));
    let orphans = orphans.filter(|one| created.insert(one.id));
    changes.extend(orphans.take(MAX_COPIES).map(Change::create));
    changes.extend(census::note(store, node).filter(|_| changes.len() < MAX_CHANGES));
    changes
}

/// Deletes a volume. Its successor, if there is one, gets its users.
fn replace(old: &Volume, new: Option<Volume>) -> impl Iterator<Item = Change> {
    let delete = Change::Delete {
        key: ObjectKey::Volume(old.id),
        expect: Expect::Version(old.meta.version),
    };
    let new = new.map(|new| Volume {
        users: old.users.clone(),
        stack: old.stack.clone(),
        ..new
    });
    [delete].into_iter().chain(new.map(Change::create))
}

fn is_valid(copy: &CopyReport) -> bool {
    (1..=LONGEST_NAME).contains(&copy.name.len())
        && copy.name.bytes().all(|byte| byte.is_ascii_graphic())
        && copy.mark.is_none_or(|mark| mark.epoch < MAX_EPOCH)
}

impl<'a> Disk<'a> {
    fn new(store: &'a Store, node: NodeId, report: &'a VolumeReport) -> Self {
        let mut visible = BTreeMap::new();
        let mut hidden: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for copy in report.copies.iter().filter(|copy| is_valid(copy)) {
            if matches!(copy.state, CopyState::Open | CopyState::Closed) {
                visible.insert(copy.name.as_str(), copy);
            } else if let Some(mark) = copy.mark {
                hidden
                    .entry(mark.id)
                    .or_default()
                    .push((mark.epoch, copy.state));
            }
        }

        let transfers = report.transfers.iter();
        let outcomes = transfers
            .map(|one| ((one.id, one.attempt), &one.outcome))
            .collect();
        Self {
            store,
            node,
            seen_version: report.seen_version,
            is_first: census::is_first(store, node),
            visible,
            hidden,
            outcomes,
        }
    }

    /// Returns a new volume for a copy, unless the store knows its mark.
    fn adopted(&self, copy: &CopyReport) -> Option<Volume> {
        let seed = || format!("{} {} {}", copy.name, self.node, self.store.version());
        let id = copy
            .mark
            .map_or_else(|| VolumeId::of(&seed()), |mark| mark.id);
        self.store.volume(id).is_none().then(|| Volume {
            id,
            name: copy.name.clone(),
            node: self.node,
            epoch: copy.mark.map_or(1, |mark| mark.epoch),
            origin: copy
                .mark
                .map_or(Origin::Unmarked, |mark| Origin::Copy { epoch: mark.epoch }),
            storage: copy.storage,
            // A move of which the store knows nothing has closed the copy.
            standing: match copy.state {
                CopyState::Closed => Standing::InDoubt,
                _ => Standing::Ordinary,
            },
            ..Volume::default()
        })
    }

    /// Returns a volume without a node for a standby copy that a restored store has never heard of. It may be the only
    /// copy, and would expire without a record.
    fn orphan(&self, copy: &CopyReport) -> Option<Volume> {
        let store = self.store;
        let (Some(mark), CopyState::Standby { at }) = (copy.mark, copy.state) else {
            return None;
        };
        // Replicas have namesakes, so each gets a node id of its own.
        let node = NodeId::from_bits(mark.id.bits());
        let is_unknown = store.volume(mark.id).is_none()
            && store.node(node).is_none()
            && store.volumes_involving(self.node).count() < MAX_VOLUMES;
        let may_add = recovery::precedes(store, at);
        (may_add && is_unknown && is_valid(copy)).then(|| Volume {
            id: mark.id,
            name: copy.name.clone(),
            node,
            node_name: UNKNOWN_NODE.into(),
            epoch: mark.epoch,
            origin: Origin::Copy { epoch: mark.epoch },
            former_standbys: vec![StandbyCopy {
                node: self.node,
                points: vec![at],
            }],
            ..Volume::default()
        })
    }

    /// Returns the visible copy of a volume, with its epoch.
    fn copy_of(&self, volume: &Volume) -> Option<(&CopyReport, u64)> {
        let copy = self.visible.get(&*volume.name)?;
        Some((copy, copy.mark.filter(|mark| mark.id == volume.id)?.epoch))
    }

    fn hidden_of(&self, volume: &Volume) -> &[(u64, CopyState)] {
        self.hidden.get(&volume.id).map_or(&[], Vec::as_slice)
    }

    fn points_of(&self, volume: &Volume) -> Vec<Timestamp> {
        let points = self
            .hidden_of(volume)
            .iter()
            .filter_map(|(_, state)| match state {
                CopyState::Standby { at } => Some(*at),
                _ => None,
            });
        BTreeSet::from_iter(points.take(2)).into_iter().collect()
    }

    fn retired_of(&self, volume: &Volume) -> Option<OtherCopy> {
        let mut hidden = self.hidden_of(volume).iter();
        let (epoch, _) =
            hidden.find(|(epoch, state)| *state == CopyState::Retired && *epoch < volume.epoch)?;
        self.copy_of(volume).is_none().then_some(OtherCopy {
            node: self.node,
            epoch: *epoch,
            is_source: true,
        })
    }

    /// Returns the volume as the report shows it; `None` if it is gone.
    fn review(&self, volume: &Volume) -> Option<Volume> {
        let mut next = volume.clone();
        if let (Some(moving), Some(progress)) = (&mut next.moving, self.progress(volume))
            && !matches!(moving.progress, MoveProgress::Failed(_))
        {
            moving.progress = progress.max(moving.progress.clone());
        }
        if volume.node != self.node {
            return Some(self.review_other(next));
        }

        let namesake = self.visible.get(&*volume.name);
        next.is_of_plugin &= namesake.is_none();
        if self.seen_version < volume.ordered_in {
            // The volume was there before the node knew of its task.
            if namesake.is_some()
                && (volume.origin, volume.standing) == (Origin::New, Standing::Blank)
            {
                next.standing = Standing::Ordinary;
            }
            return Some(next);
        }

        let Some((copy, epoch)) = self
            .copy_of(volume)
            .filter(|(_, epoch)| *epoch >= volume.epoch)
        else {
            return self.review_absent(next);
        };
        // A restored store may have missed the move that has closed the copy, also after a move away and back.
        let phase = volume.moving.as_ref().map(|moving| moving.phase);
        let is_unexpected = self.is_first && phase != Some(MovePhase::Finishing);
        if copy.state == CopyState::Closed && (is_unexpected || epoch > volume.epoch) {
            next.standing = Standing::InDoubt;
        }
        Some(Volume {
            epoch,
            origin: Origin::Copy { epoch },
            storage: copy.storage,
            is_missing: false,
            awaits_restore: false,
            substitute: None,
            ..next
        })
    }

    /// Reviews a volume whose node reports no copy with its mark.
    fn review_absent(&self, volume: Volume) -> Option<Volume> {
        let hidden = self.hidden_of(&volume);
        if hidden
            .iter()
            .any(|(epoch, state)| *state == CopyState::Removed && *epoch >= volume.epoch)
        {
            return None;
        }

        let namesake = self.visible.get(&*volume.name).map(|copy| copy.mark);
        if let Origin::Point { at } = volume.origin {
            let has_point = hidden
                .iter()
                .any(|(_, state)| state.point_for(at).is_some());
            let substitute = self
                .copy_of(&volume)
                .map(|(_, epoch)| Origin::Copy { epoch });
            return (has_point || self.store.is_awaited(&volume)).then_some(Volume {
                is_missing: !has_point,
                substitute: substitute.filter(|_| !has_point),
                ..volume
            });
        }
        let Origin::Copy { epoch: expected } = volume.origin else {
            let is_new = volume.origin == Origin::New;
            if !is_new && namesake.is_none() && self.store.is_awaited(&volume) {
                return Some(Volume {
                    is_missing: true,
                    ..volume
                });
            }
            let stays = match namesake {
                None => is_new && !(volume.users.is_empty() && volume.copies.is_empty()),
                Some(None) => true,
                Some(Some(other)) => is_new && self.store.volume(other.id).is_some(),
            };
            return stays.then_some(volume);
        };

        let whole = hidden
            .iter()
            .filter(|(_, state)| matches!(state, CopyState::Verified { .. } | CopyState::Retired));
        let visible = self.copy_of(&volume).map(|(_, epoch)| epoch);
        let found = visible.or(whole.map(|(epoch, _)| *epoch).max());
        let is_opening = expected < volume.epoch && found == Some(expected);
        if is_opening {
            return Some(volume);
        }

        let substitute = match namesake {
            Some(None) => Some(Origin::Unmarked),
            _ => found.map(|epoch| Origin::Copy { epoch }),
        };
        self.store.is_awaited(&volume).then_some(Volume {
            is_missing: true,
            substitute,
            ..volume
        })
    }

    /// Reviews a volume that belongs to another node.
    fn review_other(&self, mut volume: Volume) -> Volume {
        let elsewhere = volume.retired.filter(|copy| copy.node != self.node);
        let retired = self.retired_of(&volume).into_iter().chain(elsewhere);
        volume.retired = retired.max_by_key(|copy| copy.epoch);
        let points = self.points_of(&volume);
        self.note_points(&mut volume, points);

        let Some((_, epoch)) = self.copy_of(&volume) else {
            volume.copies.retain(|copy| copy.node != self.node);
            return volume;
        };
        let copy = OtherCopy {
            node: self.node,
            epoch,
            is_source: false,
        };
        if epoch >= volume.epoch && self.inherits(&volume) {
            return handed_over(&volume, copy);
        }
        if volume
            .copies
            .iter()
            .any(|known| (known.node, known.epoch) == (self.node, epoch))
        {
            return volume;
        }

        volume.copies.retain(|copy| copy.node != self.node);
        if volume.copies.len() < MAX_COPIES {
            volume.copies.push(copy);
        }
        // Only a store that has lost entries can have missed a move. Otherwise the epoch is false, and blocks nothing.
        let recovery = self
            .store
            .cluster()
            .and_then(|cluster| cluster.recovery.as_ref());
        let may_lag = volume.users.is_empty()
            || self.is_first
            || recovery.is_some_and(|last| last.version > volume.ordered_in);
        if epoch > volume.epoch && may_lag {
            volume.standing = Standing::InDoubt;
        }
        volume
    }

    /// The mark alone identifies a standby copy, so it is found after its machine has joined again.
    fn note_points(&self, volume: &mut Volume, points: Vec<Timestamp>) {
        let node = self.node;
        if let Some(standby) = volume.standbys.iter_mut().find(|one| one.node == node) {
            standby.points = points;
            return;
        }

        let formers = &mut volume.former_standbys;
        formers.retain(|one| one.node != node);
        if !points.is_empty() && formers.len() < MAX_COPIES {
            formers.push(StandbyCopy { node, points });
            formers.sort_by_key(|one| one.node);
        }
    }

    /// Returns whether the node takes the place of a volume's node. A manager that is restored on its own machine has a
    /// new id, while its old entry is still a member.
    fn inherits(&self, volume: &Volume) -> bool {
        let store = self.store;
        let recovery = store
            .cluster()
            .and_then(|cluster| cluster.recovery.as_ref());
        let is_restored = recovery
            .is_some_and(|last| last.former_managers.contains_key(&volume.node))
            && store
                .node(self.node)
                .is_some_and(|node| node.manager.is_some());
        let has_rival = volume
            .copies
            .iter()
            .any(|copy| copy.node != self.node && copy.epoch >= volume.epoch);
        let is_vacant = store
            .node(volume.node)
            .is_none_or(|old| is_restored && !old.status.is_responsive());
        is_vacant && !has_rival && store.has_place_for(&volume.name, self.node)
    }

    /// Returns the volume that a restored manager had under its former id. A backup of level 3 knows no marks, so the
    /// name of the node has to tell the machine.
    fn before_restore(&self, name: &str) -> Option<&'a Volume> {
        let store = self.store;
        store.node(self.node)?.manager.as_ref()?;
        let formers = store.cluster()?.recovery.as_ref()?.former_managers.keys();
        formers
            .filter_map(|former| Some(&**store.volume_at(name, *former)?))
            .filter(|old| old.origin == Origin::Unmarked && self.inherits(old))
            .find(|old| *old.node_name == store.node_name(self.node))
    }

    fn progress(&self, volume: &Volume) -> Option<MoveProgress> {
        let moving = volume.moving.as_ref()?;
        let attempt = moving.attempt;
        let is_target = moving.to == self.node;
        let is_verified = moving.phase == MovePhase::Finishing
            && self
                .hidden_of(volume)
                .contains(&(volume.epoch, CopyState::Verified { attempt }));
        match self.outcomes.get(&(volume.id, attempt)) {
            Some(Outcome::Failed(reason)) if is_target || volume.node == self.node => {
                let printable = reason.chars().filter(|letter| !letter.is_control());
                Some(MoveProgress::Failed(
                    printable.take(LONGEST_REASON).collect(),
                ))
            }
            _ if is_target && is_verified => Some(MoveProgress::Verified),
            Some(Outcome::CaughtUp) if is_target => Some(MoveProgress::CaughtUp),
            _ => None,
        }
    }
}
