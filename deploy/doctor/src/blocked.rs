//! The closed paths to the cluster's ports of one machine. They make one finding, with one cure.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::Protocol;

use crate::check::PORT_BLOCKED;
use crate::finding::{Finding, Object};

const NAMED_SENDERS: usize = 3;

/// The names of the senders that do not reach each port.
#[derive(Debug, Default)]
pub(crate) struct Blocked(BTreeMap<(Protocol, u16), BTreeSet<String>>);

impl Blocked {
    pub(crate) fn add(&mut self, protocol: Protocol, port: u16, sender: &str) {
        let senders = self.0.entry((protocol, port)).or_default();
        senders.insert(sender.to_owned());
    }

    pub(crate) fn finding(&self, machine: &str, cure: String) -> Finding {
        let mut parts = Vec::new();
        for ((protocol, port), senders) in &self.0 {
            let protocol = protocol.into_str().to_uppercase();
            let names = Vec::from_iter(senders.iter().take(NAMED_SENDERS).cloned()).join(", ");
            parts.push(match senders.len().saturating_sub(NAMED_SENDERS) {
                0 => format!("{protocol} port {port} from {names}"),
                rest => format!("{protocol} port {port} from {names} and {rest} more"),
            });
        }
        PORT_BLOCKED.found(&Object::node(machine), parts.join("; "), cure)
    }
}
