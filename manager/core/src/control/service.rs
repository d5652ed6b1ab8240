//! Creates, updates, rolls back and removes services.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::extension::routes::{AUTOSCALE, AUTOSCALE_TARGET};
use shoal_proto::extension::{Extended, misplaced};
use shoal_proto::id::{IdSource, ServiceId};
use shoal_proto::object::Service;
use shoal_proto::object::rollout::FormerSpec;
use shoal_proto::spec::{ServiceSpec, UpdateOrder};
use shoal_proto::time::Timestamp;

use super::{Planned, Reply, check_version, name_conflict, one};
use crate::cluster::lifted;
use crate::network::allocator::uses_ingress;
use crate::services::job;
use crate::services::revision::{self, Rollback};
use crate::services::stack::{keep_secrets, vain_rollback};
use crate::services::validate;
use crate::store::change::Change;
use crate::store::constraint::{platform_fits, platform_names};
use crate::store::newer::specs;
use crate::store::{Store, host_ports};
use crate::volumes::writers;

/// Returns the spec as the cluster stores it, and the warnings for the user.
pub(super) fn storable(store: &Store, spec: &ServiceSpec) -> (ServiceSpec, Vec<String>) {
    let mut warnings = validate::service_warnings(spec);
    warnings.extend(host_network_warnings(store, spec));
    warnings.extend(crate::volumes::sharers::parting_warnings(store, spec));
    warnings.extend(macvlan_warning(store, spec));
    warnings.extend(platform_warning(store, spec));
    warnings.extend(writers::order_warning(store, spec).or_else(|| overlap_warning(spec)));
    if spec.autoscale.target.is_some() && spec.autoscale.bounds.is_none() {
        warnings.push(format!(
            "{AUTOSCALE_TARGET} has no effect without {AUTOSCALE}"
        ));
    }
    warnings.extend(crate::network::certificates::warnings(store, spec));
    warnings.extend(spec.unknown_extensions());
    warnings.extend(misplaced(&spec.task.container.labels).map(|(_, warning)| warning));

    let (spec, dropped) = specs::storable(spec, store);
    warnings.extend(dropped);
    (spec, warnings)
}

/// Returns a warning if the answers to a port in the mode `host` would bypass the host.
fn macvlan_warning(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let mut ports = spec.endpoint.ports.iter();
    let has_host_ports = ports.any(|port| port.mode == shoal_proto::spec::PublishMode::Host);
    let networks = spec.task.networks.iter().filter(|_| has_host_ports);
    let network = networks
        .filter_map(|one| store.network(one.target))
        .find(|network| network.spec.driver == "macvlan" && !network.spec.internal)?;
    Some(format!(
        "ports in the mode host are not published while the macvlan network {} has the default route: \
         use the tasks' own addresses, or the mode ingress",
        network.spec.name
    ))
}

/// Returns a warning if the old task of a slot would keep the new one from its port.
fn overlap_warning(spec: &ServiceSpec) -> Option<String> {
    let starts_first = spec.update.as_ref()?.order == UpdateOrder::StartFirst;
    let (protocol, port) = host_ports(&spec.endpoint.ports).find(|_| starts_first)?;
    Some(format!(
        "two tasks cannot share the host port {port}/{}, so a start-first update is stop-first \
         where the new task runs on the node of the old one",
        protocol.into_str()
    ))
}

/// Returns a warning if no node has a platform of the image.
fn platform_warning(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let platforms = &spec.task.placement.platforms;
    let mut known = store
        .nodes()
        .filter(|node| node.description.is_some())
        .peekable();
    let is_foreign = known.peek().is_some() && !known.any(|node| platform_fits(platforms, node));
    is_foreign.then(|| {
        let names = platform_names(platforms);
        format!("no node can run the image, which is for {names}: build it for the platform of the nodes")
    })
}

/// Returns a warning for each setting that has no effect because the tasks use the network `host`.
fn host_network_warnings(store: &Store, spec: &ServiceSpec) -> Vec<String> {
    let attachments = spec.task.networks.iter();
    let networks = attachments.filter_map(|one| store.network(one.target));
    let (host, others): (Vec<_>, Vec<_>) =
        networks.partition(|network| network.spec.driver == "host");
    if host.is_empty() {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    if uses_ingress(&spec.endpoint.ports) {
        warnings.push(
            "the routing mesh cannot reach tasks on the network host: remove the published ports, \
             because the tasks listen on their nodes"
                .to_owned(),
        );
    }
    for network in others {
        warnings.push(format!(
            "tasks on the network host are not connected to the network {}: remove one of the two",
            network.spec.name
        ));
    }
    warnings
}

pub(super) fn create(
    store: &Store,
    spec: &ServiceSpec,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<Planned, Failure> {
    validate::service(spec, store)?;
    let (service, reply) = new_service(store, spec, ids, now)?;
    Ok(one(Change::create(service), reply))
}

/// The caller has validated the spec.
pub(super) fn new_service(
    store: &Store,
    spec: &ServiceSpec,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<(Service, Reply), Failure> {
    if store.service_by_name(&spec.name).is_some() {
        return Err(name_conflict("service", &spec.name));
    }

    let (spec, warnings) = storable(store, spec);
    let id = ServiceId::generate(ids);
    let service = revision::first(store, id, spec, now);
    Ok((service, Reply::Service(id, warnings)))
}

pub(super) fn find(store: &Store, id: ServiceId) -> Result<&Arc<Service>, Failure> {
    let found = store.service(id).filter(|service| !service.pending_delete);
    found.ok_or_else(|| Failure::not_found(format!("service {id} not found")))
}

pub(super) fn update(
    store: &Store,
    id: ServiceId,
    version: u64,
    spec: &ServiceSpec,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let service = find(store, id)?;
    check_version(store, service, version)?;
    validate::service_update(service, spec, store)?;
    let (spec, mut warnings) = storable(store, spec);
    let (spec, scaling_warning) = revision::for_update(&spec, &service.spec);
    warnings.extend(scaling_warning);
    warnings.extend(lifted::warnings(&service.spec, &spec, store.level()));
    warnings.extend(crate::volumes::names::warnings(&service.spec, &spec));
    revision::check_growth(store, service, &spec, now)?;
    let updated = revision::update(store, service, spec, now);
    Ok(one(Change::update(updated), Reply::Service(id, warnings)))
}

pub(super) fn roll_back(
    store: &Store,
    id: ServiceId,
    version: u64,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let service = find(store, id)?;
    check_version(store, service, version)?;
    if let Some(target) = revision::default_target(store, service, now) {
        return restore(store, service, target, now);
    }

    let updated = revision::roll_back(store, service, Rollback::ToPrevious, now)?;
    Ok(one(Change::update(updated), Reply::Service(id, Vec::new())))
}

/// Rolls a service back to a former spec, except for the secrets that a stack has replaced since.
pub(super) fn restore(
    store: &Store,
    service: &Arc<Service>,
    former: &FormerSpec,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let mut target = former.clone();
    let mut warnings = Vec::new();
    for name in keep_secrets(store, &service.spec, &mut target.spec) {
        warnings.push(format!(
            "secret {name} keeps its newer content: `stack rollback --with-secrets` takes it back"
        ));
    }
    if !warnings.is_empty() && !revision::is_other_release(&target.spec, &service.spec) {
        return Err(vain_rollback(&warnings));
    }

    let updated = revision::roll_back(store, service, Rollback::To(&target), now)?;
    let reply = Reply::Service(service.id, warnings);
    Ok(one(Change::update(updated), reply))
}

pub(super) fn run_job(
    store: &Store,
    id: ServiceId,
    replace: bool,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let started = job::run_now(find(store, id)?, replace, now)?;
    Ok(one(Change::update(started), Reply::Service(id, Vec::new())))
}

pub(super) fn remove(store: &Store, id: ServiceId) -> Result<Planned, Failure> {
    let mut removed = Service::clone(find(store, id)?);
    removed.pending_delete = true;
    Ok(one(Change::update(removed), Reply::Done))
}
