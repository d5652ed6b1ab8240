//! Learns the addresses of the cluster's managers from one of them.
//!
//! ## Design notes
//! An address is only a hint. It gets the context's checks of certificates and host keys, and must
//! name the same cluster before it gets a command. A context whose TCP connections are not verified
//! learns nothing, because anybody on the way could add an address.

use std::time::Duration;

use jiff::Timestamp;
use shoal_api_types::{ManagerAddress, Node};
use shoal_proto::spec::LOGIN_LABEL;
use tokio::time::timeout;

use super::Failover;
use super::memory::Memory;
use crate::endpoint::Endpoint;

impl Failover {
    /// `nodes` are the managers that the manager with `index` has listed.
    pub(super) async fn learn(
        &self,
        index: usize,
        nodes: &[Node],
        memory: &mut Memory,
        limit: Duration,
    ) {
        let first = &self.managers[0];
        let is_verified = self.context.tls.as_ref().is_some_and(|tls| tls.verify);
        let now = Timestamp::now();

        match first.endpoint() {
            Endpoint::Ssh(_) => {
                let address = |node: &Node| ssh_address(node, &first.address);
                let entry = |node: &Node| (node.id.clone(), address(node));
                memory.learned = nodes.iter().map(entry).collect();
            }
            Endpoint::Tls(_) if is_verified && memory.needs_listeners(nodes, now) => {
                let asked = self.managers[index].fetch("/shoal/v1/managers");
                let listeners: Vec<ManagerAddress> = match timeout(limit, asked).await {
                    Ok(Ok(listeners)) => listeners,
                    // The known addresses stay.
                    Ok(Err(_)) => Vec::new(),
                    // The next command asks again.
                    Err(_) => return,
                };
                memory.note_listeners(nodes, &listeners, now);
            }
            _ => {}
        }
    }

    /// Stores the memory for later commands if it has changed.
    pub(super) fn remember(&self, new: Memory) {
        let mut memory = self.memory.lock();
        if *memory != new {
            // Commands must work with a read-only configuration. They only find out everything anew.
            drop(new.write(&self.context.memory_path));
            *memory = new;
        }
    }
}

/// Returns the address for the node's login, with the socket of the context's `first` address.
fn ssh_address(node: &Node, first: &str) -> Option<String> {
    let login = node.spec.labels.get(LOGIN_LABEL)?;
    let after_scheme = first.strip_prefix("ssh://")?;
    let socket = after_scheme
        .find('/')
        .map_or("", |slash| &after_scheme[slash..]);

    plain_address("ssh://", login).map(|address| address + socket)
}

/// Returns the address if `place` is a plain `[user@]host[:port]`. ssh passes the names on to the
/// shell of a `ProxyCommand`, and an invalid address would break the whole context.
pub(super) fn plain_address(scheme: &str, place: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:[]".contains(&byte);
    let is_name = |part: &str| !part.is_empty() && !part.trim_matches('[').starts_with('-');
    let address = format!("{scheme}{place}");

    let is_valid = place.bytes().all(is_plain)
        && place.split('@').all(is_name)
        && Endpoint::parse(&address, None).is_ok();
    is_valid.then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(login: &str, first: &str) -> Option<String> {
        let mut node = Node::default();
        node.spec.labels.insert(LOGIN_LABEL.into(), login.into());
        ssh_address(&node, first)
    }

    #[test]
    fn a_login_gets_the_socket_of_the_first_manager() {
        let plain = address("me@[2001:db8::2]:22", "ssh://me@m1");
        assert_eq!(plain.unwrap(), "ssh://me@[2001:db8::2]:22");

        let with_socket = address("root@m2", "ssh://me@m1:22/run/x.sock");
        assert_eq!(with_socket.unwrap(), "ssh://root@m2/run/x.sock");
        assert_eq!(ssh_address(&Node::default(), "ssh://me@m1"), None);
    }

    #[test]
    fn only_plain_logins_are_learned() {
        for login in [
            "",
            "me@",
            "-v",
            "me@-v",
            "[-v]",
            "a b",
            "$(id)",
            "m2:ssh",
            "m2/x.sock",
            "%24@m2",
        ] {
            assert_eq!(address(login, "ssh://me@m1"), None, "{login}");
        }
    }
}
