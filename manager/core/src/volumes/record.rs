//! Derives each node's order about a volume.

use shoal_proto::id::NodeId;
use shoal_proto::object::{MovePhase, StandbyCopy, Standing, Volume, VolumeMove};
use shoal_proto::volume::{Duty, Origin, Transfer, VolumeRecord};

use super::census;
use super::wait::{last_resort, may_be_lost};
use crate::store::Store;

pub(crate) fn records(store: &Store, node: NodeId) -> impl Iterator<Item = VolumeRecord> {
    store
        .volumes_involving(node)
        .filter_map(move |volume| record(store, volume, node))
}

pub(crate) fn record(store: &Store, volume: &Volume, node: NodeId) -> Option<VolumeRecord> {
    if !volume.is_reported() || !store.knows_volumes_of(node) {
        return None;
    }

    let incoming = volume.moving.as_ref().filter(|moving| moving.to == node);
    let duty = match incoming {
        Some(moving) => Duty::Receive(transfer(store, moving, volume.node)),
        None if volume.node == node => duty_of_holder(store, volume),
        None if last_resort(store, volume).is_some_and(|copy| copy.node == node) => Duty::Keep,
        None => duty_of_other(volume, node).or_else(|| {
            let is_here = |one: &StandbyCopy| one.node == node;
            let is_kept = volume.standbys.iter().any(is_here)
                || volume.former_standbys.iter().any(is_here) && may_be_lost(store, volume);
            is_kept.then_some(Duty::Keep)
        })?,
    };
    let opens = match duty {
        Duty::Send(transfer) => !transfer.is_last_pass,
        _ => matches!(duty, Duty::Hold { .. }),
    };
    let duty = match opens && census::is_first(store, node) {
        true => Duty::Report,
        false => duty,
    };
    Some(VolumeRecord {
        name: volume.name.clone(),
        mark: volume.mark(),
        duty,
        ordered_in: volume.ordered_in,
        images: incoming
            .map(|moving| moving.images.clone())
            .unwrap_or_default(),
    })
}

fn duty_of_holder(store: &Store, volume: &Volume) -> Duty {
    match &volume.moving {
        _ if volume.standing == Standing::InDoubt => Duty::Close,
        Some(moving) => Duty::Send(transfer(store, moving, moving.to)),
        None => Duty::Hold {
            origin: volume.origin,
            is_needed: store.is_volume_needed(volume),
        },
    }
}

fn duty_of_other(volume: &Volume, node: NodeId) -> Option<Duty> {
    let copy = volume.copies.iter().find(|copy| copy.node == node)?;
    Some(match copy.epoch {
        // A machine that has joined again may have the only data, and its global services need their volumes.
        epoch if epoch == volume.epoch && volume.standing != Standing::InDoubt => Duty::Hold {
            origin: Origin::Copy { epoch },
            is_needed: true,
        },
        _ if copy.is_source && volume.is_confirmed() => Duty::Retire,
        epoch if epoch < volume.replaced_in && volume.is_confirmed() => Duty::SetAside,
        _ => Duty::Close,
    })
}

fn transfer(store: &Store, moving: &VolumeMove, peer: NodeId) -> Transfer {
    Transfer {
        peer,
        peer_addr: store.node(peer).and_then(|node| node.status.addr),
        attempt: moving.attempt,
        is_last_pass: moving.phase == MovePhase::Finishing,
        bytes_per_second: store
            .cluster()
            .and_then(|cluster| cluster.spec.volume_bytes_per_second),
    }
}
