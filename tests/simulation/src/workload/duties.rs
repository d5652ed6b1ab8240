//! The objects that give the leader its duties: a vault with backups and a standby copy, a shop that has certificates
//! and scales itself, and a receiver.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::network::route::Route;
use shoal_proto::object::Volume;
use shoal_proto::object::backup::check::Checks;
use shoal_proto::object::backup::{BackupRequest, Hidden, Location, Target};
use shoal_proto::object::problem::receiver::{Form, ReceiverRequest};
use shoal_proto::spec::autoscale::{self, Autoscale, Bounds};
use shoal_proto::spec::{BackupSpec, Retention, ServiceSpec};

use super::databases;
use crate::volumes::PROTECTED;

pub(crate) const VAULT: &str = "vault";
pub(crate) const SHOP: &str = "shop";
pub(crate) const TARGET: &str = "shelf";
pub(crate) const PUBLIC_HOST: &str = "shop.example.com";
pub(crate) const LOCAL_HOST: &str = "shop.test";
pub(crate) const MOST_REPLICAS: u64 = 3;
const RECEIVER: &str = "team";

/// Returns whether the clients leave a service alone. They still move its volumes, and drain its nodes.
pub(super) fn is_reserved(spec: &ServiceSpec) -> bool {
    [VAULT, SHOP].contains(&spec.name.as_str())
}

/// Returns the requests that create the missing objects, in their order.
pub(crate) fn create(store: &Store, target: autoscale::Target) -> Vec<ControlRequest> {
    let mut requests = Vec::from_iter(agree_to_terms(store));
    if store.receiver(RECEIVER).is_none() {
        requests.push(ControlRequest::Receivers(ReceiverRequest::Add {
            name: RECEIVER.to_owned(),
            url: Hidden::new("https://chat.test"),
            form: Form::Json,
        }));
    }
    if store.backup_target(TARGET).is_none() {
        requests.push(ControlRequest::Backups(BackupRequest::PutTarget {
            name: TARGET.to_owned(),
            target: Box::new(shelf()),
        }));
    }

    let specs = [vault(), shop(target)].into_iter();
    let missing = specs.filter(|spec| store.service_by_name(&spec.name).is_none());
    requests.extend(missing.map(|spec| ControlRequest::CreateService(Box::new(spec))));
    requests
}

/// Returns the requests that remove the objects with a schedule. The receiver stays.
pub(crate) fn remove(store: &Store) -> Vec<ControlRequest> {
    let services = store
        .services()
        .filter(|one| is_reserved(&one.spec) && !one.pending_delete);
    let mut requests = Vec::from_iter(services.map(|one| ControlRequest::RemoveService(one.id)));
    if store.backup_target(TARGET).is_some() {
        requests.push(ControlRequest::Backups(BackupRequest::RemoveTarget(
            TARGET.to_owned(),
        )));
    }
    requests
}

fn agree_to_terms(store: &Store) -> Option<ControlRequest> {
    let cluster = store
        .cluster()
        .filter(|_| !store.routing().acme.agrees_to_terms)?;
    let mut spec = cluster.spec.clone();
    spec.routing.acme.agrees_to_terms = true;
    Some(super::update_cluster(cluster, spec))
}

fn shelf() -> Target {
    Target {
        checks: Checks::Data,
        node_key: Some("key".to_owned()),
        schedule: "* * * * *".to_owned(),
        keep: Retention {
            days: 1,
            weeks: 0,
            months: 0,
        },
        ..Target::at(Location::Folder {
            path: "/shelf".to_owned(),
            node: None,
        })
    }
}

/// Returns the volumes that the vault uses, without their namesakes.
pub(crate) fn vault_volumes(store: &Store) -> Vec<Arc<Volume>> {
    let named = PROTECTED.iter().flat_map(|name| store.volumes_named(name));
    named.filter(|one| !one.users.is_empty()).cloned().collect()
}

pub(crate) fn protection() -> BackupSpec {
    BackupSpec {
        target: Some(TARGET.to_owned()),
        copies: 1,
        copy_period: Some(Duration::from_secs(15)),
        ..BackupSpec::default()
    }
}

fn vault() -> ServiceSpec {
    ServiceSpec {
        backup: protection(),
        ..databases::spec(VAULT, &PROTECTED)
    }
}

fn shop(target: autoscale::Target) -> ServiceSpec {
    let route = |host: &str| Route {
        host: host.to_owned(),
        port: 80,
        ..Route::default()
    };
    ServiceSpec {
        routes: vec![route(PUBLIC_HOST), route(LOCAL_HOST)],
        autoscale: Autoscale {
            bounds: Some(Bounds {
                min: 1,
                max: MOST_REPLICAS,
            }),
            target: Some(target),
        },
        volume_affinity: None,
        ..databases::spec(SHOP, &[])
    }
}
