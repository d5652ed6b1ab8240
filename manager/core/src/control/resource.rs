//! Creates, updates and removes networks, secrets and configs.

use ipnet::Ipv4Net;
use shoal_proto::error::Failure;
use shoal_proto::id::{ConfigId, IdSource, NetworkId, SecretId};
use shoal_proto::object::{Config, Network, Secret};
use shoal_proto::spec::{AddressPools, ConfigSpec, IpamConfig, Labels, NetworkSpec, SecretSpec};

use super::{Planned, Reply, check_version, name_conflict, one};
use crate::network::allocator::{mesh_subnet, with_subnet};
use crate::services::{revision, validate};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

/// Returns the networks of a new cluster: the routing mesh, and the predefined networks `host` and
/// `bridge`. The mesh avoids the networks to which the first host has routes.
pub fn initial_networks(
    ids: &mut dyn IdSource,
    pools: &AddressPools,
    routed: &[Ipv4Net],
) -> Vec<Change> {
    let subnet = mesh_subnet(pools, routed);
    let mut network = |name: &str, driver: &str, ingress: bool| {
        let ipam = subnet.filter(|_| ingress).map(|subnet| IpamConfig {
            subnet: Some(subnet),
            ..IpamConfig::default()
        });
        let spec = NetworkSpec {
            name: name.into(),
            driver: driver.into(),
            ingress,
            ipam: ipam.into_iter().collect(),
            ..NetworkSpec::default()
        };
        let id = NetworkId::generate(ids);
        Change::create(Network {
            id,
            spec,
            predefined: !ingress,
            ..Network::default()
        })
    };
    vec![
        network("ingress", "overlay", true),
        network("host", "host", false),
        network("bridge", "bridge", false),
    ]
}

pub(super) fn create_network(
    store: &Store,
    spec: &NetworkSpec,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    let network = new_network(store, spec, ids)?;
    let reply = Reply::Network(network.id);
    Ok(one(Change::create(network), reply))
}

/// Fails if the spec is invalid or its name is taken.
pub(super) fn new_network(
    store: &Store,
    spec: &NetworkSpec,
    ids: &mut dyn IdSource,
) -> Result<Network, Failure> {
    let spec = NetworkSpec {
        driver: if spec.driver.is_empty() {
            "overlay".to_owned()
        } else {
            spec.driver.clone()
        },
        ..spec.clone()
    };
    validate::network(&spec, store)?;
    if store.network_by_name(&spec.name).is_some() {
        return Err(Failure::conflict(format!(
            "network with name {} already exists",
            spec.name
        )));
    }

    Ok(Network {
        id: NetworkId::generate(ids),
        spec,
        ..Network::default()
    })
}

/// Subnets that the network has already are skipped, so that a request can be repeated.
pub(super) fn add_subnets(
    store: &Store,
    id: NetworkId,
    subnets: &[Ipv4Net],
) -> Result<Planned, Failure> {
    let network = store.network(id).filter(|network| !network.pending_delete);
    let network = network.ok_or_else(|| Failure::not_found(format!("network {id} not found")))?;

    let mut network = Network::clone(network);
    for subnet in subnets.iter().map(Ipv4Net::trunc) {
        if !network
            .subnets()
            .is_some_and(|all| all.ipv4().any(|own| own.subnet == subnet))
        {
            validate::added_subnet(&network, subnet, store)?;
            network = with_subnet(&network, subnet);
        }
    }
    Ok(one(Change::update(network), Reply::Network(id)))
}

pub(super) fn remove_network(store: &Store, id: NetworkId) -> Result<Planned, Failure> {
    let network = store.network(id).filter(|network| !network.pending_delete);
    let network = network.ok_or_else(|| Failure::not_found(format!("network {id} not found")))?;
    validate::network_removal(network, store)?;
    let in_use = store.services_on_network(id).next().is_some()
        || store.tasks_on_network(id).next().is_some()
        || (network.spec.ingress && store.nodes().any(|node| node.ingress_address.is_some()));
    let change = if in_use {
        Change::update(Network {
            pending_delete: true,
            ..Network::clone(network)
        })
    } else {
        Change::delete(ObjectKey::Network(id))
    };
    Ok(one(change, Reply::Done))
}

pub(super) fn create_secret(
    store: &Store,
    spec: &SecretSpec,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    let secret = new_secret(store, spec, ids)?;
    let reply = Reply::Secret(secret.id);
    Ok(one(Change::create(secret), reply))
}

/// Fails if the spec is invalid or its name is taken.
pub(super) fn new_secret(
    store: &Store,
    spec: &SecretSpec,
    ids: &mut dyn IdSource,
) -> Result<Secret, Failure> {
    validate::secret(spec, store)?;
    if store.secret_by_name(&spec.name).is_some() {
        return Err(name_conflict("secret", &spec.name));
    }

    Ok(Secret {
        id: SecretId::generate(ids),
        spec: spec.clone(),
        ..Secret::default()
    })
}

pub(super) fn update_secret(
    store: &Store,
    id: SecretId,
    version: u64,
    labels: &Labels,
) -> Result<Planned, Failure> {
    let secret = store
        .secret(id)
        .ok_or_else(|| Failure::not_found(format!("secret {id} not found")))?;
    check_version(store, secret, version)?;
    let mut updated = Secret::clone(secret);
    updated.spec.labels.clone_from(labels);
    Ok(one(Change::update(updated), Reply::Secret(id)))
}

pub(super) fn remove_secret(store: &Store, id: SecretId) -> Result<Planned, Failure> {
    let secret = store
        .secret(id)
        .ok_or_else(|| Failure::not_found(format!("secret {id} not found")))?;
    remove_unused(store, ObjectKey::Secret(id), &secret.spec.name)
}

pub(super) fn create_config(
    store: &Store,
    spec: &ConfigSpec,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    let config = new_config(store, spec, ids)?;
    let reply = Reply::Config(config.id);
    Ok(one(Change::create(config), reply))
}

/// Fails if the spec is invalid or its name is taken.
pub(super) fn new_config(
    store: &Store,
    spec: &ConfigSpec,
    ids: &mut dyn IdSource,
) -> Result<Config, Failure> {
    validate::config(spec, store)?;
    if store.config_by_name(&spec.name).is_some() {
        return Err(name_conflict("config", &spec.name));
    }

    Ok(Config {
        id: ConfigId::generate(ids),
        spec: spec.clone(),
        ..Config::default()
    })
}

pub(super) fn update_config(
    store: &Store,
    id: ConfigId,
    version: u64,
    labels: &Labels,
) -> Result<Planned, Failure> {
    let config = store
        .config(id)
        .ok_or_else(|| Failure::not_found(format!("config {id} not found")))?;
    check_version(store, config, version)?;
    let mut updated = Config::clone(config);
    updated.spec.labels.clone_from(labels);
    Ok(one(Change::update(updated), Reply::Config(id)))
}

pub(super) fn remove_config(store: &Store, id: ConfigId) -> Result<Planned, Failure> {
    let config = store
        .config(id)
        .ok_or_else(|| Failure::not_found(format!("config {id} not found")))?;
    remove_unused(store, ObjectKey::Config(id), &config.spec.name)
}

fn remove_unused(store: &Store, payload: ObjectKey, name: &str) -> Result<Planned, Failure> {
    let kind = payload.kind();
    let users = revision::users_of(store, payload);
    let users = Vec::from_iter(users.iter().map(|service| service.spec.name.as_str()));
    let services = if users.len() == 1 {
        "service"
    } else {
        "services"
    };
    if users.is_empty() {
        return Ok(one(Change::delete(payload), Reply::Done));
    }

    Err(Failure::invalid(format!(
        "{kind} '{name}' is in use by the following {services}: {}",
        users.join(", ")
    )))
}
