//! The cluster's volumes as users see them: the facts of the store, with sizes and progress from the nodes.

pub mod drain;
mod measure;

use shoal_api_types::{
    AwaitedTask, ClusterVolume, DataKind, VolumeMove, VolumeStandby, VolumeState,
};
use shoal_manager_core::data::backups::soundness;
use shoal_manager_core::report::health::volume_urgency;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::{self, State};
use shoal_proto::object::{MovePhase, Service, StandbyCopy, TaskState, Usage, Volume, VolumeKind};

pub use measure::{Measurements, Sizes};

fn shown(store: &Store, volume: &Volume) -> ClusterVolume {
    let (state, reason) = volumes::state(store, volume);
    let failure = volume.move_failure.as_ref().map(|last| last.reason.clone());
    let services = volumes::services(store, volume).into_iter();
    let (kind, path) = match &volume.kind {
        VolumeKind::Named => (DataKind::Named, String::new()),
        VolumeKind::Unnamed(path) => (DataKind::Unnamed, path.clone()),
        VolumeKind::Bind => (DataKind::Bind, String::new()),
    };

    ClusterVolume {
        id: volume.id.to_string(),
        name: volume.name.clone(),
        kind,
        path,
        node_id: volume.node.to_string(),
        node: volume.node_name.to_string(),
        state: shown_state(state),
        urgency: volume_urgency(store, volume, state).into_str().to_owned(),
        message: message(store, volume, reason),
        services: services.map(|service| service.spec.name.clone()).collect(),
        is_needed: store.is_volume_needed(volume),
        is_confirmed: volume.is_confirmed(),
        size_bytes: None,
        moving: volume.moving.as_ref().map(|moving| VolumeMove {
            node_id: moving.to.to_string(),
            node: store.node_name(moving.to),
            ..VolumeMove::default()
        }),
        move_error: failure.unwrap_or_default(),
        awaited_tasks: store
            .slots_of_volume(volume)
            .filter(|(_, user)| matches!(user.usage, Usage::Arriving | Usage::Using))
            .filter_map(|(service, user)| awaited(store, volume, service, user.slot))
            .collect(),
        // A former standby matters only when the volume is lost.
        standbys: volume
            .spare_copies()
            .filter(|one| volume.standbys.contains(one) || !store.has_current_copy(volume))
            .map(|one| shown_standby(store, one))
            .collect(),
        backed_up_at: soundness::of_volume(store, volume)
            .ok()
            .flatten()
            .map(|at| at.to_string())
            .unwrap_or_default(),
    }
}

/// `reason` explains the volume's state, or is empty.
fn message(store: &Store, volume: &Volume, reason: String) -> String {
    match (&volume.moving, &volume.move_failure) {
        (Some(moving), _) => step(moving.phase, &store.node_name(moving.to)),
        (None, Some(failure)) if reason.is_empty() => format!("has not moved: {}", failure.reason),
        (None, _) => reason,
    }
}

fn shown_standby(store: &Store, standby: &StandbyCopy) -> VolumeStandby {
    VolumeStandby {
        node: store.node_name(standby.node),
        copied_at: standby
            .points
            .last()
            .map(ToString::to_string)
            .unwrap_or_default(),
    }
}

const fn shown_state(state: State) -> VolumeState {
    match state {
        State::InUse => VolumeState::InUse,
        State::Unused => VolumeState::Unused,
        State::Moving => VolumeState::Moving,
        State::LeftBehind => VolumeState::LeftBehind,
        State::Ambiguous => VolumeState::Ambiguous,
        State::Unavailable => VolumeState::Unavailable,
    }
}

fn step(phase: MovePhase, target: &str) -> String {
    match phase {
        MovePhase::Copying => format!("copying to {target}"),
        MovePhase::Stopping => "stopping its tasks".to_owned(),
        MovePhase::Finishing => format!("copying the rest to {target}"),
    }
}

/// Returns `None` if the slot runs, or need not run.
fn awaited(store: &Store, volume: &Volume, service: &Service, slot: u64) -> Option<AwaitedTask> {
    if service.spec.mode.is_global() || service.spec.mode.is_job() {
        return None;
    }
    let tasks = || store.tasks_of_slot(service.id, slot);
    let wanted = tasks()
        .filter(|task| task.desired_state <= TaskState::Running && !task.status.state.is_terminal())
        .max_by_key(|task| task.status.state);
    if wanted.is_some_and(|task| task.status.state == TaskState::Running) {
        return None;
    }

    let failed = tasks()
        .filter(|task| task.status.state.is_terminal())
        .max_by_key(|task| task.meta.created_at)
        .filter(|task| task.node_id == Some(volume.node))
        .filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    let status = &failed.or(wanted)?.status;
    Some(AwaitedTask {
        name: format!("{}.{slot}", service.spec.name),
        message: match status.error.as_str() {
            "" => status.state.to_string(),
            error => error.to_owned(),
        },
        has_failed: failed.is_some(),
    })
}
