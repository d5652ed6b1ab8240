//! Containers on the network `host`. They have no sandbox, so only their records know their
//! endpoints.

use std::collections::BTreeMap;

use shoal_model::network::NetworkContainer;

use super::tell;
use crate::container::instance::Container;
use crate::engine::Inner;

pub(crate) const NAME: &str = "host";

/// Gives a starting container its endpoint, if it is on this network. The endpoint has no address.
pub(super) fn connect(inner: &Inner, container: &Container) {
    let Some((id, _)) = inner.networks.id_and_name(NAME) else {
        return;
    };
    {
        let mut record = container.record();
        let Some(settings) = record.networks.get_mut(NAME) else {
            return;
        };
        settings.network_id.clone_from(&id);
        settings.endpoint_id = inner.new_id();
    }
    tell(inner, "connect", &id, NAME, &container.id);
}

/// Publishes the event for a container that loses its endpoint, if it has one.
pub(super) fn disconnect(inner: &Inner, container: &Container) {
    let settings = container.record().networks.get(NAME).cloned();
    if let Some(settings) = settings.filter(|one| !one.endpoint_id.is_empty()) {
        tell(
            inner,
            "disconnect",
            &settings.network_id,
            NAME,
            &container.id,
        );
    }
}

/// Returns the running containers of the network by their ids.
pub(crate) fn containers(inner: &Inner) -> BTreeMap<String, NetworkContainer> {
    let all = inner.containers.all();
    all.iter()
        .filter_map(|one| Some((one.id.clone(), member(one)?)))
        .collect()
}

fn member(container: &Container) -> Option<NetworkContainer> {
    let record = container.record();
    let settings = record.networks.get(NAME)?;
    record.state.phase.has_process().then(|| NetworkContainer {
        name: record.name.clone(),
        endpoint_id: settings.endpoint_id.clone(),
        ..NetworkContainer::default()
    })
}
