//! Holds a task back until the node has the current copies of its volumes.

use shoal_proto::flaw::Flaw;
use shoal_proto::volume::{CopyState, Duty, Origin};

use super::state::{View, VolumeState};

/// Fails if tasks have to wait for a volume. There is no reason while the node merely acts on a new record.
pub(crate) fn check(state: &VolumeState, names: &[String]) -> Result<(), Option<String>> {
    if Flaw::EmptyStart.is_planted() {
        return Ok(());
    }
    names.iter().try_for_each(|name| check_one(state, name))
}

fn check_one(state: &VolumeState, name: &str) -> Result<(), Option<String>> {
    let reason = match (state.view_of(name), &state.view) {
        (Some(view), _) => match reason(view, name) {
            Some(reason) => view.failures.get(name).map_or(reason, String::as_str),
            None => return Ok(()),
        },
        _ if state.records(name).is_empty() => return Ok(()),
        (None, Some(Err(failure))) => failure,
        (None, _) => return Err(None),
    };
    Err(Some(format!("waiting for volume {name}: {reason}")))
}

fn reason(view: &View, name: &str) -> Option<&'static str> {
    let records = view.orders.records.named(name);
    let visible = view.copies.visible(name);
    let is_closed = visible.is_some_and(|copy| copy.state == CopyState::Closed);
    let mut reason = (is_closed || records.iter().any(|record| record.duty != Duty::Keep))
        .then_some("the current copy is not on this node; see `shoal volume ls --cluster`");

    // A new namesake would take the name from the volume that arrives.
    let arriving = records
        .iter()
        .find(|record| visible.is_none() && matches!(record.duty, Duty::Receive(_)));
    for record in arriving.map_or(records, std::slice::from_ref) {
        // The leader may have minted a new volume before it heard of the node's namesake, which then takes its place.
        let is_new = !is_closed && !view.copies.has_trace_of(record);
        reason = Some(match record.duty {
            Duty::Close | Duty::SetAside | Duty::Retire | Duty::Keep => continue,
            Duty::Receive(_) => "it is moving to this node",
            Duty::Send(transfer) if transfer.is_last_pass => "it is moving to another node",
            _ if view.copies.has(record, CopyState::Open) => return None,
            Duty::Report => "the cluster was recovered, and is learning this node's volumes",
            Duty::Hold {
                origin: Origin::New,
                ..
            } if is_new => return None,
            Duty::Hold {
                origin: Origin::Point { at },
                ..
            } if view.copies.point(record, at).is_some() => {
                "a backup or a standby copy is replacing it"
            }
            _ if visible.is_some() => {
                "this node has other data under that name; choose with `shoal volume use`"
            }
            _ => {
                "it is missing on this node; put it back, or give it up with `shoal volume forget`"
            }
        });
    }
    reason
}
