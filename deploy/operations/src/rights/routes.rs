//! The hosts that a deployer may route. A route takes the requests of its host, with their cookies and passwords.

use shoal_proto::network::route::{Route, is_within};

use super::ownership::{Deployer, Refusal, Scope, Verdict};

/// Checks a route of a service. The service keeps its `present` routes, even if only an admin could add them.
pub(super) fn check(scope: Scope<'_>, route: &Route, present: &[Route]) -> Verdict {
    if present.iter().any(|held| looks_alike(held, route)) {
        return Ok(());
    }

    let is_shared = |host| {
        let mut routes = scope.store.routes_of_host(host);
        routes.any(|(service, _)| !scope.owns(&service.spec.labels))
    };
    if route.certificate.is_some() && route.hosts().any(is_shared) {
        return Err(Refusal::for_admins(
            "a certificate for a host that other stacks use",
        ));
    }

    let user = scope.user;
    let is_granted = |host: &str| user.hosts.iter().any(|pattern| is_within(host, pattern));
    match route.hosts().find(|host| !is_granted(host)) {
        None => Ok(()),
        Some(host) => Err(Refusal(format!(
            "the host {host} is not granted to the user: an admin can run \
             `shoal user update --route-host-add '{host}' {}`",
            user.name
        ))),
    }
}

/// Returns whether two routes differ only in the way from the proxy to the tasks. The scheme and the certificate do
/// count, because they concern the other routes of the host.
fn looks_alike(held: &Route, route: &Route) -> bool {
    let Route {
        host,
        path,
        is_plain,
        redirected,
        certificate,
        port: _,
        strips_prefix: _,
        uses_http2: _,
        is_sticky: _,
        // See `guards`.
        allowed: _,
        password: _,
        is_open: _,
    } = route;
    *host == held.host
        && *path == held.path
        && *is_plain == held.is_plain
        && *certificate == held.certificate
        && redirected.iter().all(|host| held.redirected.contains(host))
}

/// Fails unless one of the deployer's stacks routes the host.
pub(super) fn check_retry(deployer: Deployer<'_>, host: &str) -> Verdict {
    let mut routes = deployer.store.routes_of_host(host);
    if routes.any(|(service, _)| deployer.service(service.id).is_ok()) {
        return Ok(());
    }
    Err(Refusal(format!(
        "none of the user's stacks routes the host {host:?}"
    )))
}
