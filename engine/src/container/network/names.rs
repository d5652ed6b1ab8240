//! The names under which a container's record lists its networks. Clients may also give their ids.

use shoal_model::EndpointSettings;
use shoal_proto::error::Failure;

use super::network_of;
use crate::container::record::{ClusterEndpoint, Record};
use crate::engine::Inner;

/// Length of an id as Docker's lists show it. Something shorter may be the name of a network that does not exist yet.
pub(super) const SHORT_ID: usize = 12;

/// Returns whether a short text begins the id of a local network. It may also be the name of an overlay network, such
/// as `db`, which has priority.
pub(super) fn is_prefix(inner: &Inner, asked: &str) -> bool {
    asked.len() < SHORT_ID && inner.networks.is_id_prefix(asked)
}

/// Returns whether a network of a container is a local one.
pub(super) fn is_local(inner: &Inner, record: &Record, name: &str) -> bool {
    inner.networks.has_network(name)
        && overlay_id(record, name).is_none()
        && !(record.places.contains_key(name) && is_prefix(inner, name))
}

/// Lists the local networks that a client has given by their ids under their names.
pub(crate) fn replace_ids(inner: &Inner, record: &mut Record) {
    replace(inner, record, SHORT_ID);
}

/// Does the same as [`replace_ids`] for a container that starts. Its networks must exist, so each prefix counts.
/// A task names overlay networks, which may begin like the id of a local one.
pub(super) fn replace_prefixes(inner: &Inner, record: &mut Record) {
    let is_task = record.internal.task.is_some() || !record.internal.attachments.is_empty();
    replace(inner, record, if is_task { SHORT_ID } else { 1 });
}

fn replace(inner: &Inner, record: &mut Record, shortest: usize) {
    record
        .network_ids
        .retain(|name, _| record.networks.contains_key(name));
    // A short key under which the container has joined a network is that network's name.
    let is_unused = |key: &String| {
        record.networks[key].network_id.is_empty() && !record.places.contains_key(key)
    };
    let may_be_id =
        |key: &&String| key.len() >= SHORT_ID || (key.len() >= shortest && is_unused(key));
    let asked = record.networks.keys().filter(may_be_id);
    let found: Vec<_> = asked
        .filter_map(|key| Some((key.clone(), inner.networks.id_and_name(key)?)))
        .filter(|(key, (_, name))| key != name)
        .collect();
    for (key, (id, name)) in found {
        let mut settings = record.networks.remove(&key).unwrap_or_default();
        note_id(record, &key, &id, &name);
        settings.network_id = id;
        // Earlier versions listed such a network twice, with its addresses under the name.
        if let Some(mut known) = record.networks.remove(&name) {
            complete(&mut known, &settings);
            settings = known;
        }
        if let Some(mac) = record.asked_macs.remove(&key).filter(|mac| !mac.is_empty()) {
            record.asked_macs.insert(name.clone(), mac);
        }
        record.networks.insert(name, settings);
    }

    // [`primary`] needs the id before the first start, too.
    let mode = &record.host_config.network_mode;
    if mode.len() >= SHORT_ID
        && !record.networks.contains_key(mode)
        && let Some((id, name)) = inner.networks.id_and_name(mode)
        && let Some(settings) = record.networks.get_mut(&name)
    {
        settings.network_id.clone_from(&id);
        note_id(record, &id, &id, &name);
    }
}

/// Stores whether the client has `asked` for a network by its id. The predefined networks stay the same, even if
/// their ids change.
pub(super) fn note_id(record: &mut Record, asked: &str, id: &str, name: &str) {
    if asked == name || matches!(name, "bridge" | "host" | "none") {
        record.network_ids.remove(name);
    } else {
        record.network_ids.insert(name.to_owned(), id.to_owned());
    }
}

/// Fails if a local network that was given by its id is gone. Another one of its name may be less
/// isolated.
pub(super) fn check_ids(inner: &Inner, record: &Record) -> Result<(), Failure> {
    let mut all = record.network_ids.iter();
    match all
        .find(|(name, id)| overlay_id(record, name).is_none() && !inner.networks.has_network(id))
    {
        Some((name, id)) => Err(gone(record, name, id)),
        None => Ok(()),
    }
}

/// Stores the container's address on an overlay network, and lists that network under its `name`.
/// The client has called the network `asked`.
pub(super) fn note_overlay(record: &mut Record, asked: &str, name: &str, place: ClusterEndpoint) {
    let id = place.network.to_string();
    let mode = &record.host_config.network_mode;
    if (asked != name && id.starts_with(asked)) || (mode.len() >= SHORT_ID && id.starts_with(mode))
    {
        record.network_ids.insert(name.to_owned(), id);
    }

    if let Some(mut settings) = record.networks.remove(asked) {
        match record.networks.get(name) {
            Some(earlier) if !earlier.endpoint_id.is_empty() => settings = earlier.clone(),
            Some(earlier) => complete(&mut settings, earlier),
            None => {}
        }
        record.networks.insert(name.to_owned(), settings);
    }
    record.places.remove(asked);
    record.places.insert(name.to_owned(), place);
}

/// Returns the id of an overlay network of the container, if the client has given that network by
/// its id.
pub(super) fn overlay_id<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    let id = record.network_ids.get(name)?;
    (record.places.get(name)?.network.to_string() == *id).then_some(id)
}

/// Returns the failure for a network that was given by its id, and no longer exists.
pub(super) fn gone(record: &Record, name: &str, id: &str) -> Failure {
    Failure::not_found(format!(
        "network {id} not found: to use a new network {name}, run 'docker network connect {name} {}'",
        record.name
    ))
}

/// Returns the name of the network that the container's network mode selects, unless the container has left it.
pub(super) fn primary(record: &Record) -> Option<&str> {
    let asked = network_of(&record.host_config.network_mode);
    let by_id = || {
        let may_be_id = |name| asked.len() >= SHORT_ID || record.network_ids.contains_key(name);
        let mut all = record.networks.iter().filter(|(name, _)| may_be_id(*name));
        all.find(|(_, settings)| settings.network_id.starts_with(asked))
    };
    let (name, _) = record.networks.get_key_value(asked).or_else(by_id)?;
    Some(name)
}

/// Adds the settings of an earlier request for the same network where `settings` has none.
pub(super) fn complete(settings: &mut EndpointSettings, earlier: &EndpointSettings) {
    fn or<T: Clone + Default + PartialEq>(setting: &mut Option<T>, earlier: &Option<T>) {
        if setting
            .as_ref()
            .is_none_or(|setting| *setting == T::default())
        {
            setting.clone_from(earlier);
        }
    }
    or(&mut settings.ipam_config, &earlier.ipam_config);
    or(&mut settings.aliases, &earlier.aliases);
    or(&mut settings.links, &earlier.links);
    or(&mut settings.driver_opts, &earlier.driver_opts);
    if settings.gw_priority == 0 {
        settings.gw_priority = earlier.gw_priority;
    }
    if settings.mac_address.is_empty() {
        settings.mac_address.clone_from(&earlier.mac_address);
    }
    if settings.network_id.is_empty() {
        settings.network_id.clone_from(&earlier.network_id);
    }
}
