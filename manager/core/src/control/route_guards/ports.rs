//! Revises the guards of published ports, and refuses a new port that leads around a guard.

use shoal_proto::error::Failure;
use shoal_proto::extension::ports::{PUBLISH_ON, is_same_port, names_port};
use shoal_proto::network::route::{Route, guard_at, is_below};
use shoal_proto::object::{Cluster, PortGuard};
use shoal_proto::spec::{PortConfig, PortScope, Protocol, ServiceSpec};

use super::routes::routes_after;
use super::{Cause, Request};
use crate::store::guards::{of_host, of_service, stored_scopes};

pub(super) fn revise(request: &Request<'_>, next: &mut Cluster, warnings: &mut Vec<String>) {
    for &(old, new) in &request.pairs {
        let Some(new) = new else {
            if let Some(old) = old {
                next.port_guards.remove(&old.name);
            }
            continue;
        };

        let guards = next.port_guards.entry(new.name.clone()).or_default();
        for port in new
            .endpoint
            .ports
            .iter()
            .filter(|one| !one.scopes.is_empty())
        {
            match guards.iter_mut().find(|one| is_same_port(&one.port, port)) {
                Some(guard) => guard.port.target = port.target,
                None => guards.push(PortGuard {
                    port: PortConfig {
                        scopes: Vec::new(),
                        ..port.clone()
                    },
                    is_in_file: false,
                }),
            }
        }
        for guard in guards {
            warnings.extend(revise_port(request, old, new, guard));
        }
    }
}

/// Returns a warning if the port opens, or keeps scopes that its spec lacks.
fn revise_port(
    request: &Request<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
    guard: &mut PortGuard,
) -> Option<String> {
    let old_port = old.and_then(|old| find(old, &guard.port));
    let new_port = find(new, &guard.port);
    let scopes = |port: Option<&PortConfig>| port.map_or_else(Vec::new, |one| one.scopes.clone());
    let before = Vec::from_iter(guard.port.scopes.iter().map(PortScope::to_string)).join(",");
    if request
        .lifted
        .iter()
        .any(|word| names_port(word, &guard.port))
        && scopes(new_port).is_empty()
    {
        guard.port.scopes.clear();
    }
    request.cause.revise(
        &mut guard.port.scopes,
        &mut guard.is_in_file,
        &scopes(old_port),
        &scopes(new_port),
    );

    let port = new_port.filter(|port| port.scopes.is_empty())?;
    let subject = format!("the guard {PUBLISH_ON}={before} of {}", shown(new, port));
    if guard.port.scopes.is_empty() {
        return Some(format!(
            "{subject} is lifted, which opens the port on all addresses"
        ));
    }
    let is_news = old_port.is_none_or(|old| !old.scopes.is_empty());
    is_news.then(|| {
        format!(
            "{subject} stays, although the new spec lacks it: to lift it, run `shoal service update \
             --publish-on {}= {}`",
            selector(port),
            new.name
        )
    })
}

fn find<'a>(spec: &'a ServiceSpec, port: &PortConfig) -> Option<&'a PortConfig> {
    let mut ports = spec.endpoint.ports.iter();
    ports.find(|one| is_same_port(one, port))
}

fn shown(spec: &ServiceSpec, port: &PortConfig) -> String {
    let protocol = port.protocol.into_str();
    match port.published {
        0 => format!(
            "the port to {}/{protocol} of service {}",
            port.target, spec.name
        ),
        number => format!("port {number}/{protocol} of service {}", spec.name),
    }
}

/// Only the general entries of the label apply to a port without a number.
fn selector(port: &PortConfig) -> String {
    match port.published {
        0 => String::new(),
        number => number.to_string(),
    }
}

/// Fails if a port begins to lead from all addresses to a guarded target port. A new guard is never refused, so a
/// port that was open before it only gets a warning.
pub(super) fn check(
    request: &Request<'_>,
    next: &Cluster,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    for &(old, new) in &request.pairs {
        let Some(new) = new else {
            continue;
        };
        for port in open_ports(next, new) {
            let is_alike = |one: &PortConfig| is_same_port(one, port) && one.target == port.target;
            let was_open = old.is_some_and(|old| open_ports(request.cluster, old).any(is_alike));
            let guard = match guarded_route(request, next, new, port) {
                Some(route) => format!("the guard of the route {route}"),
                None if has_guarded_twin(request, next, old, port) => {
                    format!("the {PUBLISH_ON} of another port to {}", port.target)
                }
                None => continue,
            };

            let text = side_door(new, port, &guard);
            if !was_open && request.cause != Cause::Import {
                return Err(Failure::conflict(text));
            }
            if old
                .and_then(|old| guarded_route(request, request.cluster, old, port))
                .is_none()
            {
                warnings.push(text);
            }
        }
    }
    Ok(())
}

fn side_door(spec: &ServiceSpec, port: &PortConfig, guard: &str) -> String {
    let entry = match port.published {
        0 => String::new(),
        number => format!("{number}="),
    };
    format!(
        "{} leads around {guard}: remove the port, limit it with --publish-on {entry}127.0.0.1 (in a \
         file, give the port an address), or open it on purpose with --publish-on \
         {entry}0.0.0.0/0,{entry}::/0 (the label {PUBLISH_ON})",
        shown(spec, port)
    )
}

/// Returns the ports that are open on all addresses.
fn open_ports<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a PortConfig> {
    spec.endpoint.ports.iter().filter(move |port| {
        port.scopes.is_empty() && stored_scopes(cluster, &spec.name, port).is_empty()
    })
}

/// Returns a route that takes guarded requests to the target of a port.
fn guarded_route<'a>(
    request: &Request<'_>,
    cluster: &Cluster,
    spec: &'a ServiceSpec,
    port: &PortConfig,
) -> Option<&'a Route> {
    let is_guarded = |route: &&Route| {
        let guards = of_host(Some(cluster), &route.host);
        // A guard that has outlasted its route is served by the nearest one above it.
        let is_served = |path: &str| {
            let all = routes_after(request, &route.host).into_iter();
            let above = all.filter(|one| is_below(path, &one.path));
            above.map(|one| &one.path).max() == Some(&route.path)
        };
        route.is_guarded()
            || !guard_at(guards, &route.path, |_| true).is_open()
            || guards
                .iter()
                .any(|(path, one)| one.has_options() && is_served(path))
    };
    spec.routes
        .iter()
        .filter(|route| port.protocol == Protocol::Tcp && route.port == port.target)
        .find(is_guarded)
}

/// Returns whether a port is new, and only ports with scopes have led to its target so far.
fn has_guarded_twin(
    request: &Request<'_>,
    next: &Cluster,
    old: Option<&ServiceSpec>,
    port: &PortConfig,
) -> bool {
    let Some(old) = old.filter(|old| find(old, port).is_none_or(|one| one.target != port.target))
    else {
        return false;
    };

    let is_twin = |one: &PortConfig| (one.protocol, one.target) == (port.protocol, port.target);
    let has_guard = |cluster: &Cluster| {
        let mut guards = of_service(cluster, &old.name).iter();
        guards.any(|guard| is_twin(&guard.port))
    };
    has_guard(request.cluster) && has_guard(next) && !open_ports(request.cluster, old).any(is_twin)
}
