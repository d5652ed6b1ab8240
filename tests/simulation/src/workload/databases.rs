//! Two services whose data must follow them, and an operator who moves volumes. The services share one volume.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::level::Feature;
use shoal_proto::spec::{Mount, MountKind, ServiceMode, ServiceSpec, VolumeAffinity, VolumeShare};

use crate::volumes::GUARDED;

pub(super) const DATABASE: &str = "db";
/// The volume that random services and jobs share.
pub(super) const SPREAD: &str = "data";
const SERVICES: [(&str, &[&str]); 2] = [(DATABASE, &GUARDED), ("archiver", &[GUARDED[1]])];

pub(super) fn is_database(spec: &ServiceSpec) -> bool {
    SERVICES.iter().any(|(name, _)| *name == spec.name)
}

pub(super) fn mount(name: &str) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: name.to_owned(),
        target: format!("/{name}"),
        ..Mount::default()
    }
}

/// Returns the affinity with which several replicas leave the volumes of their nodes; `None` for other services.
pub(super) fn loose_affinity(spec: &ServiceSpec) -> Option<VolumeAffinity> {
    let mut mounts = spec.task.container.mounts.iter();
    let spreads = spec.has_several_replicas() && mounts.any(|mount| mount.source == SPREAD);
    spreads.then_some(VolumeAffinity::Preferred)
}

/// Gives several replicas one volume on each node. The previous level does that without a statement.
pub(super) fn allow_replicas(store: &Store, spec: &mut ServiceSpec) {
    let loose = loose_affinity(spec);
    if loose.is_some() && store.allows(Feature::Data) {
        spec.volume_share = Some(VolumeShare::PerNode);
    }
    if spec
        .volume_affinity
        .is_none_or(|own| own == VolumeAffinity::Preferred)
    {
        spec.volume_affinity = loose;
    }
}

pub(super) fn spec(name: &str, volumes: &[&str]) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode: ServiceMode::Replicated { replicas: 1 },
        volume_affinity: Some(VolumeAffinity::Follow),
        ..ServiceSpec::default()
    };
    let container = &mut Arc::make_mut(&mut spec.task).container;
    container.image = "web:1".to_owned();
    container.mounts = volumes.iter().copied().map(mount).collect();
    spec
}

/// Returns the requests that create the missing services.
pub(super) fn create(store: &Store) -> Vec<ControlRequest> {
    let mut requests = Vec::new();
    for (name, volumes) in SERVICES {
        if store.service_by_name(name).is_none() {
            requests.push(ControlRequest::CreateService(Box::new(spec(name, volumes))));
        }
    }
    requests
}

/// Returns a random command, which may not suit the state of its volume.
pub(super) fn request(store: &Store, random: &mut StdRng) -> Option<ControlRequest> {
    if let Some(request) = create(store).into_iter().choose(random) {
        return Some(request);
    }

    let volume = store.volumes().choose(random)?;
    if volume.moving.is_some() && random.random() {
        return Some(ControlRequest::CancelVolumeMove(volume.id));
    }
    Some(ControlRequest::MoveVolume {
        id: volume.id,
        to: store.nodes().choose(random)?.id,
    })
}
