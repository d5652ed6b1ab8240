//! Keeps the contents of networks for nodes that connect.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::id::NetworkId;

use super::message::Shared;
use super::{Items, record};
use crate::store::Store;

/// Number of updates without a new session after which the encoded contents are dropped. Nodes connect
/// at the same time after a manager has started or failed; later, the memory would be wasted.
const MAX_IDLE_UPDATES: u32 = 1_000;

/// The contents of the networks that nodes needed recently.
#[derive(Debug, Default)]
pub(super) struct Contents {
    networks: BTreeMap<NetworkId, Network>,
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
            Arc::new(Shared::new(put, Vec::new()))
        });
        Arc::clone(whole)
    }

    /// Stores the changed items of a network, and returns them for messages.
    pub(super) fn update(&mut self, id: NetworkId, changed: Items) -> Shared {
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

        Shared::new(put, remove)
    }

    /// Drops the contents of a network that no connected node needs.
    pub(super) fn forget(&mut self, id: NetworkId) {
        self.networks.remove(&id);
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
