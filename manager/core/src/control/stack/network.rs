//! Provides the networks of a stack.

use shoal_proto::error::Failure;
use shoal_proto::id::{IdSource, NetworkId};
use shoal_proto::object::Network;
use shoal_proto::spec::NetworkSpec;

use super::batch::{Batch, foreign_name};
use crate::control::resource;
use crate::network::hosts::overlap_warning;
use crate::services::stack::Action;
use crate::store::change::Change;

/// Returns the id of the network, which is created if the stack lacks it. Only the labels of a network can change.
pub(super) fn provide(
    batch: &mut Batch,
    wanted: &NetworkSpec,
    ids: &mut dyn IdSource,
) -> Result<NetworkId, Failure> {
    let spec = NetworkSpec {
        labels: batch.member_labels(&wanted.labels),
        ..wanted.clone()
    };
    let Some(present) = batch.store.network_by_name(&spec.name).cloned() else {
        let network = resource::new_network(&batch.store, &spec, ids)?;
        let id = network.id;
        batch.push(Change::create(network))?;
        batch.note("network", &spec.name, Action::Create);
        for subnet in spec.ipam.iter().filter_map(|ipam| ipam.subnet) {
            batch.warnings.extend(overlap_warning(&batch.store, subnet));
        }
        return Ok(id);
    };

    if !batch.is_member(&present.spec.labels) {
        return Err(foreign_name());
    }
    if let Some(setting) = changed_setting(&present.spec, &spec) {
        return Err(Failure::conflict(format!(
            "cannot change '{setting}' of an existing network: restore the setting, or give the network another name"
        )));
    }

    if present.spec.labels == spec.labels {
        batch.note("network", &spec.name, Action::Unchanged);
    } else {
        batch.note("network", &spec.name, Action::Change);
        let mut updated = Network::clone(&present);
        updated.spec.labels = spec.labels;
        batch.push(Change::update(updated))?;
    }
    Ok(present.id)
}

/// Returns the first setting that differs, by its key in a Compose file.
fn changed_setting(old: &NetworkSpec, new: &NetworkSpec) -> Option<&'static str> {
    // Without `..`, a new field does not compile until it is compared here.
    let NetworkSpec {
        name: _,
        labels: _,
        mtu_is_of_path: _,
        driver,
        node_local,
        driver_options,
        internal,
        attachable,
        ingress,
        ipv6,
        ipv6_subnet,
        ipam,
    } = new;
    let settings = [
        ("driver", !driver.is_empty() && *driver != old.driver),
        ("ipam", *node_local != old.node_local),
        ("driver_opts", *driver_options != old.driver_options),
        ("internal", *internal != old.internal),
        ("attachable", *attachable != old.attachable),
        ("ingress", *ingress != old.ingress),
        ("enable_ipv6", *ipv6 != old.ipv6),
        ("ipam", *ipam != old.ipam || *ipv6_subnet != old.ipv6_subnet),
    ];
    settings
        .into_iter()
        .find_map(|(key, differs)| differs.then_some(key))
}
