//! Two services whose data must follow them, and an operator who moves volumes. The services share one volume.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::spec::{Mount, MountKind, ServiceMode, ServiceSpec, VolumeAffinity};

use crate::volumes::GUARDED;

pub(super) const DATABASE: &str = "db";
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
