//! Creates local networks of all kinds from requests of the API.

use shoal_model::network::{NetworkCreate, NetworkCreateResponse};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NetworkId;

use super::config_only::{Config, check_dependent};
use super::definition::{Driver, GATEWAY_NETWORK, LocalNetwork, check_name, read_request};
use super::macvlan::RequestedMacvlan;
use crate::error::Result;
use crate::state::State;
use crate::state::core::Core;

/// Checks a request for a local network, as far as the host does not matter.
///
/// # Errors
/// No node would accept the request.
pub fn check_network(request: &NetworkCreate) -> Result<(), Failure> {
    match check_kind(request)? {
        Driver::Bridge => read_request(request).map(drop),
        Driver::Macvlan => RequestedMacvlan::read(request).map(drop),
        Driver::Host | Driver::Null => Config::read(request).map(drop),
    }
}

/// Returns a warning that names the options of a request that have no effect; `None` if there are none.
pub fn ignored_options(request: &NetworkCreate) -> Option<String> {
    let known = match request.driver.as_str() {
        // The options of a config-only network count when another network uses it.
        _ if request.config_only => return None,
        "macvlan" => super::macvlan::OPTIONS,
        _ => super::definition::BRIDGE_OPTIONS,
    };
    let versions = [
        "com.docker.network.enable_ipv4",
        "com.docker.network.enable_ipv6",
    ];
    let is_ignored =
        |name: &&String| !known.contains(&name.as_str()) && !versions.contains(&name.as_str());

    let of_driver = request
        .options
        .iter()
        .flat_map(|all| all.keys())
        .filter(is_ignored);
    let of_ipam = request
        .ipam
        .iter()
        .flat_map(|ipam| &ipam.options)
        .flat_map(|all| all.keys());
    let names = Vec::from_iter(of_driver.chain(of_ipam).map(|name| format!("{name:?}")));
    (!names.is_empty()).then(|| {
        format!(
            "network {} ignores these options: {}",
            request.name,
            names.join(", ")
        )
    })
}

/// Returns the driver of the requested network. As in dockerd, that of a config-only network is `null`.
fn check_kind(request: &NetworkCreate) -> Result<Driver, Failure> {
    check_name(&request.name)?;
    let driver = match request.driver.as_str() {
        _ if request.config_only => Driver::Null,
        "" | "bridge" | "default" => Driver::Bridge,
        "macvlan" => Driver::Macvlan,
        other => return Err(unknown_driver(other)),
    };

    if request.name == GATEWAY_NETWORK && driver != Driver::Bridge {
        return Err(Failure::invalid(format!(
            "network {GATEWAY_NETWORK} must be a bridge"
        )));
    }
    if !request.config_only && (request.ingress || request.scope == "swarm") {
        return Err(Failure::invalid(
            "a local network cannot be an ingress network or have the scope swarm",
        ));
    }
    if !request.config_only && request.config_name().is_some() {
        check_dependent(request)?;
    }
    Ok(driver)
}

fn unknown_driver(driver: &str) -> Failure {
    match driver {
        "host" | "null" => Failure::new(
            ErrorKind::PermissionDenied,
            format!("only one instance of \"{driver}\" network is allowed"),
        ),
        "overlay" => Failure::unavailable(
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" \
             to connect this node to swarm and try again.",
        ),
        other => Failure::not_found(format!(
            "could not find plugin {other} in v1 plugin registry: plugin not found; Shoal supports \
             the network drivers bridge, macvlan and overlay, and --network host"
        )),
    }
}

impl State {
    /// Fails if a new network has the name of another one. For instances, the managers decide on names.
    pub(crate) fn check_free(&self, network: &LocalNetwork) -> Result<(), Failure> {
        let is_taken = |other: &LocalNetwork| {
            other.id == network.id || !network.is_instance && other.name == network.name
        };
        if self.networks.values().any(is_taken) {
            let message = format!("network with name {} already exists", network.name);
            return Err(Failure::conflict(message));
        }
        Ok(())
    }
}

impl Core {
    /// Creates the network that a request describes, or this node's instance of the cluster's network `instance_of`.
    pub(crate) fn create_network(
        &self,
        mut request: NetworkCreate,
        instance_of: Option<NetworkId>,
    ) -> Result<NetworkCreateResponse> {
        let driver = check_kind(&request)?;
        if !request.config_only {
            self.state.lock().copy_config(&mut request)?;
        }
        let mut warnings = Vec::from_iter(ignored_options(&request));
        let options = request.options.get_or_insert_default();
        let defaults = self.options.local.driver_options.get(driver.into_str());
        for (name, value) in defaults.into_iter().flatten() {
            options.entry(name.clone()).or_insert_with(|| value.clone());
        }

        let id = instance_of.map_or_else(|| self.fresh_id(), |id| id.to_string());
        let mut network = LocalNetwork {
            internal: request.internal,
            attachable: request.attachable,
            options: options.clone(),
            labels: request.labels.clone().unwrap_or_default(),
            config_from: request.config_name().map(str::to_owned),
            is_instance: instance_of.is_some(),
            ..LocalNetwork::new(id.clone(), &request.name, driver, self.options.clock.now())
        };

        match driver {
            Driver::Bridge => warnings.extend(self.create_bridge_network(network, request)?),
            Driver::Macvlan => self.define_macvlan(network, &RequestedMacvlan::read(&request)?)?,
            Driver::Host | Driver::Null => {
                network.config = Some(Config::read(&request)?);
                let _defining = self.bridges.defining.lock();
                self.state.lock().check_free(&network)?;
                self.insert_network(network)?;
            }
        }
        Ok(NetworkCreateResponse {
            id,
            warning: warnings.join("; "),
        })
    }
}
