//! The cluster's knowledge of volumes and binds: the reports of nodes, the orders to them, and the decisions of users.
//!
//! The store keeps the users of each volume, and tells which volumes tie a task (`store/volumes.rs`).
//!
//! To see how a volume places a task, read `proto/src/volume.rs`, this module, and then `agent/src/volumes.rs`. Moves
//! are planned in `data/mover.rs`.

pub(crate) mod census;
pub(crate) mod decide;
pub(crate) mod moves;
pub(crate) mod names;
pub mod points;
mod record;
pub mod report;
pub(crate) mod sharers;
pub(crate) mod slots;
mod state;
mod wait;
pub mod writers;

use shoal_proto::id::NodeId;
use shoal_proto::object::{OtherCopy, Volume};

pub(crate) use self::record::{record, records};
pub use self::state::{State, services, state};
pub(crate) use self::state::{explain_left, is_displaced, left_by};
pub use self::wait::{Reason, Wait, wait_of};
pub(crate) use self::wait::{UNBIND, awaited_restore, wait_for};
use crate::store::{Store, handed_over};

/// Returns a volume after its move, when the target has a verified copy.
pub fn switched(store: &Store, volume: &Volume, to: NodeId) -> Volume {
    let copy = OtherCopy {
        node: to,
        epoch: volume.epoch,
        is_source: false,
    };
    promoted(store, volume, copy, true)
}

/// Returns a volume whose current copy is `copy`, with an epoch that no other copy has. With `retires`, that copy has
/// all data of the former one.
fn promoted(store: &Store, volume: &Volume, copy: OtherCopy, retires: bool) -> Volume {
    let mut next = handed_over(volume, copy);
    next.epoch = next_epoch(volume);
    if store.node(volume.node).is_some() {
        next.copies.push(OtherCopy {
            node: volume.node,
            epoch: volume.epoch,
            is_source: retires,
        });
    }
    next
}

fn next_epoch(volume: &Volume) -> u64 {
    let epochs = volume.copies.iter().map(|copy| copy.epoch);
    epochs.fold(volume.epoch, u64::max) + 1
}
