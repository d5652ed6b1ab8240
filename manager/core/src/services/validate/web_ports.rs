//! Keeps routes and other services from wanting the ports 80 and 443 on the same node.
//!
//! Labels of nodes can change later. The scheduler then keeps new tasks away from the ports of routes.

use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::spec::{ClusterSpec, ServiceSpec};

use crate::network::routes::WEB_PORTS;
use crate::store::constraint::all_match;
use crate::store::{Store, dashboard_of, host_ports, ingress_ports};

/// `own` is `None` for a new service.
pub(super) fn check_service(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    let is_other = |one: &Service| !one.pending_delete && own.is_none_or(|own| own.id != one.id);
    let route_nodes = &store.routing().nodes;
    let others = store
        .routed_services()
        .chain(store.dashboard())
        .filter(|one| is_other(one));
    let mut specs = others.map(|one| &one.spec).chain([spec]);
    let Some(routed) = specs.find(|one| !one.routes.is_empty()) else {
        return Ok(());
    };

    if !store.has_routes() {
        for other in store.services().filter(|one| is_other(one)) {
            check_pair(routed, route_nodes, &other.spec, store)?;
        }
    } else if own.is_some_and(|own| has_same_ports_and_nodes(&own.spec, spec)) {
        // A label that a node has got since must not block the updates of the service.
        return Ok(());
    }
    check_pair(routed, route_nodes, spec, store)
}

/// Fails if other constraints for the serving nodes would select a node of another proxy.
pub(crate) fn check_route_nodes(route_nodes: &[String], store: &Store) -> Result<(), Failure> {
    let routed = store.routed_services().chain(store.dashboard()).next();
    let Some(routed) = routed.filter(|_| route_nodes != store.routing().nodes) else {
        return Ok(());
    };

    let mut services = store.services().filter(|one| !one.pending_delete);
    services.try_for_each(|one| check_pair(&routed.spec, route_nodes, &one.spec, store))
}

/// Fails if a new host of the dashboard has a route, or if its ports are not free.
pub(crate) fn check_dashboard(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    let host = spec.access.dashboard_host.as_deref();
    let is_new = host != store.dashboard_host();
    let Some((host, dashboard)) = host.zip(dashboard_of(spec)).filter(|_| is_new) else {
        return Ok(());
    };

    if let Some((service, _)) = store.routes_of_host(host).next() {
        return Err(Failure::conflict(format!(
            "the dashboard needs a host of its own, but service {} has a route for {host}",
            service.spec.name
        )));
    }
    if store.ingress_network().is_none_or(|one| one.pending_delete) {
        return Err(Failure::conflict(
            "the dashboard needs the ingress network, but none is present",
        ));
    }
    let mut services = store.services().filter(|one| !one.pending_delete);
    services.try_for_each(|one| check_pair(&dashboard.spec, &spec.routing.nodes, &one.spec, store))
}

fn has_same_ports_and_nodes(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.endpoint.ports == new.endpoint.ports
        && old.task.placement.constraints == new.task.placement.constraints
}

fn check_pair(
    routed: &ServiceSpec,
    route_nodes: &[String],
    publisher: &ServiceSpec,
    store: &Store,
) -> Result<(), Failure> {
    let conflict = |port: u16, advice: &str| {
        Err(Failure::conflict(format!(
            "the routes of service {} need port {port}, which service {} publishes: {advice}",
            routed.name, publisher.name
        )))
    };

    let ports = &publisher.endpoint.ports;
    if let Some((_, port)) = ingress_ports(ports).find(|port| WEB_PORTS.contains(port)) {
        let advice = "publish another port, or use the mode host on nodes that serve no routes";
        return conflict(port, advice);
    }
    let Some((_, port)) = host_ports(ports).find(|port| WEB_PORTS.contains(port)) else {
        return Ok(());
    };
    if route_nodes.is_empty() {
        let advice = "all nodes serve routes, so choose some with 'swarm update --route-nodes'";
        return conflict(port, advice);
    }

    let constraints = &publisher.task.placement.constraints;
    let mut nodes = store.nodes();
    match nodes.find(|node| all_match(route_nodes, node) && all_match(constraints, node)) {
        Some(node) => {
            let name = store.node_name(node.id);
            let advice = format!(
                "node {name} would have both, so exclude it with a constraint of the service, or \
                 with 'swarm update --route-nodes'"
            );
            conflict(port, &advice)
        }
        None => Ok(()),
    }
}
