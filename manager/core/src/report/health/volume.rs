//! The health of a volume.

use shoal_proto::object::Volume;

use super::Urgency;
use crate::report::trouble::{Kind, data};
use crate::store::Store;
use crate::volumes::State;

/// Rates a volume in its [`state`](crate::volumes::state).
pub fn volume_urgency(store: &Store, volume: &Volume, state: State) -> Urgency {
    let kind = match state {
        State::Ambiguous => Kind::DataAwaited,
        State::Unavailable if store.is_volume_needed(volume) => Kind::DataAwaited,
        State::LeftBehind => Kind::DataLeft,
        State::InUse if data::lost(store, volume).is_some() => Kind::WritesLost,
        State::InUse if data::unmoved(store, volume).is_some() => Kind::MoveFailed,
        State::InUse => return Urgency::Good,
        State::Moving => return Urgency::Busy,
        State::Unavailable | State::Unused => return Urgency::Idle,
    };
    kind.row().urgency
}
