//! The knowledge about a context's cluster that one command leaves for the next.
//!
//! ## Design notes
//! It has a file of its own beside `meta.json`. Ordinary commands thus never rewrite the context,
//! and cannot undo a simultaneous `context update`. The docker CLI removes the file with the context.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use shoal_api_types::{ManagerAddress, Node};

use super::Managers;
use super::learn::plain_address;
use crate::client::scope::Scope;
use crate::credentials::config_file;

/// Time for which commands begin with a substitute. Then one command tries the first manager again.
const SUBSTITUTE_SECONDS: i64 = 60;

/// Time after which the listeners of an unchanged set of managers are asked for again.
const LISTENERS_SECONDS: i64 = 600;

/// The manager that has answered in place of the first one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Substitute {
    address: String,
    /// False if the first manager's daemon has answered, but could not serve the cluster.
    is_first_down: bool,
    /// In Unix seconds.
    since: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Memory {
    /// The context's own addresses. If they change, the memory is void.
    named: Vec<String>,
    /// Id of the cluster; `None` until the first manager has told it.
    pub(super) cluster: Option<String>,
    /// Addresses by the id of the manager's node; `None` for a manager without a known address.
    pub(super) learned: BTreeMap<String, Option<String>>,
    /// Time of the last request for the managers' TLS listeners, in Unix seconds.
    listeners_asked_at: i64,
    /// `None` while the first manager works.
    substitute: Option<Substitute>,
}

impl Memory {
    pub(super) fn read(context: &Managers) -> Self {
        let path = &context.memory_path;
        let stored = Self::load(path).unwrap_or_else(|error| {
            (context.warn)(&format!("WARNING: ignoring {}: {error}", path.display()));
            None
        });

        let stored = stored.filter(|stored| stored.named == context.named);
        stored.unwrap_or_else(|| Self {
            named: context.named.clone(),
            cluster: context.cluster.clone(),
            ..Self::default()
        })
    }

    fn load(path: &Path) -> std::io::Result<Option<Self>> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fails if the context has been removed, because its folder is not created again.
    pub(super) fn write(&self, path: &Path) -> std::io::Result<()> {
        config_file::write(path, &serde_json::to_vec(self)?)
    }

    /// Returns each address once, the named ones first.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for address in self.named.iter().chain(self.learned.values().flatten()) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Returns the address with which a command begins; `None` for the first manager.
    pub(super) fn substitute(&self, scope: Scope, now: Timestamp) -> Option<&str> {
        let substitute = self.substitute.as_ref()?;
        let applies = is_recent(substitute.since, SUBSTITUTE_SECONDS, now)
            && (scope.concerns_cluster() || substitute.is_first_down);
        applies.then_some(substitute.address.as_str())
    }

    pub(super) fn note_substitute(&mut self, address: &str, is_first_down: bool, now: Timestamp) {
        self.substitute = Some(Substitute {
            address: address.to_owned(),
            is_first_down,
            since: now.as_second(),
        });
    }

    /// Notes that the first manager has served a command. Only commands for the cluster show that it
    /// has a leader.
    pub(super) fn note_first_manager(&mut self, scope: Scope) {
        self.substitute
            .take_if(|substitute| scope.concerns_cluster() || substitute.is_first_down);
    }

    /// Returns whether the TLS addresses of the managers in `nodes` may have changed.
    pub(super) fn needs_listeners(&self, nodes: &[Node], now: Timestamp) -> bool {
        let knows_all = nodes.iter().all(|node| self.learned.contains_key(&node.id));
        !knows_all
            || nodes.len() != self.learned.len()
            || !is_recent(self.listeners_asked_at, LISTENERS_SECONDS, now)
    }

    /// Keeps only the managers in `nodes`. A manager that `listeners` lacks keeps its address.
    pub(super) fn note_listeners(
        &mut self,
        nodes: &[Node],
        listeners: &[ManagerAddress],
        now: Timestamp,
    ) {
        let mut known = std::mem::take(&mut self.learned);
        for listener in listeners {
            let place = listener.host.strip_prefix("tcp://");
            let address = place.and_then(|place| plain_address("tcp://", place));
            known.insert(listener.node_id.clone(), address);
        }

        let entry = |node: &Node| (node.id.clone(), known.remove(&node.id).flatten());
        self.learned = nodes.iter().map(entry).collect();
        self.listeners_asked_at = now.as_second();
    }
}

/// A time in the future is not recent, so that a corrected clock does not freeze the memory.
fn is_recent(then: i64, seconds: i64, now: Timestamp) -> bool {
    (0..seconds).contains(&now.as_second().saturating_sub(then))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn nodes(ids: &str) -> Vec<Node> {
        let node = |id: &str| Node {
            id: id.to_owned(),
            ..Node::default()
        };
        ids.split(' ').map(node).collect()
    }

    fn listener(node_id: &str, host: &str) -> ManagerAddress {
        ManagerAddress {
            node_id: node_id.to_owned(),
            host: host.to_owned(),
            authorities: String::new(),
        }
    }

    #[test]
    fn a_substitute_lasts_for_a_minute() {
        let mut memory = Memory::default();
        memory.note_substitute("m2", true, at(100));

        assert_eq!(memory.substitute(Scope::Cluster, at(159)), Some("m2"));
        assert_eq!(memory.substitute(Scope::Engine, at(159)), Some("m2"));
        assert_eq!(memory.substitute(Scope::Cluster, at(160)), None);
        assert_eq!(memory.substitute(Scope::Cluster, at(99)), None);

        memory.note_first_manager(Scope::FirstManager);
        assert_eq!(memory.substitute(Scope::Engine, at(101)), None);
    }

    #[test]
    fn a_first_manager_without_a_leader_keeps_the_commands_for_its_engine() {
        let mut memory = Memory::default();
        memory.note_substitute("m2", false, at(100));
        assert_eq!(memory.substitute(Scope::Engine, at(101)), None);

        memory.note_first_manager(Scope::Engine);
        assert_eq!(memory.substitute(Scope::Cluster, at(101)), Some("m2"));

        memory.note_first_manager(Scope::Cluster);
        assert_eq!(memory.substitute(Scope::Cluster, at(101)), None);
    }

    #[test]
    fn the_addresses_follow_the_managers() {
        let mut memory = Memory {
            named: vec!["tcp://b:1".to_owned()],
            ..Memory::default()
        };
        let all = ["a", "b", "c"].map(|id| listener(id, &format!("tcp://{id}:1")));
        memory.note_listeners(&nodes("a b c"), &all, at(1000));
        assert_eq!(memory.addresses(), ["tcp://b:1", "tcp://a:1", "tcp://c:1"]);

        assert!(!memory.needs_listeners(&nodes("c b a"), at(1599)));
        assert!(memory.needs_listeners(&nodes("a b c"), at(1600)));
        assert!(memory.needs_listeners(&nodes("a b"), at(1001)));
        assert!(memory.needs_listeners(&nodes("a b d"), at(1001)));

        // The manager a is silent, c is demoted, d has no listener, and e names a local socket.
        let answers = [listener("d", ""), listener("e", "unix:///run/x.sock")];
        memory.note_listeners(&nodes("a b d e"), &answers, at(1001));
        assert_eq!(memory.addresses(), ["tcp://b:1", "tcp://a:1"]);
        assert!(!memory.needs_listeners(&nodes("a b d e"), at(1002)));
    }
}
