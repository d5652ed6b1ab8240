//! Validates the networks of which each node creates its own instance.

use shoal_proto::error::Failure;
use shoal_proto::spec::{NODE_LOCAL_DRIVERS, NetworkSpec, NodeLocalSpec};

pub(super) fn check(spec: &NetworkSpec, local: &NodeLocalSpec) -> Result<(), Failure> {
    let driver = spec.driver.as_str();
    if !NODE_LOCAL_DRIVERS.contains(&driver) {
        return Err(Failure::invalid(
            "only macvlan and bridge networks of the cluster can use --config-from",
        ));
    }
    if spec.ingress {
        return Err(Failure::invalid(
            "the ingress network must be an overlay network",
        ));
    }
    if !spec.ipam.is_empty() {
        return Err(Failure::invalid(format!(
            "the managers allocate no subnets for a {driver} network"
        )));
    }

    // A user who asks for encryption must not get an unencrypted network.
    let encrypted = spec.driver_options.get("encrypted");
    if encrypted.is_some_and(|value| value != "false") {
        return Err(Failure::invalid("only overlay networks can be encrypted"));
    }

    let parent = spec.driver_options.get("parent");
    let is_on_lan = driver == "macvlan" && parent.is_some_and(|name| !name.is_empty());
    if is_on_lan && local.config_from.is_empty() {
        return Err(Failure::invalid(
            "all nodes would give out the same addresses on the LAN: on each node, create a network with \
             --config-only, the parent and an --ip-range of its own, then name it with --config-from",
        ));
    }

    Ok(())
}
