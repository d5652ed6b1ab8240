//! Tells users how a drain affects the volumes of a node.

use std::sync::Arc;

use shoal_api_types::DrainedVolume;
use shoal_manager::ManagerHandle;
use shoal_manager_core::data::mover::{Outlook, drain_outlook};
use shoal_manager_core::slot::drain::Step;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::{State, state};
use shoal_proto::id::NodeId;
use shoal_proto::object::rollout::Drain;
use shoal_proto::object::{MoveCause, MoveFailure, Task, Usage, Volume, VolumeKind};
use shoal_proto::spec::VolumeAffinity;

use super::{Measurements, Sizes};

/// Number of failed copies after which a client need not wait for the next one. The managers keep trying.
const AWAITED_TRIES: usize = 3;

pub async fn outlook(manager: &ManagerHandle, store: &Store, node: NodeId) -> Vec<DrainedVolume> {
    let outlooks = drain_outlook(store, node, manager.now());
    let volumes = Vec::from_iter(outlooks.iter().map(|one| Arc::clone(&one.volume)));
    let measured = Measurements::take(manager, &volumes, Sizes::OfVolumes).await;
    let shown = |one: &Outlook| DrainedVolume {
        volume: measured.show(store, &one.volume),
        obstacle: obstacle(store, one),
    };
    outlooks.iter().map(shown).collect()
}

fn obstacle(store: &Store, outlook: &Outlook) -> String {
    let Err(reason) = &outlook.target else {
        return String::new();
    };
    let volume = &outlook.volume;
    let is_lost = !store
        .node(volume.node)
        .is_some_and(|node| node.status.is_responsive());
    let fails_over = is_lost && volume.standbys.iter().any(|one| !one.points.is_empty());
    let fate = match outlook.affinity {
        VolumeAffinity::Preferred if fails_over => "go on from its standby copy",
        VolumeAffinity::Follow => "stay on the node",
        VolumeAffinity::Required => "stop until the node is active again",
        VolumeAffinity::Preferred | VolumeAffinity::None => "start elsewhere without this data",
    };
    let text = format!("cannot move, so its tasks {fate}: {reason}");

    let slots = store.slots_of_volume(volume);
    let replicas = slots.filter(|(_, user)| user.slot != 0 && user.usage == Usage::Using);
    let names = Vec::from_iter(replicas.map(|(_, user)| format!("{}.{}", user.service, user.slot)));
    match outlook.affinity == VolumeAffinity::Required && !names.is_empty() {
        true => format!("{text}; {} will wait", names.join(", ")),
        false => text,
    }
}

/// Returns whether a drain waits only for volumes that cannot move. The tasks and volumes are the remains of the drain.
pub fn is_stuck(
    store: &Store,
    drain: Option<Drain>,
    tasks: &[(&Arc<Task>, Step)],
    volumes: &[Arc<Volume>],
) -> bool {
    let has_deadline = drain.is_some_and(|drain| drain.is_deadline_set);
    let stays = |step: &Step| !has_deadline && matches!(step, Step::Volume(_) | Step::Last);
    let cannot_move = |volume: &Arc<Volume>| {
        volume.moving.is_none() && volume.move_failure.as_ref().is_some_and(is_lasting)
            || volume.kind == VolumeKind::Bind
            || state(store, volume).0 == State::Unavailable
    };

    !volumes.is_empty()
        && volumes.iter().all(cannot_move)
        && tasks.iter().all(|(_, step)| stays(step))
}

/// A refusal has no targets. After a try that has stopped tasks, the next one can be hours away.
fn is_lasting(failure: &MoveFailure) -> bool {
    let is_retried_soon = (1..AWAITED_TRIES).contains(&failure.targets.len()) && failure.stops == 0;
    failure.cause != MoveCause::User && !is_retried_soon
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::Node;
    use shoal_proto::time::Timestamp;

    use super::*;

    fn with_node() -> Store {
        let mut store = Store::new();
        store
            .apply(1, Timestamp::ZERO, &[Change::put(Node::default())])
            .unwrap();
        store
    }

    #[test]
    fn the_volume_of_a_lost_node_is_not_awaited() {
        assert!(is_stuck(&Store::new(), None, &[], &[Arc::default()]));
    }

    #[test]
    fn a_bind_is_not_awaited() {
        let bind = Volume {
            kind: VolumeKind::Bind,
            ..Volume::default()
        };
        assert!(is_stuck(&with_node(), None, &[], &[Arc::new(bind)]));
    }

    fn failed(cause: MoveCause, tries: usize) -> Arc<Volume> {
        let failure = MoveFailure {
            cause,
            reason: String::new(),
            at: Timestamp::ZERO,
            targets: vec![NodeId::default(); tries],
            stops: 0,
        };
        Arc::new(Volume {
            move_failure: Some(failure),
            ..Volume::default()
        })
    }

    #[test]
    fn a_drain_is_stuck_once_no_volume_has_a_prospect() {
        let refused = || failed(MoveCause::Drain, 0);
        assert!(is_stuck(
            &with_node(),
            None,
            &[],
            &[refused(), failed(MoveCause::Drain, 3)]
        ));
        assert!(!is_stuck(&with_node(), None, &[], &[]));
        for hopeful in [
            Arc::default(),
            failed(MoveCause::Drain, 1),
            failed(MoveCause::User, 0),
        ] {
            assert!(!is_stuck(&with_node(), None, &[], &[refused(), hopeful]));
        }
    }

    #[test]
    fn other_tasks_and_a_chosen_deadline_are_awaited() {
        let stuck = |step, is_deadline_set| {
            let drain = Drain {
                is_deadline_set,
                ..Drain::default()
            };
            is_stuck(
                &with_node(),
                Some(drain),
                &[(&Arc::default(), step)],
                &[failed(MoveCause::Drain, 0)],
            )
        };
        assert!(stuck(Step::Volume(String::new()), false));
        assert!(!stuck(Step::Volume(String::new()), true));
        assert!(!stuck(Step::Queued, false));
    }
}
