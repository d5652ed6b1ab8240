//! Encodes the changes of networks, and keeps their contents for nodes that connect.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::assignment::compact::Dictionary;
use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::id::NetworkId;

use super::message::Shared;
use super::{Items, record};
use crate::store::Store;

/// Number of updates without a new session after which the encoded contents are dropped. Nodes connect
/// at the same time after a manager has started or failed; later, the memory would be wasted.
const MAX_IDLE_UPDATES: u32 = 1_000;

/// Returns the part that removes the contents of a network, and its dictionary, from a node that leaves it.
pub(super) fn departure(store: &Store, id: NetworkId) -> Shared {
    let keys = Vec::from_iter(record::contents(store, id).iter().map(AssignmentItem::key));
    let compact = Dictionary::default().write_changes(id, [], keys.iter().copied());
    Shared::new(Vec::new(), keys, compact)
}

/// The contents of the networks that nodes needed recently.
#[derive(Debug, Default)]
pub(super) struct Contents {
    networks: BTreeMap<NetworkId, Network>,
    /// The dictionaries of the networks that have connected nodes.
    dictionaries: BTreeMap<NetworkId, Dictionary>,
    /// Number of updates since the last new session.
    updates: u32,
}

#[derive(Debug, Default)]
struct Network {
    items: BTreeMap<AssignmentKey, Arc<AssignmentItem>>,
    /// All items for a message; `None` if one has changed since the last message.
    whole: Option<Arc<Shared>>,
}

impl Contents {
    /// Returns the contents of a network at this version of the store.
    pub(super) fn get(&mut self, store: &Store, id: NetworkId) -> Arc<Shared> {
        self.updates = 0;
        let network = self.networks.entry(id).or_insert_with(|| {
            let items = record::contents(store, id);
            let items = items.into_iter().map(|item| (item.key(), Arc::new(item)));
            Network {
                items: items.collect(),
                whole: None,
            }
        });
        let items = &network.items;
        let whole = network.whole.get_or_insert_with(|| {
            let put = items.values().cloned().collect();
            let dictionary = self.dictionaries.entry(id).or_default();
            let compact = dictionary.write_whole(id, items.values().map(Arc::as_ref));
            Arc::new(Shared::new(put, Vec::new(), compact))
        });
        Arc::clone(whole)
    }

    /// Stores the changed items of a network, and returns them for messages.
    pub(super) fn update(&mut self, store: &Store, id: NetworkId, changed: Items) -> Shared {
        self.updates += 1;
        if self.updates > MAX_IDLE_UPDATES {
            self.clear();
        }

        let mut known = self.networks.get_mut(&id);
        if let Some(network) = &mut known {
            network.whole = None;
        }

        let mut put = Vec::new();
        let mut remove = Vec::new();
        for (key, item) in changed {
            let item = item.map(Arc::new);
            if let Some(network) = &mut known {
                match &item {
                    Some(item) => network.items.insert(key, Arc::clone(item)),
                    None => network.items.remove(&key),
                };
            }

            match item {
                Some(item) => put.push(item),
                None => remove.push(key),
            }
        }

        let dictionary = self.dictionaries.entry(id).or_default();
        // Entries of removed nodes and services would pile up, and each new node would get them.
        if dictionary.entries() > 2 * (store.nodes().len() + store.services().len()) {
            *dictionary = Dictionary::default();
        }
        let compact =
            dictionary.write_changes(id, put.iter().map(Arc::as_ref), remove.iter().copied());
        Shared::new(put, remove, compact)
    }

    /// Drops the contents of a network that no connected node needs.
    pub(super) fn forget(&mut self, id: NetworkId) {
        self.networks.remove(&id);
        self.dictionaries.remove(&id);
    }

    pub(super) fn clear(&mut self) {
        self.networks.clear();
        self.updates = 0;
    }
}
