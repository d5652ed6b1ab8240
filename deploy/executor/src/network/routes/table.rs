//! Joins the routes with the endpoints of the routing mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use shoal_agent::assignments::NetworkView;
use shoal_proto::assignment::cluster_network::ClusterNetwork;
use shoal_proto::assignment::{EndpointOwner, EndpointRecord};
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::network::route::{HOP_PORT, ProxyRecord};
use shoal_proto::spec::dashboard;
use shoal_proxy::{Backend, Place, Service, Table};

fn mesh(view: &NetworkView) -> Option<&ClusterNetwork> {
    view.networks.values().find(|one| one.record.ingress)
}

fn endpoints(view: &NetworkView) -> impl Iterator<Item = &Arc<EndpointRecord>> {
    mesh(view)
        .into_iter()
        .flat_map(|mesh| mesh.endpoints.values())
}

fn dashboard_nodes(view: &NetworkView) -> &[NodeId] {
    let record = view.routes.get(&dashboard::SERVICE);
    record.map_or(&[], |record| &record.managers)
}

/// Returns whether a node has the dashboard or a routed task, even one that is stopping.
pub(super) fn has_tasks_on(view: &NetworkView, node: NodeId) -> bool {
    let own = endpoints(view).filter(|endpoint| endpoint.node == node);
    dashboard_nodes(view).contains(&node)
        || own
            .filter_map(|endpoint| endpoint.service)
            .any(|service| view.routes.contains_key(&service))
}

/// `reach` returns the address by which the host knows an address of the mesh.
pub(super) fn build(
    view: &NetworkView,
    settings: &ProxyRecord,
    own: NodeId,
    silent: &BTreeSet<EndpointOwner>,
    reach: impl Fn(Ipv4Addr) -> IpAddr,
) -> Table {
    let hop = |node| {
        let peer = mesh(view)?.endpoints.get(&EndpointOwner::Node(node))?;
        Some(Place::Hop((reach(peer.addr), HOP_PORT).into()))
    };
    let place = |task: &EndpointRecord| match task.node {
        node if node == own => Some(Place::Local(reach(task.addr))),
        _ if settings.is_direct => Some(Place::Direct(reach(task.addr))),
        node => hop(node),
    };
    let backend = |endpoint: &EndpointRecord| {
        let EndpointOwner::Task(id) = endpoint.owner else {
            return None;
        };
        let record = view.routes.get(&endpoint.service?)?;
        let present = || record.routes.iter().map(|route| route.port).collect();
        let backend = Backend {
            id,
            ports: record
                .former_ports
                .get(&id)
                .cloned()
                .unwrap_or_else(present),
            place: place(endpoint)?,
            is_silent: silent.contains(&endpoint.owner),
        };
        Some((record.service, backend))
    };

    let mut tasks: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let serving = endpoints(view).filter(|endpoint| endpoint.serving);
    for (service, backend) in serving.filter_map(|endpoint| backend(endpoint)) {
        tasks.entry(service).or_default().push(backend);
    }

    let managers = dashboard_nodes(view).iter().filter_map(|node| {
        Some(Backend {
            id: TaskId::from_bits(node.bits()),
            ports: vec![dashboard::PORT],
            place: match *node == own {
                true => Place::Local(Ipv4Addr::LOCALHOST.into()),
                false => hop(*node)?,
            },
            is_silent: false,
        })
    });
    tasks
        .entry(dashboard::SERVICE)
        .or_default()
        .extend(managers);

    let services = view.routes.values().map(|record| Service {
        id: record.service,
        name: record.name.clone(),
        routes: record.routes.clone(),
        gates: record.gates.clone(),
        is_starting: record.is_starting,
        tasks: tasks.remove(&record.service).unwrap_or_default(),
    });
    Table {
        settings: settings.clone(),
        services: services.collect(),
        lacks_keys: view.lacks_keys,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::assignment::NetworkRecord;
    use shoal_proto::id::{NetworkId, ServiceId, TaskId};
    use shoal_proto::network::route::{RouteRecord, parse_routes};

    use super::*;

    /// Task N runs on node N. Node 3 has no address on the mesh, and task 4 is stopping.
    fn view() -> NetworkView {
        let endpoint = |owner, last: u8, node: u128| {
            let addr = Ipv4Addr::new(10, 0, 0, last);
            EndpointRecord::new(NetworkId::default(), owner, addr, NodeId::from_bits(node))
        };
        let tasks = (1..=4).map(|number: u8| EndpointRecord {
            service: Some(ServiceId::default()),
            serving: number != 4,
            ..endpoint(
                EndpointOwner::Task(TaskId::from_bits(number.into())),
                number,
                number.into(),
            )
        });
        let peer = endpoint(EndpointOwner::Node(NodeId::from_bits(2)), 102, 2);
        let mesh = NetworkRecord {
            ingress: true,
            ..NetworkRecord::default()
        };
        let record = RouteRecord {
            routes: parse_routes("a.test:80").unwrap(),
            former_ports: [(TaskId::from_bits(2), vec![81])].into(),
            ..RouteRecord::default()
        };
        NetworkView {
            networks: [(mesh.id, ClusterNetwork::new(mesh, tasks.chain([peer])))].into(),
            routes: [(record.service, Arc::new(record))].into(),
            ..NetworkView::default()
        }
    }

    fn places(is_direct: bool) -> Vec<String> {
        let settings = ProxyRecord {
            is_direct,
            ..ProxyRecord::default()
        };
        let table = build(
            &view(),
            &settings,
            NodeId::from_bits(1),
            &BTreeSet::new(),
            IpAddr::from,
        );
        let tasks = table.services[0].tasks.iter();
        tasks
            .map(|task| format!("{:?} {:?}", task.place, task.ports))
            .collect()
    }

    #[test]
    fn tasks_of_other_nodes_are_reached_by_the_hop_or_not_at_all() {
        assert_eq!(
            places(false),
            ["Local(10.0.0.1) [80]", "Hop(10.0.0.102:7443) [81]"]
        );
        assert_eq!(
            places(true)[1..],
            ["Direct(10.0.0.2) [81]", "Direct(10.0.0.3) [80]"]
        );
    }

    #[test]
    fn the_proxy_learns_of_silent_tasks_and_missing_keys() {
        let view = NetworkView {
            lacks_keys: true,
            ..view()
        };
        let silent = [EndpointOwner::Task(TaskId::from_bits(2))].into();
        let own = NodeId::from_bits(1);
        let table = build(&view, &ProxyRecord::default(), own, &silent, IpAddr::from);

        let tasks = &table.services[0].tasks;
        assert!(table.lacks_keys && !tasks[0].is_silent && tasks[1].is_silent);
        assert!(matches!(tasks[1].place, Place::Hop(_)), "never in clear");
    }

    #[test]
    fn a_stopping_task_keeps_the_proxy_of_its_node() {
        assert!(has_tasks_on(&view(), NodeId::from_bits(4)));
        assert!(!has_tasks_on(&view(), NodeId::from_bits(5)));
    }
}
