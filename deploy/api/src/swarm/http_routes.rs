//! Shows the HTTP routes of services, and the certificates of their hosts. No answer has a private key.

use std::sync::Arc;

use shoal_manager_core::dispatch::dashboard_nodes;
use shoal_manager_core::network::certificates::{Status, Statuses};
use shoal_manager_core::network::routes::{enforced_guard, enforced_routes};
use shoal_manager_core::report::health::TaskCounts;
use shoal_manager_core::store::Store;
use shoal_operations::{certificates, requests};
use shoal_proto::control::ControlRequest;
use shoal_proto::network::route::{Route, parse_host};
use shoal_proto::object::Service;
use shoal_proto::object::certificate::CertificateRequest;
use shoal_proto::spec::{NodeRole, dashboard};
use shoal_proto::time::Timestamp;

use super::access::Cluster;
use super::{find, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json, no_content};

const NO_LOCAL_CA: &str = "\
    the cluster has no local CA yet: it makes one for the first HTTPS route below .localhost, \
    .test or .internal";

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let mut named = Vec::new();
    for name in request.query.all("service") {
        named.push(find::service(&cluster, &name)?.id);
    }

    let hosts = certificates::statuses(&cluster, cluster.manager().now());
    let services = cluster.routed_services().chain(cluster.dashboard());
    let services = services.filter(|service| named.is_empty() || named.contains(&service.id));
    let mut routes = Vec::from_iter(services.flat_map(|one| entries(&cluster, one, &hosts)));
    routes.sort_by(|left, right| (&left.host, &left.path).cmp(&(&right.host, &right.path)));

    let serving_nodes = requests::serving_nodes(&cluster).len() as u64;
    let is_unserved = serving_nodes == 0 && !routes.is_empty();
    json(&model::RouteList {
        routes,
        serving_nodes,
        warnings: Vec::from_iter(is_unserved.then(|| why_unserved(&cluster))),
    })
}

fn why_unserved(store: &Store) -> String {
    let constraints = store.routing().nodes.join(",");
    if constraints.is_empty() {
        return "no node serves routes: all nodes are down".to_owned();
    }
    format!(
        "no node serves routes: no working node matches {constraints}. Label a \
         node, or run `shoal swarm update --route-nodes all`"
    )
}

/// Returns an entry for each route of a service, and for each redirected host.
fn entries(store: &Store, service: &Service, hosts: &Statuses) -> Vec<model::RouteEntry> {
    let mut tasks = TaskCounts::of(store, service);
    if service.id == dashboard::SERVICE {
        let managers = store
            .nodes()
            .filter(|node| node.spec.role == NodeRole::Manager);
        tasks.desired = managers.count() as u64;
        tasks.running = dashboard_nodes(store).len() as u64;
    }
    let entry = |route: &Route, host: &str| {
        let is_redirect = host != route.host;
        let scheme = if route.is_plain { "http" } else { "https" };
        let path = if is_redirect { "" } else { &route.path };
        let status = hosts.get(host).filter(|_| !route.is_plain).cloned();
        model::RouteEntry {
            url: format!("{scheme}://{host}{path}"),
            host: host.to_owned(),
            path: path.to_owned(),
            redirects_to: if is_redirect {
                route.host.clone()
            } else {
                String::new()
            },
            service: service.spec.name.clone(),
            service_id: service.id.to_string(),
            port: route.port,
            guard: match is_redirect {
                true => String::new(),
                false => enforced_guard(store, &service.spec, route).to_string(),
            },
            running_tasks: tasks.running,
            desired_tasks: tasks.desired,
            certificate: status.map(certificate),
        }
    };

    let mut entries = Vec::new();
    for route in &enforced_routes(store, &service.spec) {
        entries.extend(route.hosts().map(|host| entry(route, host)));
    }
    entries
}

fn certificate(status: Status) -> model::RouteCertificate {
    let known = |time: Timestamp| (!time.is_zero()).then(|| time.to_string());
    model::RouteCertificate {
        state: status.state.into_str().to_owned(),
        is_failing: status.state.needs_a_person(),
        issuer: status.issuer,
        expires_at: known(status.not_after),
        renews_at: known(status.renew_at),
        message: status.message,
    }
}

pub(crate) async fn local_authority(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let pair = cluster
        .cluster()
        .and_then(|one| one.route_keys.local_ca.as_ref());
    let pair = pair.ok_or_else(|| ApiError::not_found(NO_LOCAL_CA))?;
    json(&model::LocalAuthority {
        certificate: only_certificates(&pair.chain.0),
    })
}

/// The text of a chain may have its key beside the certificates.
fn only_certificates(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";

    let blocks = pem
        .split(BEGIN)
        .skip(1)
        .filter_map(|rest| rest.split_once(END));
    Vec::from_iter(blocks.map(|(body, _)| format!("{BEGIN}{body}{END}\n"))).concat()
}

pub(crate) async fn retry(context: Arc<Context>, request: Request) -> Answer {
    let host = parse_host(request.id()).map_err(ApiError::invalid)?;
    let cluster = Cluster::open(&context).await?;
    if cluster.routes_of_host(&host).next().is_none() {
        return Err(ApiError::not_found(format!("no route has the host {host}")));
    }

    let retry = ControlRequest::Certificates(CertificateRequest::Retry(host));
    cluster.submit(&request.caller, retry).await?;
    Ok(no_content())
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::network::route::parse_routes;

    use super::*;

    #[test]
    fn a_redirected_host_has_an_entry_and_a_plain_route_no_certificate() {
        let mut service = Service::default();
        service.spec.name = "web".to_owned();
        service.spec.routes =
            parse_routes("a.test/api:80,redirect-from=b.test http://a.test/open:81").unwrap();
        let mut store = Store::new();
        store
            .apply(1, Timestamp::ZERO, &[Change::put(service.clone())])
            .unwrap();

        let hosts = certificates::statuses(&store, Timestamp::ZERO);
        let entries = entries(&store, &service, &hosts);
        let seen = entries
            .iter()
            .map(|one| (&*one.url, &*one.redirects_to, one.certificate.is_some()));
        assert_eq!(
            Vec::from_iter(seen),
            [
                ("https://a.test/api", "", true),
                ("https://b.test", "a.test", true),
                ("http://a.test/open", "", false),
            ]
        );
    }

    #[test]
    fn the_root_is_shown_without_a_key_in_its_text() {
        let block = |kind: &str| format!("-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n");
        let text = ["PRIVATE KEY", "CERTIFICATE", "EC PRIVATE KEY"]
            .map(block)
            .concat();
        assert_eq!(only_certificates(&text), block("CERTIFICATE"));
    }
}
