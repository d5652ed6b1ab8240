//! Finds the volumes that a request means. A name alone can mean one on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api_types::{ClusterVolume, VolumeState};
use shoal_engine::model::Filters;
use shoal_manager_core::store::Store;
use shoal_operations::rights::ownership::stack_of;
use shoal_proto::object::{Volume, VolumeKind};

use crate::error::ApiError;
use crate::swarm::find;

/// Number of nodes that an error names.
const NAMED_NODES: usize = 10;

/// Names and ids of nodes. They also find the volumes of a removed node.
struct Nodes(BTreeSet<String>);

impl Nodes {
    fn new<'a>(store: &Store, texts: impl IntoIterator<Item = &'a str>) -> Self {
        let mut all = BTreeSet::new();
        for text in texts {
            all.insert(text.to_owned());
            all.extend(find::node(store, text).map(|node| node.id.to_string()));
        }
        Self(all)
    }

    fn include(&self, id: &str, name: &str) -> bool {
        self.0.is_empty() || self.0.contains(id) || self.0.contains(name)
    }

    fn have(&self, volume: &Volume) -> bool {
        self.include(&volume.node.to_string(), &volume.node_name)
    }
}

/// Returns the only volume of a name, or the only likely one among several.
pub(super) fn one(
    store: &Store,
    name: &str,
    node: Option<&str>,
    is_likely: impl Fn(&Volume) -> bool,
) -> Result<Arc<Volume>, ApiError> {
    let nodes = Nodes::new(store, node);
    let mut found = Vec::from_iter(store.volumes_named(name).filter(|one| nodes.have(one)));
    if found.iter().any(|one| is_likely(one)) {
        found.retain(|one| is_likely(one));
    }

    match found[..] {
        [volume] => Ok(Arc::clone(volume)),
        [] => Err(ApiError::not_found(format!(
            "volume {name} not found on {}: see `shoal volume ls --cluster`",
            node.unwrap_or("any node")
        ))),
        _ => {
            let places = found
                .iter()
                .map(|one| format!("{} ({})", one.node_name, one.node));
            Err(ApiError::invalid(format!(
                "{} nodes have a volume {name}: give the name or ID of one, in a move with --from: {}",
                found.len(),
                Vec::from_iter(places.take(NAMED_NODES)).join(", ")
            )))
        }
    }
}

/// The filters of a list.
pub(super) struct Selection {
    filters: Filters,
    nodes: Nodes,
    /// Names of services; `None` if the volumes need none.
    services: Option<BTreeSet<String>>,
}

impl Selection {
    pub(super) fn new(store: &Store, filters: Filters) -> Result<Self, ApiError> {
        filters.check(&["id", "name", "node", "service", "stack", "state"])?;
        let states = Vec::from_iter(VolumeState::known().map(<&str>::from));
        if let Some(text) = filters.get("state").find(|text| !states.contains(text)) {
            let states = states.join(", ");
            return Err(ApiError::invalid(format!(
                "invalid state {text:?}: expected one of {states}"
            )));
        }

        let specs = store.services().map(|service| &service.spec);
        let names = specs
            .filter(|spec| filters.matches_exactly("service", &spec.name))
            .filter(|spec| filters.matches_exactly("stack", stack_of(&spec.labels).unwrap_or("")))
            .map(|spec| spec.name.clone());
        let is_limited = filters.contains("service") || filters.contains("stack");
        let services = is_limited.then(|| names.collect());
        let nodes = Nodes::new(store, filters.get("node"));
        Ok(Self {
            filters,
            nodes,
            services,
        })
    }

    /// Returns at least the selected volumes. Commands that show progress ask often, so their filters use indexes.
    pub(super) fn candidates(&self, store: &Store) -> Vec<Arc<Volume>> {
        let mut found: Vec<_> = if let Some(services) = &self.services {
            let all = services.iter().flat_map(|name| of_service(store, name));
            BTreeMap::from_iter(all.map(|one| (one.id, one)))
                .into_values()
                .collect()
        } else if self.filters.contains("id") {
            self.filters
                .get("id")
                .filter_map(|id| store.volume(id.parse().ok()?))
                .collect()
        } else {
            store.volumes().collect()
        };
        found.retain(|one| self.nodes.have(one) && self.has_name(&one.name));
        found.retain(|one| one.kind != VolumeKind::Bind || store.is_volume_needed(one));
        found.into_iter().cloned().collect()
    }

    fn has_name(&self, name: &str) -> bool {
        !self.filters.contains("name") || self.filters.get("name").any(|part| name.contains(part))
    }

    pub(super) fn includes(&self, volume: &ClusterVolume) -> bool {
        let is_used_by = |names: &BTreeSet<String>| {
            volume.state == VolumeState::LeftBehind
                || volume.services.iter().any(|one| names.contains(one))
        };
        self.has_name(&volume.name)
            && self.nodes.include(&volume.node_id, &volume.node)
            && self.filters.matches_exactly("id", &volume.id)
            && self
                .filters
                .matches_exactly("state", volume.state.into_str())
            && self.services.as_ref().is_none_or(is_used_by)
    }
}

/// Returns the volumes that a service has used, and those that it names.
fn of_service<'a>(store: &'a Store, name: &str) -> Vec<&'a Arc<Volume>> {
    let mut found = Vec::from_iter(store.volumes_of_service(name));
    if let Some(service) = store.service_by_name(name) {
        let mounts = service.spec.task.container.named_volumes();
        found.extend(mounts.flat_map(|mount| store.volumes_named(&mount.source)));
    }
    found
}

#[cfg(test)]
mod tests {
    use shoal_operations::volumes::Measurements;

    use super::*;
    use crate::access::testing::{add_volume, store};

    /// The nodes `w1` to `w3` of the volumes were removed.
    fn with_namesakes() -> Store {
        let mut store = store();
        add_volume(&mut store, "data", "shop");
        add_volume(&mut store, "data", "blog");
        add_volume(&mut store, "logs", "blog");
        store
    }

    #[test]
    fn namesakes_need_a_node_unless_one_is_likely() {
        let store = with_namesakes();
        let node_of = |name, node, likely: &str| {
            let found = one(&store, name, node, |volume| *volume.node_name == *likely);
            found
                .map(|volume| volume.node_name.to_string())
                .map_err(|error| error.status().as_u16())
        };
        assert_eq!(node_of("logs", None, "").as_deref(), Ok("w3"));
        assert_eq!(node_of("data", None, "w2").as_deref(), Ok("w2"));
        assert_eq!(node_of("data", Some("w1"), "w2").as_deref(), Ok("w1"));
        assert_eq!(node_of("data", None, ""), Err(400));
        assert_eq!(node_of("logs", Some("w1"), ""), Err(404));
    }

    #[test]
    fn each_filter_narrows_the_list() {
        let store = with_namesakes();
        let select = |name, value| Selection::new(&store, Filters::default().with(name, value));
        for (name, value, count) in [
            ("name", "at", 2),
            ("node", "w3", 1),
            ("service", "shop_one", 1),
            ("stack", "blog", 2),
            ("stack", "wiki", 0),
            ("state", "unavailable", 3),
            ("state", "in use", 0),
            ("id", "x", 0),
        ] {
            let selection = select(name, value).unwrap();
            let mut shown = Measurements::default().show_all(&store, &selection.candidates(&store));
            shown.retain(|volume| selection.includes(volume));
            assert_eq!(shown.len(), count, "{name}={value}");
        }
        assert!(select("state", "busy").is_err() && select("dangling", "1").is_err());
    }
}
