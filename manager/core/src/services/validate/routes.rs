//! Validates the routes of a service against those of the others.

use shoal_proto::error::Failure;
use shoal_proto::extension::routes::{ROUTE_NODES, ROUTE_SHARED_HOSTS};
use shoal_proto::network::route::{Route, RoutingSpec, is_within, parse_users};
use shoal_proto::object::Service;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::ServiceSpec;

use crate::network::routes::secret_named;
use crate::store::Store;
use crate::store::constraint::Constraint;

pub(super) fn routing(spec: &RoutingSpec) -> Result<(), Failure> {
    for text in &spec.nodes {
        Constraint::parse(text).map_err(|error| {
            Failure::invalid(format!(
                "invalid constraint {text:?} in {ROUTE_NODES}: {error}"
            ))
        })?;
    }
    Ok(())
}

/// `own` is `None` for a new service.
pub(super) fn check(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    let is_other = |service: &Service| own.is_none_or(|own| own.id != service.id);
    super::web_ports::check_service(spec, own, store)?;
    if spec.routes.is_empty() {
        return Ok(());
    }

    check_tasks(spec, store)?;
    // A service keeps the routes that it has, even if an admin has ceased to share their host.
    let same_stack = own.filter(|own| stack_of(&own.spec) == stack_of(spec));
    let held = same_stack.map_or(&[][..], |own| &own.spec.routes);
    for (index, route) in spec.routes.iter().enumerate() {
        check_secrets(spec, route)?;
        check_passwords(spec, route, store)?;
        // A task on that origin could read all that a session sees.
        if let Some(host) = route
            .hosts()
            .find(|host| store.dashboard_host() == Some(host))
        {
            return Err(Failure::conflict(format!(
                "the host {host} belongs to the dashboard"
            )));
        }
        if route.redirected.contains(&route.host) {
            return Err(Failure::invalid(format!("{route} redirects to itself")));
        }
        for earlier in &spec.routes[..index] {
            check_pair(route, earlier, &spec.name)?;
        }

        for host in route.hosts().filter(|_| !held.contains(route)) {
            let others = store.routes_of_host(host);
            for (service, theirs) in others.filter(|(service, _)| is_other(service)) {
                check_owner(spec, &service.spec, host, store)?;
                check_pair(route, theirs, &service.spec.name)?;
            }

            // A host with a route of its own is lost to the wildcard above it.
            let parent = host.split_once('.').map_or("", |(_, parent)| parent);
            let wildcard = format!("*.{parent}");
            let is_new = store.routes_of_host(host).next().is_none();
            let others = store.routes_of_host(&wildcard).take_while(|_| is_new);
            for (service, _) in others.filter(|(service, _)| is_other(service)) {
                check_owner(spec, &service.spec, host, store)?;
            }
        }
    }
    Ok(())
}

fn stack_of(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(NAMESPACE_LABEL)
}

fn check_tasks(spec: &ServiceSpec, store: &Store) -> Result<(), Failure> {
    let attachments = spec.task.networks.iter();
    let mut networks = attachments.filter_map(|one| store.network(one.target));
    let obstacle = if spec.mode.is_job() {
        "a job cannot have routes"
    } else if networks.any(|network| network.spec.driver == "host") {
        "routes cannot reach tasks on the network host: remove that network"
    } else if store.ingress_network().is_none_or(|one| one.pending_delete) {
        "routes need the ingress network, but none is present"
    } else {
        return Ok(());
    };
    Err(Failure::invalid(obstacle))
}

fn check_secrets(spec: &ServiceSpec, route: &Route) -> Result<(), Failure> {
    let mut names = route
        .certificate
        .iter()
        .flat_map(|own| [&own.chain, &own.key])
        .chain(&route.password);
    match names.find(|name| secret_named(spec, name).is_none()) {
        Some(name) => Err(Failure::invalid(format!(
            "the route {route} names the secret {name}, which the service does not have: add it \
             with --secret, or under secrets in a stack file"
        ))),
        None => Ok(()),
    }
}

fn check_passwords(spec: &ServiceSpec, route: &Route, store: &Store) -> Result<(), Failure> {
    let name = route.password.as_ref();
    let Some(secret) = name.and_then(|name| store.secret(secret_named(spec, name)?.id)) else {
        return Ok(());
    };
    parse_users(&secret.spec.data).map(drop).map_err(|cause| {
        let name = &secret.spec.name;
        Failure::invalid(format!(
            "the route {route} cannot take its passwords from the secret {name}: {cause}"
        ))
    })
}

/// Fails if a request could match both routes. `holder` has the second one.
fn check_pair(route: &Route, other: &Route, holder: &str) -> Result<(), Failure> {
    if route.has_place_of(other) {
        return Err(Failure::conflict(format!(
            "service {holder} already has the route {other}"
        )));
    }

    let redirects_elsewhere = |one: &Route, other: &Route| {
        let is_taken = |host: &&String| {
            **host == other.host || one.host != other.host && other.redirected.contains(host)
        };
        one.redirected.iter().find(is_taken).cloned()
    };
    match redirects_elsewhere(route, other).or_else(|| redirects_elsewhere(other, route)) {
        Some(host) => Err(Failure::conflict(format!(
            "a redirected host can have no other use, but both {route} and the route {other} of \
             service {holder} name {host}"
        ))),
        None => Ok(()),
    }
}

/// Fails if a host belongs to another stack, whose `/login` the service could otherwise take. All services outside of
/// stacks count as one stack.
fn check_owner(
    spec: &ServiceSpec,
    holder: &ServiceSpec,
    host: &str,
    store: &Store,
) -> Result<(), Failure> {
    let mut shared = store.routing().shared_hosts.iter();
    if stack_of(spec) == stack_of(holder) || shared.any(|pattern| is_within(host, pattern)) {
        return Ok(());
    }

    let owner = match stack_of(holder) {
        Some(stack) => format!("stack {stack}"),
        None => format!("service {}", holder.name),
    };
    Err(Failure::conflict(format!(
        "the host {host} belongs to {owner}: an admin can share it with 'swarm update \
         --route-shared-hosts' ({ROUTE_SHARED_HOSTS})"
    )))
}
