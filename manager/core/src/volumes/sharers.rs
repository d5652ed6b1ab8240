//! Finds the services that have to run on one node, because volumes connect them.

use std::collections::BTreeSet;

use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Node, Usage, Volume};
use shoal_proto::spec::{ServiceSpec, VolumeAffinity};
use shoal_proto::volume::Storage;

use crate::store::constraint::all_match;
use crate::store::{Store, attracts};

/// Number of services at which the search ends.
const MAX_SHARERS: usize = 64;

/// Returns the names of the volumes that a service shares with others. A template usually gives a name of its own.
pub(crate) fn shared_names<'a>(
    store: &'a Store,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a str> {
    let mounts = spec.task.container.named_volumes();
    mounts
        .filter(|mount| store.has_one_volume(spec, mount) && !mount.source.contains("{{"))
        .map(|mount| mount.source.as_str())
}

/// Returns a service and all that its volumes connect with it. Members of its stack count before they are created.
pub(crate) fn connected<'a>(store: &'a Store, spec: &'a ServiceSpec) -> Vec<&'a ServiceSpec> {
    let stack = spec
        .labels
        .get(NAMESPACE_LABEL)
        .and_then(|name| store.stack_by_name(name));
    let mut found = vec![spec];
    let mut open = Vec::from_iter(shared_names(store, spec));
    let mut seen = BTreeSet::new();
    while let Some(name) = open.pop().filter(|_| found.len() < MAX_SHARERS) {
        if !seen.insert(name) {
            continue;
        }

        let members = stack
            .into_iter()
            .flat_map(|stack| stack.revision.spec.services.values());
        let existing = store
            .services_mounting(name)
            .take(MAX_SHARERS)
            .map(|one| &one.spec);
        for other in members.map(|one| &one.spec).chain(existing) {
            if shared_names(store, other).any(|one| one == name)
                && found.iter().all(|one| one.name != other.name)
            {
                found.push(other);
                open.extend(shared_names(store, other));
            }
        }
    }
    found
}

/// Returns the volume of a single writer, with the writer's name, if a job or a reader has a namesake of its own
/// although no constraint parts them. Release 0.3 has placed them so, and a backup then saves nothing.
pub(crate) fn missed_by<'a>(store: &'a Store, spec: &ServiceSpec) -> Option<(&'a Volume, &'a str)> {
    let writes = |spec: &ServiceSpec, name: &str| {
        spec.is_single() && !spec.mode.is_job() && spec.writes_volume(name)
    };
    let writer_of = |volume: &'a Volume| {
        let mut slots = store.slots_of_volume(volume);
        let (service, _) = slots.find(|(service, user)| {
            user.usage == Usage::Using && writes(&service.spec, &volume.name)
        })?;
        Some((volume, service.spec.name.as_str()))
    };
    let fits = |node: NodeId| {
        store
            .node(node)
            .is_some_and(|node| all_match(&spec.task.placement.constraints, node))
    };

    let mut names = shared_names(store, spec)
        .filter(|name| !writes(spec, name) && store.volume_affinity(spec) != VolumeAffinity::None);
    names.find_map(|name| {
        let own = Vec::from_iter(
            store
                .volumes_of_service(&spec.name)
                .filter(|own| own.name == name),
        );
        if own.is_empty()
            || own
                .iter()
                .any(|own| own.storage != Storage::Folder || writer_of(own).is_some())
        {
            return None;
        }
        store
            .volumes_named(name)
            .filter(|other| fits(other.node))
            .find_map(|other| writer_of(other))
    })
}

/// Returns the reason for users if the constraints of a reader or a job keep it from the only volume that it can mean.
/// It waits then, because an empty twin would look like the data.
pub(crate) fn parted(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let fits = |spec: &ServiceSpec, node: &Node| all_match(&spec.task.placement.constraints, node);
    let is_visitor = |name: &&str| spec.mode.is_job() || !spec.writes_volume(name);
    let has_constraints = !spec.task.placement.constraints.is_empty();
    if !has_constraints || !store.allows(Feature::Data) {
        return None;
    }

    shared_names(store, spec).filter(is_visitor).find_map(|name| {
        let namesakes = || store.volumes_named(name).filter(|volume| attracts(volume));
        let mut own = store.volumes_of_service(&spec.name);
        if own.any(|own| own.name == name) || namesakes().any(|one| store.has_been_at(spec, one)) {
            return None;
        }

        let mut written = namesakes().filter(|volume| store.is_written(volume, &spec.name));
        let place = match (written.next(), written.next()) {
            (Some(volume), None) if !fits(spec, store.node(volume.node)?) => {
                format!("on {}", volume.node_name)
            }
            (None, _) if store.volumes_named(name).next().is_none() => {
                let is_apart = |other: &&ServiceSpec| {
                    let mut nodes = store.nodes();
                    !nodes.any(|node| fits(spec, node) && fits(other, node))
                };
                format!("of {}", store.writers_of(spec, name).find(is_apart)?.name)
            }
            _ => return None,
        };
        Some(format!(
            "waiting for the volume {name} {place}, from which constraints keep the service away: change them, or \
             get a separate volume with --volume-affinity none"
        ))
    })
}

/// Returns a warning for each volume from which the constraints of a service keep it away.
pub(crate) fn parting_warnings(store: &Store, spec: &ServiceSpec) -> Vec<String> {
    if let Some(reason) = parted(store, spec) {
        return vec![format!("its tasks will be {reason}")];
    }
    let names = BTreeSet::from_iter(shared_names(store, spec));
    names
        .into_iter()
        .filter_map(|name| parting_warning(store, spec, name))
        .collect()
}

fn parting_warning(store: &Store, spec: &ServiceSpec, name: &str) -> Option<String> {
    let fits = |spec: &ServiceSpec, node: &Node| all_match(&spec.task.placement.constraints, node);
    if store
        .volumes_of_service(&spec.name)
        .any(|own| own.name == name)
    {
        return None;
    }

    let volumes = Vec::from_iter(store.volumes_named(name).filter(|volume| attracts(volume)));
    let used = volumes.iter().any(|volume| !volume.users.is_empty());
    let mut wanted = volumes
        .iter()
        .filter(|volume| !used || !volume.users.is_empty());
    let place = match wanted.clone().next() {
        Some(_) if wanted.any(|one| store.node(one.node).is_none_or(|node| fits(spec, node))) => {
            return None;
        }
        Some(volume) => format!("on {}", volume.node_name),
        None => {
            let others = store
                .services_mounting(name)
                .take(MAX_SHARERS)
                .map(|one| &one.spec);
            let mut sharers = others.filter(|other| other.is_single() && other.name != spec.name);
            let apart = sharers.find(|other| {
                !store
                    .nodes()
                    .any(|node| fits(spec, node) && fits(other, node))
            })?;
            format!("of {}", apart.name)
        }
    };
    Some(format!(
        "constraints keep the service away from the volume {name} {place}, so it gets a separate volume of \
         that name: to share the data, change the constraints"
    ))
}
