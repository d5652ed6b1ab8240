//! An operator who drains nodes and steers updates.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::ServiceSpec;

/// Returns a random command, which may not suit the state of its object.
pub(super) fn request(store: &Store, random: &mut StdRng) -> Option<ControlRequest> {
    if random.random_bool(0.3) {
        let deadline = [None, Some(0), Some(5), Some(30)].choose(random)?;
        return Some(ControlRequest::DrainNode {
            id: store.nodes().choose(random)?.id,
            deadline: deadline.map(Duration::from_secs),
            keeps_volumes: random.random_bool(0.2),
        });
    }

    let commands = [
        Steering::Pause,
        Steering::Resume,
        Steering::Promote,
        Steering::Rebalance,
        Steering::RollBackToLastGood,
    ];
    let services = store.services().filter(|one| !one.spec.mode.is_job());
    Some(ControlRequest::SteerService {
        id: services.choose(random)?.id,
        steering: *commands.choose(random)?,
    })
}

/// Gives some new services canaries, automatic rebalancing or a stop delay.
pub(super) fn add_settings(spec: &mut ServiceSpec, random: &mut StdRng) {
    spec.canaries = random.random_bool(0.3).then_some(1);
    spec.rebalances = !spec.mode.is_global() && random.random_bool(0.3);
    if random.random_bool(0.2) {
        spec.stop_delay_ms = std::num::NonZeroU32::new(2_000);
    }
}
