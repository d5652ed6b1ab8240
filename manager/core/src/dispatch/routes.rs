//! The records of routes. They are no part of the mesh's shared contents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::network::route::{
    CLOSED_PATH, CertificateRecord, Gate, ProxyRecord, Route, RouteRecord,
};
use shoal_proto::object::{Node, Service, Task};
use shoal_proto::spec::{Availability, NodeRole, ServiceSpec, dashboard};

use super::Items;
use crate::network::routes::{enforced_guard, enforced_routes, has_guard, presented, serves};
use crate::slot::direction::is_unfinished;
use crate::store::change::Object;
use crate::store::{Event, Store};

/// Returns all records of a node.
pub(super) fn records(store: &Store, node: NodeId) -> Vec<AssignmentItem> {
    let Some(proxy) = proxy(store, node) else {
        return Vec::new();
    };

    let services = store.routed_services().chain(store.dashboard());
    let mut items = Vec::from_iter(services.filter_map(|one| route(store, one.id)));
    if proxy.serves {
        let hosts = store.routed_hosts();
        items.extend(hosts.filter_map(|host| certificate(store, host)));
    } else {
        items.iter_mut().for_each(forget_passwords);
    }
    items.push(AssignmentItem::Proxy(proxy));
    items
}

fn proxy(store: &Store, node: NodeId) -> Option<Arc<ProxyRecord>> {
    let node = store.node(node).filter(|_| store.has_routes())?;
    let cluster = store.cluster()?;
    let spec = &cluster.spec.routing;
    let account = cluster.route_keys.account.as_ref();
    Some(Arc::new(ProxyRecord {
        serves: serves(store, node),
        is_draining: node.spec.availability == Availability::Drain,
        is_direct: spec.allows_clear,
        hop: cluster.route_keys.hop.clone(),
        acme_thumbprint: account.map(|account| account.thumbprint.clone()),
        trusted_proxies: spec.trusted_proxies.clone(),
        drops_forwarded_host: store.allows(Feature::ForwardedHost) && !spec.believes_forwarded_host,
        proxy_protocol: spec.proxy_protocol.clone(),
        has_access_log: spec.has_access_log,
    }))
}

fn route(store: &Store, id: ServiceId) -> Option<AssignmentItem> {
    let service = store.route_owner(id)?;
    if service.pending_delete || service.spec.routes.is_empty() {
        return None;
    }

    let mut routes = enforced_routes(store, &service.spec);
    let former_ports = former_ports(store, service, &routes);
    let mut gates = BTreeMap::new();
    for (index, route) in routes.iter_mut().enumerate() {
        if has_guard(store, &route.host) {
            let guard = enforced_guard(store, &service.spec, route);
            let path = std::mem::replace(&mut route.path, CLOSED_PATH.into());
            gates.insert(index, Gate { path, guard });
        }
    }

    let tasks = || store.tasks_of_service(id);
    Some(AssignmentItem::Route(Arc::new(RouteRecord {
        service: id,
        name: service.spec.name.clone(),
        routes,
        former_ports,
        gates,
        is_starting: !tasks().any(|task| task.is_serving())
            && tasks().any(|task| task.is_runnable() && task.is_on_node()),
        managers: match id == dashboard::SERVICE {
            true => dashboard_nodes(store),
            false => Vec::new(),
        },
    })))
}

/// Returns the managers that get the requests for the dashboard.
pub fn dashboard_nodes(store: &Store) -> Vec<NodeId> {
    let serves =
        |node: &&Arc<Node>| node.spec.role == NodeRole::Manager && node.status.is_responsive();
    store.nodes().filter(serves).map(|node| node.id).collect()
}

/// Only the nodes that serve routes get the hashes of passwords.
fn forget_passwords(item: &mut AssignmentItem) {
    if let AssignmentItem::Route(record) = item
        && !record.gates.is_empty()
    {
        Arc::make_mut(record).forget_passwords();
    }
}

/// Returns the ports of the tasks that an update or a rollback with other ports has not reached.
fn former_ports(store: &Store, service: &Service, routes: &[Route]) -> BTreeMap<TaskId, Vec<u16>> {
    if service.proven.is_none() && !is_unfinished(service) {
        return BTreeMap::new();
    }

    let ports_in = |spec: &ServiceSpec| {
        let former = |route: &Route| {
            let found = spec.routes.iter().find(|old| old.has_place_of(route));
            found.unwrap_or(route).port
        };
        Vec::from_iter(routes.iter().map(former))
    };
    let history = service.history.iter().rev().map(|former| &former.spec);
    let proven = service.proven.iter().map(|proven| &proven.spec);
    let specs = [&service.spec].into_iter().chain(history).chain(proven);
    let specs = Vec::from_iter(specs.map(|spec| (&spec.task, ports_in(spec))));
    let present = &specs[0].1;
    if specs.iter().all(|(_, ports)| ports == present) {
        return BTreeMap::new();
    }

    let of_task = |task: &Arc<Task>| {
        let (_, ports) = specs.iter().find(|(spec, _)| **spec == task.spec)?;
        (ports != present && task.is_on_node()).then(|| (task.id, ports.clone()))
    };
    store
        .tasks_of_service(service.id)
        .filter_map(of_task)
        .collect()
}

fn certificate(store: &Store, host: &str) -> Option<AssignmentItem> {
    Some(AssignmentItem::Certificate(Arc::new(CertificateRecord {
        pair: presented(store, host)?,
        host: host.to_owned(),
    })))
}

fn compare(items: &mut Items, before: Option<AssignmentItem>, after: Option<AssignmentItem>) {
    if before != after
        && let Some(key) = after.as_ref().or(before.as_ref()).map(AssignmentItem::key)
    {
        items.insert(key, after);
    }
}

/// The records that differ between two versions of the store.
pub(super) struct Changes<'a> {
    old: &'a Store,
    new: &'a Store,
    routes: Items,
    certificates: Items,
    /// The nodes whose own record may differ; `None` means all.
    nodes: Option<BTreeSet<NodeId>>,
}

impl<'a> Changes<'a> {
    /// Returns `None` if no node gets anything.
    pub(super) fn between(old: &'a Store, new: &'a Store, events: &[&Event]) -> Option<Self> {
        if !old.has_routes() && !new.has_routes() {
            return None;
        }

        let mut services = BTreeSet::new();
        let mut hosts = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        let mut concerns_all = old.has_routes() != new.has_routes();
        for object in events
            .iter()
            .flat_map(|one| one.before.iter().chain(&one.after))
        {
            match object {
                Object::Cluster(_) => concerns_all = true,
                Object::Node(node) => {
                    nodes.insert(node.id);
                    services.extend(
                        (node.spec.role == NodeRole::Manager).then_some(dashboard::SERVICE),
                    );
                }
                Object::Task(task) => drop(services.insert(task.service_id)),
                Object::Certificate(stored) => drop(hosts.insert(stored.host.as_str())),
                Object::Service(service) => {
                    services.insert(service.id);
                    hosts.extend(service.spec.routes.iter().flat_map(Route::hosts));
                }
                _ => {}
            }
        }

        if concerns_all {
            services.insert(dashboard::SERVICE);
            hosts.extend([old, new].into_iter().filter_map(Store::dashboard_host));
        }

        // A guard changes the records of all services on its host.
        let guards = |store: &'a Store| store.cluster().map(|one| &one.route_guards);
        if concerns_all && guards(old) != guards(new) {
            services.extend(new.routed_services().map(|service| service.id));
        }
        for host in &hosts {
            if has_guard(old, host) || has_guard(new, host) {
                services.extend(new.routes_of_host(host).map(|(service, _)| service.id));
            }
        }

        let mut routes = Items::new();
        for id in services {
            compare(&mut routes, route(old, id), route(new, id));
        }
        let mut certificates = Items::new();
        for host in hosts {
            compare(
                &mut certificates,
                certificate(old, host),
                certificate(new, host),
            );
        }

        let is_news = concerns_all || !nodes.is_empty() || routes.len() + certificates.len() > 0;
        is_news.then(|| Self {
            old,
            new,
            routes,
            certificates,
            nodes: (!concerns_all).then_some(nodes),
        })
    }

    pub(super) fn of_node(&self, node: NodeId) -> Items {
        let mut items = Items::new();
        let is_touched = self.nodes.as_ref().is_none_or(|all| all.contains(&node));
        if !is_touched && self.routes.is_empty() && self.certificates.is_empty() {
            return items;
        }

        let [before, after] = [self.old, self.new].map(|store| proxy(store, node));
        let role = |record: &Option<Arc<ProxyRecord>>| record.as_ref().map(|one| one.serves);
        if role(&before) != role(&after) {
            items.extend(records(self.old, node).iter().map(|one| (one.key(), None)));
            items.extend(
                records(self.new, node)
                    .into_iter()
                    .map(|one| (one.key(), Some(one))),
            );
        } else if let Some(serves) = role(&after) {
            items.clone_from(&self.routes);
            if serves {
                items.extend(self.certificates.clone());
            } else {
                items.values_mut().flatten().for_each(forget_passwords);
            }
            compare(
                &mut items,
                before.map(AssignmentItem::Proxy),
                after.map(AssignmentItem::Proxy),
            );
        }
        items
    }
}
