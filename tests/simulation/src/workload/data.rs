//! Services with default settings and `start-first`, one for each kind of data. Clients update and steer them, but
//! neither scale nor remove them, because that would give their data up.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, NodeState, TaskState};
use shoal_proto::spec::{Mount, MountKind, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder};

use super::{IMAGES, set_image, update};
use crate::containers::mounts::{DUMPED, WRITTEN};

const PREFIX: &str = "data-";
const SHARE: &str = "data-share";

pub(crate) fn is_data_service(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns the requests that create the missing services. The previous level would lose their data.
pub(crate) fn create(store: &Store) -> Vec<ControlRequest> {
    if !store.allows(Feature::Data) {
        return Vec::new();
    }

    let mut share = volume("share", WRITTEN);
    let options = [("type", "nfs"), ("o", "addr=nas.test"), ("device", ":/a")];
    share.volume_options = options
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let free = vec![
        volume("", "/unchanged"),
        volume("", "/tmp"),
        bind("/var/log", "/logs"),
        Mount {
            read_only: true,
            ..bind("/srv/pages", "/pages")
        },
    ];
    let specs = [
        spec(
            "data-named",
            2,
            vec![volume("rows-{{.Task.Slot}}", WRITTEN)],
        ),
        spec("data-unnamed", 1, vec![volume("", WRITTEN)]),
        spec("data-dump", 1, vec![volume("", DUMPED)]),
        spec("data-bind", 1, vec![bind("/srv/files", WRITTEN)]),
        spec("data-free", 1, free),
        spec(SHARE, 1, vec![share]),
    ];
    let missing = specs
        .into_iter()
        .filter(|spec| store.service_by_name(&spec.name).is_none());
    missing
        .map(|spec| ControlRequest::CreateService(Box::new(spec)))
        .collect()
}

/// Returns an update or a rollback.
pub(super) fn request(store: &Store, random: &mut StdRng) -> Option<ControlRequest> {
    let services = store.services();
    let service = services
        .filter(|one| is_data_service(&one.spec.name))
        .choose(random)?;
    if random.random_bool(0.2) {
        return Some(ControlRequest::RollbackService {
            id: service.id,
            version: service.meta.version,
        });
    }
    let image = IMAGES.choose(random)?;
    Some(update(service, |spec| set_image(spec, image)))
}

/// Returns whether the writer of the shared storage waits for a node that is down.
pub(super) fn awaits(store: &Store, node: &Node) -> bool {
    let Some(service) = store.service_by_name(SHARE) else {
        return false;
    };
    let tasks = || store.tasks_of_service(service.id);
    let mut elsewhere = tasks().filter(|task| task.node_id != Some(node.id));

    node.status.state == NodeState::Down
        && tasks().any(|task| task.node_id == Some(node.id) && !task.status.state.is_terminal())
        && !elsewhere.any(|task| task.status.state == TaskState::Running)
}

fn volume(source: &str, target: &str) -> Mount {
    Mount {
        kind: MountKind::Volume,
        ..bind(source, target)
    }
}

fn bind(source: &str, target: &str) -> Mount {
    Mount {
        kind: MountKind::Bind,
        source: source.to_owned(),
        target: target.to_owned(),
        ..Mount::default()
    }
}

fn spec(name: &str, replicas: u64, mounts: Vec<Mount>) -> ServiceSpec {
    let config = UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..UpdateConfig::default()
    };
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode: ServiceMode::Replicated { replicas },
        update: Some(config.clone()),
        rollback: Some(config),
        ..ServiceSpec::default()
    };
    set_image(&mut spec, "web:1");
    Arc::make_mut(&mut spec.task).container.mounts = mounts;
    spec
}
