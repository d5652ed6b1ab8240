//! Helps a new node behind NAT to find the address at which other nodes reach it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_proto::wire::{CallBack, IssueCertificateResponse};
use tokio::io::AsyncWriteExt;

use crate::inner::Inner;

/// Time limit for the calls. A firewall may drop them.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A node names its cluster port and its port for images.
const PORT_LIMIT: usize = 2;

impl Inner {
    /// Sends the id of a new node to the address from which its request came, if a router has translated
    /// that address. Notes the attempt in the response.
    pub(super) async fn call_back(
        &self,
        asked: &CallBack,
        seen: IpAddr,
        issued: &mut IssueCertificateResponse,
    ) {
        let manager = self.advertise_addr().ip();
        if !asked
            .own_addr
            .parse()
            .is_ok_and(|own| is_candidate(seen, own, manager))
        {
            return;
        }

        issued.called_addr = seen.to_string();
        let mut calls = FuturesUnordered::new();
        for port in asked.ports.iter().take(PORT_LIMIT) {
            if let Ok(port) = u16::try_from(*port) {
                calls.push(self.send_id(SocketAddr::new(seen, port), &issued.node_id));
            }
        }

        // The node sees for itself whether a call has arrived.
        let all = async { while calls.next().await.is_some() {} };
        let _ = tokio::time::timeout(TIMEOUT, all).await;
    }

    async fn send_id(&self, addr: SocketAddr, id: &str) -> std::io::Result<()> {
        let mut connection = self
            .identity()
            .transport()
            .connect(&addr.to_string())
            .await?;
        connection.write_all(id.as_bytes()).await
    }
}

/// Returns whether a node with the address `own` may advertise the address `seen` instead. Overlay traffic is
/// not encrypted, so a cluster on private addresses never gains a public one by itself.
fn is_candidate(seen: IpAddr, own: IpAddr, manager: IpAddr) -> bool {
    let is_private = |addr| matches!(addr, IpAddr::V4(addr) if addr.is_private());
    let is_usable = seen.is_ipv4() && !seen.is_loopback();
    seen != own && is_usable && (is_private(seen) || !is_private(manager))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_translated_addresses_that_fit_the_cluster_are_called() {
        let addr = |text: &str| text.parse().unwrap();
        for (seen, manager, expected) in [
            ("203.0.113.2", "203.0.113.1", true),
            ("172.16.0.2", "172.16.0.1", true),
            ("10.0.0.2", "203.0.113.1", false),
            ("127.0.0.1", "203.0.113.1", false),
            ("203.0.113.2", "10.0.0.1", false),
        ] {
            let found = is_candidate(addr(seen), addr("10.0.0.2"), addr(manager));
            assert_eq!(found, expected, "{seen} at {manager}");
        }
    }
}
