//! Tells which nodes serve routes, and where the certificate of a host comes from.
//!
//! ## Design notes
//! Routed tasks are on the routing mesh, whose endpoints every node has. So the record of a route names no tasks.

use std::sync::Arc;

use shoal_proto::network::route::{
    Guard, HTTP_PORT, HTTPS_PORT, KeyPair, OwnCertificate, Private, Route, is_below, is_local,
};
use shoal_proto::object::{Node, Secret, Service};
use shoal_proto::spec::{Protocol, ServiceSpec};
use shoal_proto::syntax::text::mend_pem;
use strum::IntoStaticStr;

use crate::store::Store;
use crate::store::constraint;
pub use crate::store::guards::{guard_of, secret_named};

/// The ports that the serving nodes open.
pub(crate) const WEB_PORTS: [(Protocol, u16); 2] =
    [(Protocol::Tcp, HTTP_PORT), (Protocol::Tcp, HTTPS_PORT)];

/// The origin of a host's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Issuer<'a> {
    /// Secrets of this service.
    Own(&'a Arc<Service>, &'a OwnCertificate),
    /// The cluster's own CA.
    Local,
    Acme,
}

/// Returns whether a node opens the ports 80 and 443 while routes exist.
pub fn serves(store: &Store, node: &Node) -> bool {
    node.description.is_some() && constraint::all_match(&store.routing().nodes, node)
}

/// Returns `None` if the host has no route for HTTPS. An own certificate of one route covers all routes of its host.
pub fn issuer<'a>(store: &'a Store, host: &'a str) -> Option<Issuer<'a>> {
    let mut found = None;
    for (service, route) in store.routes_of_host(host) {
        match &route.certificate {
            Some(own) => return Some(Issuer::Own(service, own)),
            None if route.is_plain => {}
            None if is_local(host) => found = Some(Issuer::Local),
            None => found = Some(Issuer::Acme),
        }
    }
    found
}

/// Returns the certificate that the nodes present for a host.
pub fn presented(store: &Store, host: &str) -> Option<KeyPair> {
    if let Issuer::Own(service, own) = issuer(store, host)? {
        return own_pair(store, &service.spec, own);
    }

    // A host that has given up its own certificate keeps it until the first order has ended.
    let former = || {
        store.routes_of_host(host).find_map(|(service, _)| {
            let spec = service.previous_spec.as_ref()?;
            let mut routes = spec.routes.iter();
            let route = routes.find(|route| {
                route.certificate.is_some() && route.hosts().any(|own| own == host)
            })?;
            own_pair(store, spec, route.certificate.as_ref()?)
        })
    };
    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    issued.map(|issued| issued.pair.clone()).or_else(former)
}

fn own_pair(store: &Store, spec: &ServiceSpec, own: &OwnCertificate) -> Option<KeyPair> {
    let text = |name: &str| {
        let secret: &Secret = store.secret(secret_named(spec, name)?.id)?;
        let text = String::from_utf8_lossy(&secret.spec.data);
        Some(Private(mend_pem(&text)))
    };
    Some(KeyPair {
        chain: text(&own.chain)?,
        key: text(&own.key)?,
    })
}

/// Returns the guard that the nodes enforce. A stored guard also holds for a spec without it.
pub fn enforced_guard(store: &Store, spec: &ServiceSpec, route: &Route) -> Guard {
    store
        .own_guard(spec, route)
        .at_least(&store.stored_guard(&route.host, &route.path))
        .at_least(&store.admins_guard(&route.host, &route.path))
}

/// Returns whether the nodes enforce a guard on any path of a host.
pub fn has_guard(store: &Store, host: &str) -> bool {
    let mut routes = store.routes_of_host(host).map(|(_, route)| route);
    store.guarded_paths(host).next().is_some() || routes.any(Route::is_guarded)
}

/// Returns the routes that the nodes serve for a service. If a guard has outlasted its route, the requests would fall
/// to a shorter route. So that one gets a copy at the guard's path.
pub fn enforced_routes(store: &Store, spec: &ServiceSpec) -> Vec<Route> {
    let mut routes = spec.routes.clone();
    for route in &spec.routes {
        let of_host = || {
            store
                .routes_of_host(&route.host)
                .map(|(_, one)| one)
                .filter(|one| one.host == route.host)
        };
        for path in store.guarded_paths(&route.host) {
            let above = of_host().filter(|one| is_below(path, &one.path));
            if above.max_by_key(|one| one.path.len()) == Some(route) && route.path != *path {
                routes.push(Route {
                    path: path.clone(),
                    strips_prefix: false,
                    redirected: Vec::new(),
                    ..route.clone()
                });
            }
        }
    }
    routes
}
