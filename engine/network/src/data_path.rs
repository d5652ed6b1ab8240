//! Checks that VXLAN packets of full size reach the nodes with which this one shares overlay networks.
//!
//! ## Design notes
//! - Probes and answers are VXLAN packets to the data path port, so every firewall and router treats them like
//!   overlay traffic. They have a VNI of their own and never touch a container, whose firewall could drop them.
//! - The daemon answers. The managers tell which nodes can do so; silence of the others means nothing.
//! - Answers are small and go only to the known addresses of peers, so forged probes cannot direct traffic
//!   at other machines.
//! - Findings only inform the user and the MTU of new networks. They move neither traffic nor tasks.

mod findings;
mod packet;
mod sockets;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::host_network::{ETHERNET_MTU, PathFault};
use shoal_proto::id::NodeId;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::controller::NetworkController;
use super::core::Core;
use super::overlay::plan::largest_packet;
use super::types::ClusterNetworkState;
use findings::Findings;
use packet::Message;
use sockets::{Receiver, Sender};

/// Largest number of packets that a round reads, so that a flood cannot keep the daemon busy.
const READ_LIMIT: usize = 8192;

#[derive(Debug, Clone, Copy)]
struct Peer {
    addr: IpAddr,
    /// Size in bytes of the largest VXLAN packet of the shared networks.
    needed: u32,
}

type Peers = BTreeMap<NodeId, Peer>;

/// The facts for one round of probes.
struct Round {
    node: NodeId,
    port: u16,
    peers: Peers,
    sender: Sender,
    /// Random number that answers have to repeat.
    nonce: u64,
}

/// The probes of one node. Dropping them removes their device from the kernel.
#[derive(Debug)]
pub struct PathProbes {
    networks: NetworkController,
    /// `None` while the node has no peers.
    receiver: Option<Receiver>,
    findings: Findings,
}

impl PathProbes {
    pub fn new(networks: NetworkController) -> Self {
        Self {
            networks,
            receiver: None,
            findings: Findings::default(),
        }
    }

    /// Returns the faults that have lasted for several rounds.
    pub fn faults(&self) -> BTreeMap<NodeId, PathFault> {
        self.findings.faults()
    }

    /// Answers the probes of other nodes for the time `length`. With `asks`, also probes some of them.
    pub async fn round(&mut self, length: Duration, asks: bool) -> Result<(), Failure> {
        let end = Instant::now() + length;
        let result = self.try_round(length, asks).await;
        sleep_until(end).await;
        result
    }

    async fn try_round(&mut self, length: Duration, asks: bool) -> Result<(), Failure> {
        let Some(round) = self.networks.run(Round::prepare).await? else {
            self.receiver = None;
            self.findings = Findings::default();
            return Ok(());
        };
        let port = round.port;
        let receiver = match self.receiver.take() {
            Some(receiver) => receiver,
            None => {
                self.networks
                    .run(move |core| Receiver::open(core, port))
                    .await?
            }
        };

        let before = self.faults();
        let due = match asks {
            true => self.findings.next_round(round.node, &round.peers),
            false => BTreeMap::new(),
        };
        let carried = round.exchange(&receiver, due, length).await;
        self.receiver = Some(receiver);
        for (peer, size) in carried.into_iter().flatten() {
            self.findings.note(peer, size, round.peers[&peer].needed);
        }

        round.log_changes(&before, &self.faults());
        Ok(())
    }
}

impl Round {
    /// Returns `None` if the node has no peers.
    fn prepare(core: &Core) -> crate::error::Result<Option<Self>> {
        let Some(cluster) = core.state.lock().cluster.clone() else {
            return Ok(None);
        };
        let underlay_mtu = core.underlay.lock().map_or(ETHERNET_MTU, |(_, mtu)| mtu);
        let peers = peers(&cluster, underlay_mtu);
        if peers.is_empty() || cluster.data_path_addr.is_ipv6() {
            return Ok(None);
        }

        Ok(Some(Self {
            node: cluster.node_id,
            port: cluster.data_path_port,
            peers,
            sender: Sender::open(core, cluster.data_path_addr)?,
            nonce: core.options.entropy.next_u64(),
        }))
    }

    fn send(&self, peer: NodeId, message: Message) {
        if let Some(peer) = self.peers.get(&peer) {
            self.sender
                .send((peer.addr, self.port).into(), &message.encode());
        }
    }

    /// Sends probes of the `due` sizes, and answers those of peers. Returns the largest size that each probed
    /// peer has confirmed, or 0. Returns `None` if answers may have stayed unread.
    async fn exchange(
        &self,
        receiver: &Receiver,
        due: BTreeMap<NodeId, Vec<u32>>,
        length: Duration,
    ) -> Option<BTreeMap<NodeId, u32>> {
        let mut carried = BTreeMap::new();
        for (peer, sizes) in due {
            carried.insert(peer, 0);
            for size in sizes {
                self.send(peer, Message::probe(self.node, self.nonce, size));
            }
        }

        let end = Instant::now() + length;
        for _ in 0..READ_LIMIT {
            let Ok(received) = timeout_at(end, receiver.receive()).await else {
                return Some(carried);
            };
            let Some(message) = received else { continue };
            if !message.is_answer {
                self.send(message.from, message.answer(self.node));
            } else if message.nonce == self.nonce
                && let Some(size) = carried.get_mut(&message.from)
            {
                *size = message.size.max(*size);
            }
        }
        None
    }

    fn log_changes(&self, before: &BTreeMap<NodeId, PathFault>, now: &BTreeMap<NodeId, PathFault>) {
        for (id, Peer { addr, .. }) in &self.peers {
            match now.get(id) {
                fault if fault == before.get(id) => {}
                Some(fault) => tracing::warn!("{}", fault.explain(&addr.to_string(), self.port)),
                None => tracing::info!("overlay traffic with {addr} passes again"),
            }
        }
    }
}

/// Returns the nodes that answer the probes of this node. They know it only by its endpoints on their networks.
fn peers(cluster: &ClusterNetworkState, underlay_mtu: u32) -> Peers {
    let mut peers = Peers::new();
    for network in cluster.networks.values() {
        let answering = || network.endpoints.values().filter(|one| one.answers_probes);
        if !answering().any(|one| one.node == cluster.node_id) {
            continue;
        }

        let needed = largest_packet(&network.record, cluster.data_path_addr, underlay_mtu);
        for endpoint in answering().filter(|one| one.node != cluster.node_id) {
            if let Some(addr) = endpoint.node_addr.filter(IpAddr::is_ipv4) {
                let peer = peers.entry(endpoint.node).or_insert(Peer { addr, needed });
                peer.needed = peer.needed.max(needed);
            }
        }
    }
    peers
}
