//! Derives the next actions from the records and the copies of a node.

use std::collections::BTreeSet;

use shoal_proto::id::VolumeId;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyReport, CopyState, Duty, Mark, Origin, VolumeRecord};

use super::disk::Pass;
use super::state::{Copies, Orders, epoch_of};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Open(Mark),
    Close,
    Retire,
    SetAside,
    DropTombstone,
}

pub(super) type Step<'a> = (&'a CopyReport, Action);

/// Returns the next action of each copy. Further actions may follow from the results.
pub(super) fn plan<'a>(orders: &Orders, copies: &'a Copies) -> Vec<Step<'a>> {
    let spent = copies
        .all()
        .filter(|copy| copy.state == CopyState::Removed && !keeps_tombstone(copy, orders, copies));
    let steps = orders
        .records
        .all()
        .filter_map(|record| step(record, orders, copies));
    spent
        .map(|copy| (copy, Action::DropTombstone))
        .chain(steps)
        .collect()
}

/// Returns whether the leader still has to learn of the removal. A tombstone must not outlast the return of its volume.
fn keeps_tombstone(tombstone: &CopyReport, orders: &Orders, copies: &Copies) -> bool {
    let visible = copies.visible(&tombstone.name);
    orders.records.named(&tombstone.name).iter().any(|record| {
        epoch_of(tombstone, record.mark).is_some()
            && !matches!(record.duty, Duty::Receive(_))
            && visible.is_none_or(|copy| epoch_of(copy, record.mark).is_none())
    })
}

fn step<'a>(record: &VolumeRecord, orders: &Orders, copies: &'a Copies) -> Option<Step<'a>> {
    let open = Action::Open(record.mark);
    if let Duty::Hold { origin, .. } = record.duty {
        if let Origin::Point { at } = origin
            && let Some(step) = replace(record, common_point(orders, at, copies), copies)
        {
            return Some(step);
        }
        return Some((copy_to_open(record, origin, copies)?, open));
    }

    let copy = copies.visible(&record.name)?;
    let epoch = epoch_of(copy, record.mark)?;
    let is_open = copy.state == CopyState::Open;
    let action = match record.duty {
        Duty::Report => return None,
        Duty::Send(_) if epoch != record.mark.epoch => return None,
        Duty::Send(transfer) if !transfer.is_last_pass => (!is_open).then_some(open)?,
        _ if is_open => Action::Close,
        Duty::Retire | Duty::Receive(_) if epoch < record.mark.epoch => Action::Retire,
        Duty::SetAside if epoch < record.mark.epoch => Action::SetAside,
        _ => return None,
    };
    Some((copy, action))
}

/// Returns the time at which the volumes of one promotion open. The node may have updated some of their standby copies
/// since the report that the leader has read.
fn common_point(orders: &Orders, at: Timestamp, copies: &Copies) -> Timestamp {
    let is_promoted = |record: &&VolumeRecord| matches!(record.duty, Duty::Hold { origin, .. } if origin == Origin::Point { at });
    let group = Vec::from_iter(orders.records.all().filter(is_promoted));
    let times = group
        .iter()
        .filter_map(|record| copies.point(record, at)?.state.point_for(at));
    let has = |record: &&VolumeRecord, time| copies.point(record, time).is_some();
    let latest = times
        .max()
        .filter(|time| group.iter().all(|record| has(record, *time)));
    latest.unwrap_or(at)
}

/// Returns the next step by which a point takes the place of the visible copy. Without the point, that copy stays.
fn replace<'a>(record: &VolumeRecord, at: Timestamp, copies: &'a Copies) -> Option<Step<'a>> {
    let point = copies.point(record, at)?;
    let Some(visible) = copies.visible(&record.name) else {
        return Some((point, Action::Open(record.mark)));
    };
    let action = match visible.state {
        CopyState::Open => Action::Close,
        _ => Action::SetAside,
    };
    (epoch_of(visible, record.mark)? < record.mark.epoch).then_some((visible, action))
}

fn copy_to_open<'a>(
    record: &VolumeRecord,
    origin: Origin,
    copies: &'a Copies,
) -> Option<&'a CopyReport> {
    let visible = copies.visible(&record.name);
    if let Some(current) = visible.filter(|copy| copy.mark == Some(record.mark)) {
        return (current.state == CopyState::Closed).then_some(current);
    }
    // A hidden copy with the record's own mark was left by a move that the store has forgotten.
    if copies.has_trace_of(record) {
        return None;
    }

    let Origin::Copy { epoch } = origin else {
        let is_point = matches!(origin, Origin::Point { .. });
        return visible.filter(|copy| copy.mark.is_none() && !is_point);
    };
    let is_origin = |copy: &&CopyReport| epoch_of(copy, record.mark) == Some(epoch);
    if visible.is_some() {
        return visible.filter(is_origin);
    }

    let hidden = || copies.named(&record.name).iter().filter(is_origin);
    let verified = hidden().find(|copy| matches!(copy.state, CopyState::Verified { .. }));
    verified.or_else(|| hidden().find(|copy| copy.state == CopyState::Retired))
}

/// The arguments of `VolumeDisk::set_needed`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Needed {
    pub(super) names: BTreeSet<String>,
    pub(super) ids: BTreeSet<VolumeId>,
}

pub(super) fn needed(orders: &Orders) -> Needed {
    let kept = || orders.records.all().filter(|one| one.duty != Duty::Retire);
    let spared = kept().filter(|record| match record.duty {
        Duty::Hold { origin, is_needed } => {
            is_needed
                || matches!(origin, Origin::Point { .. })
                || matches!(origin, Origin::Copy { epoch } if epoch != record.mark.epoch)
        }
        Duty::Keep => false,
        _ => true,
    });
    Needed {
        names: spared.map(|record| record.name.clone()).collect(),
        ids: kept().map(|record| record.mark.id).collect(),
    }
}

/// Returns the pass that a record orders this node to load.
pub(super) fn ordered_pass(record: &VolumeRecord) -> Option<Pass> {
    let Duty::Receive(transfer) = record.duty else {
        return None;
    };
    Some(Pass {
        name: record.name.clone(),
        mark: record.mark,
        transfer,
        images: record.images.clone(),
    })
}

/// Returns why this node cannot play its part in a move.
pub(super) fn obstacle(record: &VolumeRecord, copies: &Copies) -> Option<String> {
    let name = &record.name;
    let visible = copies.visible(name);
    match record.duty {
        Duty::Send(_) if visible.is_none_or(|copy| copy.mark != Some(record.mark)) => {
            Some(format!(
                "the source lacks the current copy of volume {name}: see `shoal volume ls --cluster`"
            ))
        }
        Duty::Receive(_) if visible.is_some() => Some(format!(
            "the target already has a volume {name}: remove it there, or choose another node"
        )),
        _ => None,
    }
}
