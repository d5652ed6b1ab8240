//! The requests for a project's networks and volumes, and their comparison with existing ones.

use serde_json::{Value, json};

use super::json::{compact, hash, items};
use super::label;
use crate::Project;
use crate::model::{IpamPool, Network, Volume};

/// Returns the body for `POST /networks/create`. `key` is the network's key in the file.
pub fn network_request(project: &str, key: &str, network: &Network) -> Value {
    let mut request = network_settings(network);
    request["Labels"][label::NETWORK_HASH] = hash(&request).into();
    request["Labels"][label::PROJECT] = project.into();
    request["Labels"][label::NETWORK] = key.into();
    request
}

fn network_settings(network: &Network) -> Value {
    let ipam = json!({
        "Driver": network.ipam.driver,
        "Config": Value::from_iter(network.ipam.config.iter().map(pool)),
        "Options": network.ipam.options,
    });
    let mut settings = compact(json!({
        "Name": network.name,
        // Plain containers can join an overlay network only if it is attachable.
        "Attachable": network.attachable || network.driver.as_deref() == Some("overlay"),
        "Driver": network.driver,
        "IPAM": compact(ipam),
        "Internal": network.internal,
        "Labels": network.labels,
        "Options": network.driver_opts,
    }));
    for (field, choice) in [
        ("EnableIPv4", network.enable_ipv4),
        ("EnableIPv6", network.enable_ipv6),
    ] {
        if let Some(is_enabled) = choice {
            settings[field] = is_enabled.into();
        }
    }
    settings
}

fn pool(pool: &IpamPool) -> Value {
    compact(json!({
        "Subnet": pool.subnet,
        "Gateway": pool.gateway,
        "IPRange": pool.ip_range,
        "AuxiliaryAddresses": pool.aux_addresses,
    }))
}

/// Returns whether an existing network, as the API describes it, has the settings of the file.
pub fn network_matches(network: &Network, existing: &Value) -> bool {
    if let Some(stored) = existing["Labels"].get(label::NETWORK_HASH) {
        return *stored == hash(&network_settings(network));
    }

    // `docker compose` has created the network. The daemon adds defaults, so a setting that was
    // removed from the file cannot be noticed.
    let pools = items(&existing["IPAM"]["Config"]);
    let mut subnets = network
        .ipam
        .config
        .iter()
        .filter_map(|pool| pool.subnet.as_deref());
    let mut options = network.driver_opts.iter();
    existing["Driver"] == network.driver.as_deref().unwrap_or("bridge")
        && existing["Internal"] == network.internal
        && subnets.all(|subnet| pools.iter().any(|pool| pool["Subnet"] == subnet))
        && options.all(|(name, value)| existing["Options"][name] == *value)
}

/// Returns the body for `POST /volumes/create`. `key` is the volume's key in the file.
pub fn volume_request(project: &Project, key: &str, volume: &Volume) -> Value {
    let mut request = compact(json!({
        "Name": volume.name,
        "Driver": volume.driver,
        "DriverOpts": volume.driver_opts,
        "Labels": volume.labels,
    }));
    request["Labels"][label::PROJECT] = project.name.as_str().into();
    request["Labels"][label::WORKING_DIR] = project.directory.display().to_string().into();
    request["Labels"][label::VOLUME] = key.into();
    request
}

/// Returns whether an existing volume, as the API describes it, has the settings of the file.
pub fn volume_matches(volume: &Volume, existing: &Value) -> bool {
    let driver = volume.driver.as_deref().unwrap_or("local");
    let wanted = json!({"Driver": driver, "Options": volume.driver_opts});
    let found = json!({"Driver": existing["Driver"], "Options": existing["Options"]});
    let mut labels = volume.labels.iter();
    compact(wanted) == compact(found)
        && labels.all(|(name, value)| existing["Labels"][name] == *value)
}
