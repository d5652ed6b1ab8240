//! Finds the outer address of a node that joins from behind one-to-one NAT.
//!
//! ## Design notes
//! The address at which a manager sees the node may also be that of a proxy, or of a router that many hosts
//! share. So the node advertises this address only if a call of the manager to it arrives here.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_proto::id::NodeId;
use shoal_proto::object::host_network::IMAGE_PORT;
use shoal_proto::wire::CallBack;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Time limit for reading a call. The manager has sent the call before its response.
const READING: Duration = Duration::from_millis(500);
/// Time limit for all calls. Other nodes may still connect to a former member on this host.
const WAITING: Duration = Duration::from_secs(2);

/// Holds the ports of the cluster during a join, because firewalls allow no others.
pub(super) struct NatCheck {
    /// Address from which the host reaches the managers; `None` if the user has named an address.
    own: Option<IpAddr>,
    listeners: Vec<TcpListener>,
}

impl NatCheck {
    pub(super) async fn begin(own: Option<IpAddr>, listen: SocketAddr) -> Self {
        let mut listeners = Vec::new();
        if own.is_some() {
            for port in [listen.port(), IMAGE_PORT] {
                // A worker can join while another program has the port.
                listeners.extend(TcpListener::bind((listen.ip(), port)).await.ok());
            }
        }
        Self { own, listeners }
    }

    pub(super) fn request(&self) -> Option<CallBack> {
        let addrs = self.listeners.iter().flat_map(TcpListener::local_addr);
        Some(CallBack {
            own_addr: self.own?.to_string(),
            ports: addrs.map(|addr| addr.port().into()).collect(),
        })
    }

    /// Closes the ports. Returns the address that the manager has `called` if the call has arrived.
    pub(super) async fn finish(self, called: Option<IpAddr>, node: NodeId) -> Option<IpAddr> {
        let own = self.own?;
        let outer = called?;
        let mut calls = FuturesUnordered::new();
        for listener in self.listeners {
            calls.push(receive(listener, node));
        }

        if let Ok(Some(Ok(()))) = timeout(WAITING, calls.next()).await {
            tracing::info!(%own, %outer, "this node is behind NAT, and advertises its outer address");
            return Some(outer);
        }
        tracing::warn!(
            %own, %outer,
            "the manager sees this node at an outer address, but cannot connect to it there, so the node \
             advertises its own address. Behind one-to-one NAT, join again with --advertise-addr"
        );
        None
    }
}

/// Waits for a connection that brings the id of this node.
async fn receive(listener: TcpListener, node: NodeId) -> std::io::Result<()> {
    let expected = node.to_string().into_bytes();
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut received = vec![0; expected.len()];
        let read = timeout(READING, stream.read_exact(&mut received)).await;
        if matches!(read, Ok(Ok(_))) && received == expected {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn only_a_call_with_the_own_id_proves_the_outer_address() {
        let outer = Some(IpAddr::from([203, 0, 113, 2]));
        for (ids, expected) in [([7, 1], outer), ([7, 8], None)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            for id in ids {
                let mut call = std::net::TcpStream::connect(addr).unwrap();
                write!(call, "{}", NodeId::from_bits(id)).unwrap();
            }

            let check = NatCheck {
                own: Some(addr.ip()),
                listeners: vec![listener],
            };
            assert_eq!(check.finish(outer, NodeId::from_bits(1)).await, expected);
        }
    }
}
