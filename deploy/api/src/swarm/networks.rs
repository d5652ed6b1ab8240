//! Cluster networks in the form of the `/networks` routes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use shoal_engine::model::Filters;
use shoal_engine::model::network::{
    Ipam, NetworkCreate, NetworkCreateResponse, NetworkInspect, NetworkPeer,
};
use shoal_engine::network::ignored_options;
use shoal_manager_core::network::encryption::is_encrypted;
use shoal_manager_core::network::hosts::{hidden_network, overlap_warning};
use shoal_manager_core::services::validate::awaits_removal;
use shoal_manager_core::store::Store;
use shoal_proto::assignment::NetworkRecord;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::object::{Network, TaskState};
use shoal_proto::spec::NetworkSpec;

use super::access::{Cluster, unexpected};
use super::{convert, find};
use crate::access::Caller;
use crate::error::ApiError;

/// A worker does not know when a network was created. Go's clients need a time and show this one as unknown.
const UNKNOWN_TIME: &str = "0001-01-01T00:00:00Z";

/// A service that uses a network, for `docker network inspect --verbose`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceInfo {
    #[serde(rename = "VIP")]
    pub vip: String,
    pub ports: Vec<String>,
    #[serde(rename = "LocalLBIndex")]
    pub local_lb_index: u32,
    pub tasks: Vec<TaskInfo>,
}

/// A task of a service that uses a network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaskInfo {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    #[serde(rename = "EndpointIP")]
    pub endpoint_ip: String,
    pub info: BTreeMap<String, String>,
}

pub(crate) fn list(store: &Store, filters: &Filters) -> Result<Vec<NetworkInspect>, ApiError> {
    let dangling = filters.boolean("dangling")?;
    let passes = |network: &Network| {
        let kind = if network.predefined || network.spec.ingress {
            "builtin"
        } else {
            "custom"
        };
        !network.pending_delete
            && filters.matches_exactly("scope", "swarm")
            && filters.matches_exactly("driver", &network.spec.driver)
            && filters.matches_exactly("type", kind)
            && filters.matches("name", &network.spec.name)
            && filters.matches_prefix("id", &network.id.to_string())
            && filters.matches_labels("label", &network.spec.labels)
            && dangling
                .is_none_or(|wanted| wanted != (network.spec.ingress || is_used(store, network.id)))
    };
    let shown = store
        .networks()
        .filter(|network| is_overlay(network) && passes(network));
    Ok(shown.map(|network| describe(store, network)).collect())
}

fn describe(store: &Store, network: &Network) -> NetworkInspect {
    let mut described = convert::network_inspect(network);
    show_encryption(&mut described.options, is_encrypted(store, network));
    described
}

/// Adds the option `encrypted` if a network has not asked for its encryption, which the cluster has then chosen.
fn show_encryption(options: &mut BTreeMap<String, String>, is_encrypted: bool) {
    let name = shoal_proto::network::encryption::OPTION;
    if is_encrypted && options.get(name).is_none_or(|value| value == "false") {
        options.insert(name.to_owned(), "true".to_owned());
    }
}

/// Returns whether users see this network. The cluster's predefined `host` and `bridge` exist only
/// for services. Users see the local networks of these names instead.
fn is_overlay(network: &Network) -> bool {
    !network.predefined || network.spec.driver == "overlay"
}

/// Returns whether users see this network on a worker. See [`is_overlay`].
fn is_shown(record: &NetworkRecord) -> bool {
    record.driver == "overlay" || record.node_local.is_some()
}

fn is_used(store: &Store, id: NetworkId) -> bool {
    store.services_on_network(id).next().is_some()
        || store.tasks_on_network(id).next().is_some()
        || store.attachments_on_network(id).next().is_some()
}

/// Finds a network by id, name, or unambiguous prefix of the id.
pub(crate) fn find<'a>(store: &'a Store, text: &str) -> Result<&'a Network, ApiError> {
    let network = find::network(store, text)?;
    if is_overlay(network) || network.id.to_string() == text {
        return Ok(network);
    }
    Err(ApiError::not_found(format!("network {text} not found")))
}

/// Describes a network and the nodes that use it.
pub(crate) fn inspect(store: &Store, network: &Network) -> NetworkInspect {
    let peers = store.nodes_on_network(network.id).filter_map(|id| {
        let node = store.node(id)?;
        let description = node.description.as_ref()?;
        let addr = description.data_path_addr.or(node.status.addr)?;
        Some(NetworkPeer {
            name: id.to_string(),
            ip: addr.to_string(),
        })
    });
    let peers: Vec<_> = peers.collect();
    NetworkInspect {
        peers: (!peers.is_empty() && network.spec.node_local.is_none()).then_some(peers),
        ..describe(store, network)
    }
}

/// Describes a network as a worker knows it. Only managers know its labels and creation time.
pub(crate) fn inspect_known(record: &NetworkRecord) -> NetworkInspect {
    if let Some(spec) = &record.node_local {
        return NetworkInspect {
            id: record.id.to_string(),
            created: UNKNOWN_TIME.to_owned(),
            ..NetworkCreate::of_node_local(spec).into()
        };
    }

    let mut options = convert::vni_option(record.vni);
    show_encryption(&mut options, record.tunnel.is_some());
    NetworkInspect {
        name: record.name.clone(),
        id: record.id.to_string(),
        created: UNKNOWN_TIME.to_owned(),
        scope: "swarm".to_owned(),
        driver: record.driver.clone(),
        enable_ipv4: true,
        enable_ipv6: record.ipv6_subnet.is_some(),
        ipam: Ipam {
            driver: "default".to_owned(),
            options: None,
            config: Some(convert::ipam_pools(record.subnets())),
        },
        internal: record.internal,
        attachable: record.attachable,
        ingress: record.ingress,
        options,
        ..NetworkInspect::default()
    }
}

/// Lists the networks that a worker knows and that pass the filters. A worker knows only the
/// networks that its containers use.
pub(crate) fn list_known(
    records: &[NetworkRecord],
    filters: &Filters,
) -> Result<Vec<NetworkInspect>, ApiError> {
    let dangling = filters.boolean("dangling")?;
    let passes = |record: &&NetworkRecord| {
        is_shown(record)
            && dangling != Some(true)
            && filters.matches_exactly("scope", "swarm")
            && filters.matches_exactly("driver", &record.driver)
            && filters.matches_exactly("type", if record.ingress { "builtin" } else { "custom" })
            && filters.matches("name", &record.name)
            && filters.matches_prefix("id", &record.id.to_string())
            && filters.matches_labels("label", &inspect_known(record).labels)
    };
    Ok(records.iter().filter(passes).map(inspect_known).collect())
}

/// Finds one of the networks that a worker knows. `text` is an id, a name, or an unambiguous prefix
/// of an id.
pub(crate) fn find_known<'a>(
    records: &'a [NetworkRecord],
    text: &str,
) -> Result<&'a NetworkRecord, ApiError> {
    let overlays = || records.iter().filter(|record| is_shown(record));
    if let Some(exact) =
        overlays().find(|record| record.id.to_string() == text || record.name == text)
    {
        return Ok(exact);
    }
    let mut begun =
        overlays().filter(|record| !text.is_empty() && record.id.to_string().starts_with(text));
    match (begun.next(), begun.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => Err(ApiError::invalid(format!("network {text} is ambiguous"))),
        (None, _) => Err(ApiError::not_found(format!("network {text} not found"))),
    }
}

/// Returns the services that use a network, by name.
pub(crate) fn services(store: &Store, id: NetworkId) -> BTreeMap<String, ServiceInfo> {
    let known: BTreeSet<_> = store
        .services_on_network(id)
        .map(|service| service.id)
        .collect();
    let described = known.into_iter().filter_map(|service| {
        let service = store.service(service)?;
        let vip = service
            .endpoint
            .virtual_ips
            .iter()
            .find(|vip| vip.network == id);
        let ports = service
            .endpoint
            .ports
            .iter()
            .map(|port| format!("Target: {}, Publish: {}", port.target, port.published));
        let info = ServiceInfo {
            vip: vip.map(|vip| vip.addr.to_string()).unwrap_or_default(),
            ports: ports.collect(),
            local_lb_index: 0,
            tasks: tasks(store, service.id, id),
        };
        Some((service.spec.name.clone(), info))
    });
    described.chain(plain_containers(store, id)).collect()
}

/// Describes the containers that are not tasks. As in dockerd, they form a service without a name.
fn plain_containers(store: &Store, id: NetworkId) -> Option<(String, ServiceInfo)> {
    let attachments = store.attachments_on_network(id);
    let tasks = attachments
        .filter(|one| one.has_address())
        .map(|one| TaskInfo {
            name: one.name.clone(),
            endpoint_id: one.id.to_string(),
            endpoint_ip: one.addr.addr().to_string(),
            info: host_info(store, Some(one.node_id)),
        });
    let info = ServiceInfo {
        vip: "<nil>".to_owned(),
        ports: Vec::new(),
        local_lb_index: 0,
        tasks: tasks.collect(),
    };
    (!info.tasks.is_empty()).then(|| (String::new(), info))
}

fn host_info(store: &Store, node: Option<NodeId>) -> BTreeMap<String, String> {
    let addr = node.and_then(|id| store.node(id)?.status.addr);
    let addr = addr.map(|addr| addr.to_string()).unwrap_or_default();
    BTreeMap::from([("Host IP".to_owned(), addr)])
}

fn tasks(store: &Store, service: ServiceId, network: NetworkId) -> Vec<TaskInfo> {
    let running = store
        .tasks_of_service(service)
        .filter(|task| task.status.state == TaskState::Running);
    let described = running.filter_map(|task| {
        let addr = task
            .networks
            .iter()
            .find(|attachment| attachment.network == network)?
            .addr?;
        Some(TaskInfo {
            name: task.name(),
            endpoint_id: task.id.to_string(),
            endpoint_ip: addr.addr().to_string(),
            info: host_info(store, task.node_id),
        })
    });
    described.collect()
}

/// Creates a cluster network.
pub(crate) async fn create(
    cluster: &Cluster,
    caller: &Caller,
    request: NetworkCreate,
) -> Result<NetworkCreateResponse, ApiError> {
    let ignored = ignored_options(&request);
    let spec = convert::network_spec(request)?;
    // An overlay network refuses the options that it does not know.
    let ignored = ignored.filter(|_| spec.node_local.is_some());
    await_removal(cluster, &spec).await;
    match cluster
        .submit(caller, ControlRequest::CreateNetwork(Box::new(spec)))
        .await?
    {
        ControlResponse::Network(network) => {
            if network.spec.driver == "overlay" {
                await_subnet(cluster, network.id).await;
            }

            let store = cluster.manager().local();
            let subnets = store.network(network.id).and_then(|new| new.subnets());
            let warning = subnets.and_then(|all| {
                all.ipv4()
                    .find_map(|one| overlap_warning(&store, one.subnet))
            });
            Ok(NetworkCreateResponse {
                id: network.id.to_string(),
                warning: warning.or(ignored).unwrap_or_default(),
            })
        }
        other => Err(unexpected(&other)),
    }
}

/// Gives an overlay network further subnets. That cannot be undone, so one that hides machines needs `is_forced`.
pub(crate) async fn add_subnets(
    cluster: &Cluster,
    caller: &Caller,
    network: &Network,
    texts: &[impl AsRef<str>],
    is_forced: bool,
) -> Result<(), ApiError> {
    let parse = |text: &str| {
        text.parse().map_err(|_| {
            ApiError::invalid(format!(
                "invalid subnet {text:?}: expected an IPv4 subnet such as 10.20.0.0/22"
            ))
        })
    };
    let subnets: Vec<_> = texts
        .iter()
        .map(|text| parse(text.as_ref()))
        .collect::<Result<_, _>>()?;
    if subnets.is_empty() {
        return Err(ApiError::invalid("no subnet was given"));
    }

    let own = Vec::from_iter(
        network
            .subnets()
            .into_iter()
            .flat_map(|all| all.ipv4())
            .map(|one| one.subnet),
    );
    let mut new = subnets
        .iter()
        .filter(|subnet| !is_forced && !own.contains(subnet));
    if let Some(hidden) = new.find_map(|subnet| hidden_network(cluster, *subnet)) {
        return Err(
            Failure::conflict(format!("{hidden}: choose another one, or use --force")).into(),
        );
    }

    let id = network.id;
    cluster
        .submit(caller, ControlRequest::AddSubnets { id, subnets })
        .await
        .map(drop)
}

/// Waits while a removed network is in the way of the new one, as after `stack rm`. No list shows it
/// while its tasks stop, so the client cannot wait for it.
pub(super) async fn await_removal(cluster: &Cluster, spec: &NetworkSpec) {
    // Afterwards, the manager refuses the network with the reason.
    let longest = Duration::from_secs(60);
    cluster
        .manager()
        .wait_while(longest, |store| awaits_removal(spec, store))
        .await;
}

/// Waits until a new network has its subnet, which scripts read right after the creation.
async fn await_subnet(cluster: &Cluster, id: NetworkId) {
    let is_pending = |store: &Store| store.network(id).is_none_or(|new| new.allocation.is_none());
    // While the address pools are used up, the network stays without a subnet.
    cluster
        .manager()
        .wait_while(Duration::from_secs(2), is_pending)
        .await;
}

pub(crate) async fn remove(
    cluster: &Cluster,
    caller: &Caller,
    id: NetworkId,
) -> Result<(), ApiError> {
    cluster
        .submit(caller, ControlRequest::RemoveNetwork(id))
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::test_store::{self, NETWORK};
    use super::*;

    #[test]
    fn a_network_in_dockers_shape() {
        let store = test_store::store();
        let shown = inspect(&store, find(&store, "net").expect("network"));
        assert_eq!(
            (shown.scope.as_str(), shown.driver.as_str()),
            ("swarm", "overlay")
        );
        assert_eq!(
            shown.options["com.docker.network.driver.overlay.vxlanid_list"],
            "4097"
        );
        assert_eq!(shown.ipam.config.expect("pools")[0].subnet, "10.0.1.0/24");
    }

    #[test]
    fn a_worker_shows_the_networks_that_it_knows() {
        let record = |bits, name: &str, driver: &str| NetworkRecord {
            id: NetworkId::from_bits(bits),
            name: name.to_owned(),
            driver: driver.to_owned(),
            node_local: None,
            subnet: Some("10.0.1.0/24".parse().expect("subnet")),
            gateway: Some([10, 0, 1, 1].into()),
            further_subnets: Vec::new(),
            ipv6_subnet: None,
            vni: 4097,
            mtu: 0,
            path_mtu: None,
            tunnel: None,
            internal: false,
            ingress: false,
            attachable: true,
            node_address: None,
            former_owners: Vec::new(),
        };
        let known = [record(1, "front", "overlay"), record(2, "host", "host")];
        let found = find_known(&known, "front").expect("by name");
        assert_eq!(
            find_known(&known, &found.id.to_string())
                .expect("by id")
                .name,
            "front"
        );
        assert_eq!(find_known(&known, "host").expect_err("found").status(), 404);
        let shown = inspect_known(found);
        assert_eq!((shown.scope.as_str(), shown.attachable), ("swarm", true));
        assert_eq!(
            shown.options["com.docker.network.driver.overlay.vxlanid_list"],
            "4097"
        );
        let names = |filters: &str| -> Vec<String> {
            let filters = Filters::parse(filters).expect("filters");
            list_known(&known, &filters)
                .expect("networks")
                .into_iter()
                .map(|network| network.name)
                .collect()
        };
        assert_eq!(names("{}"), ["front"]);
        assert!(
            names(r#"{"scope":["local"]}"#).is_empty()
                && names(r#"{"dangling":["true"]}"#).is_empty()
        );
    }

    #[test]
    fn verbose_lists_services_and_running_tasks() {
        let services = services(&test_store::store(), NETWORK);
        assert_eq!(services["web"].vip, "10.0.1.2");
        assert_eq!(services["web"].tasks.len(), 1);
        assert_eq!(services["web"].tasks[0].endpoint_ip, "10.0.1.11");
    }

    #[test]
    fn filters_choose_networks() {
        let store = test_store::store();
        let count = |filters: &str| {
            list(&store, &Filters::parse(filters).expect("filters"))
                .expect("networks")
                .len()
        };
        assert_eq!(count("{}"), 1);
        assert_eq!(
            count(r#"{"scope":["swarm"],"driver":["overlay"],"type":["custom"]}"#),
            1
        );
        assert_eq!(count(r#"{"scope":["local"]}"#), 0);
        assert_eq!(count(r#"{"dangling":["true"]}"#), 0);
        assert_eq!(count(r#"{"dangling":["false"]}"#), 1);
    }
}
