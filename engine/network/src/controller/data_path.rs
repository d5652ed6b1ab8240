//! Checks that VXLAN packets of full size reach the nodes with which this one shares overlay networks.
//!
//! ## Design notes
//! - Probes and answers are VXLAN packets to the data path port, so every firewall and router treats them like
//!   overlay traffic. They have a VNI of their own and never touch a container, whose firewall could drop them.
//! - Encrypted networks have probes of their own, which pass the tunnel. Each needs a handshake, so a node probes its
//!   neighbours, but no other node with which it shares only the routing mesh.
//! - The daemon answers. The managers tell which nodes can do so; silence of the others means nothing.
//! - Answers are small and go only to the known addresses of peers, so forged probes cannot direct traffic
//!   at other machines.
//! - Findings inform the user and the MTU of new networks, and this node avoids backends behind a blocked path. They
//!   move no tasks.

mod findings;
mod knocks;
mod packet;
mod sockets;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::network::encryption::PassedTrial;
use shoal_proto::object::host_network::{PathFault, overlay_overhead};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::NetworkController;
use crate::overlay::encrypted::neighbour_probe_bytes;
use crate::overlay::plan::{network_mtu, node_address};
use crate::state::core::Core;
use crate::types::ClusterNetworkState;
use findings::Findings;
use knocks::Knocks;
use packet::Message;
use sockets::{Receiver, Sender};
use trial::Trial;

/// Largest number of packets that a round reads, so that a flood cannot keep the daemon busy.
const READ_LIMIT: usize = 8192;

#[derive(Debug, Clone, Copy)]
struct Peer {
    /// Destination of the VXLAN packets.
    addr: IpAddr,
    /// Underlay address, by which users know the node.
    host: IpAddr,
    /// Size in bytes of the largest packet that the shared networks send over the underlay.
    needed: u32,
    /// Whether this node probes the peer. It answers all peers.
    is_probed: bool,
}

type Peers = BTreeMap<NodeId, Peer>;

/// The way that VXLAN packets take from this node. Another way needs a new device for the probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Path {
    local: IpAddr,
    port: u16,
    /// Identity of the tunnel's namespace; `None` for plain networks.
    transit: Option<u64>,
}

/// The facts for one round of probes.
struct Round {
    node: NodeId,
    path: Path,
    /// UDP port that firewalls see.
    outer_port: u16,
    /// Bytes that the path adds to a probe.
    overhead: u32,
    peers: Peers,
    /// The report that ends a trial for this node; `None` outside a trial, and while the tunnel has an error.
    trial: Option<PassedTrial>,
    sender: Sender,
    /// Random number that answers have to repeat.
    nonce: u64,
}

/// The probes of one node, for its plain or its encrypted networks. Dropping them removes their device from the kernel.
#[derive(Debug)]
pub struct PathProbes {
    networks: NetworkController,
    is_encrypted: bool,
    /// `None` while the node has no peers.
    receiver: Option<(Path, Receiver)>,
    findings: Findings,
    trial: Trial,
    knocks: Knocks,
    /// The blocked nodes that the engine was last told to avoid; `None` before the first round.
    avoided: Option<BTreeSet<NodeId>>,
}

impl PathProbes {
    pub fn new(networks: NetworkController, is_encrypted: bool) -> Self {
        Self {
            networks,
            is_encrypted,
            receiver: None,
            findings: Findings::default(),
            trial: Trial::default(),
            knocks: Knocks::default(),
            avoided: None,
        }
    }

    /// Returns the faults that have lasted for several rounds.
    pub fn faults(&self) -> BTreeMap<NodeId, PathFault> {
        let closed = self.knocks.blocked().map(|id| (id, PathFault::Blocked));
        closed.chain(self.findings.faults()).collect()
    }

    /// Returns `None` unless all neighbours have knocked, and answered their last probe of a trial.
    pub fn passed_trial(&self) -> Option<PassedTrial> {
        self.trial.passed().filter(|_| self.knocks.have_arrived())
    }

    /// Answers the probes of other nodes for the time `length`. With `asks`, also probes some of them.
    pub async fn round(&mut self, length: Duration, asks: bool) -> Result<(), Failure> {
        let end = Instant::now() + length;
        let result = self.try_round(length, asks).await;

        let avoided = self.avoid_blocked().await;
        sleep_until(end).await;
        result.and(avoided)
    }

    async fn avoid_blocked(&mut self) -> Result<(), Failure> {
        // A path on which only the knocks are missing still carries traffic.
        let mut faults = self.findings.faults();
        faults.retain(|_, fault| *fault == PathFault::Blocked);
        let blocked = BTreeSet::from_iter(faults.into_keys());
        if self.avoided.as_ref() == Some(&blocked) {
            return Ok(());
        }

        self.avoided = Some(blocked.clone());
        let is_encrypted = self.is_encrypted;
        let avoid = move |core: &Core| core.avoid_nodes(is_encrypted, blocked);
        self.networks.run(avoid).await
    }

    async fn try_round(&mut self, length: Duration, asks: bool) -> Result<(), Failure> {
        let is_encrypted = self.is_encrypted;
        let prepare = move |core: &Core| Round::prepare(core, is_encrypted);
        let Some(round) = self.networks.run(prepare).await? else {
            self.receiver = None;
            self.findings = Findings::default();
            self.trial = Trial::default();
            self.knocks = Knocks::default();
            return Ok(());
        };
        let path = round.path;
        let receiver = match self.receiver.take().filter(|(known, _)| *known == path) {
            Some((_, receiver)) => receiver,
            None => {
                self.networks
                    .run(move |core| Receiver::open(core, path))
                    .await?
            }
        };

        self.trial.aim_at(round.trial.clone());
        let before = self.faults();
        if asks && is_encrypted {
            let knocks = std::mem::take(&mut self.knocks);
            self.knocks = self.networks.run(|core| knocks.round(core)).await?;
        }
        let mut probed = round.peers.clone();
        probed.retain(|_, peer| peer.is_probed);
        let due = match asks {
            true => self.findings.next_round(round.node, &probed),
            false => BTreeMap::new(),
        };
        let carried = round.exchange(&receiver, due, length).await;
        self.receiver = Some((path, receiver));
        for (peer, size) in carried.into_iter().flatten() {
            let needed = round.peers[&peer].needed;
            self.findings.note(peer, size, needed);
            self.trial.note(peer, size >= needed);
        }

        round.log_changes(&before, &self.faults());
        Ok(())
    }
}

impl Round {
    /// Returns `None` if the node has neither peers nor a trial.
    fn prepare(core: &Core, is_encrypted: bool) -> crate::error::Result<Option<Self>> {
        let Some(cluster) = core.state.lock().cluster.clone() else {
            return Ok(None);
        };
        let underlay_mtu = core.overlays.underlay_mtu();
        let peers = peers(&cluster, underlay_mtu, is_encrypted);
        let transit = is_encrypted
            .then(|| core.tunnel.with_transit(|transit| transit.id))
            .flatten();
        let record = cluster.tunnel.as_ref().filter(|_| is_encrypted);
        let on_trial = record.filter(|one| one.is_trial && core.tunnel.error.lock().is_empty());
        let trial = on_trial.map(|record| PassedTrial {
            port: record.spec.port,
            neighbours: record.neighbours.keys().copied().collect(),
        });
        if peers.is_empty() && trial.is_none() || is_encrypted && transit.is_none() {
            return Ok(None);
        }

        let mut networks = cluster.networks.values();
        let tunnel = networks.find_map(|network| network.record.tunnel.filter(|_| is_encrypted));
        let tunnel = tunnel.or(record.map(|record| record.spec));
        let path = Path {
            local: match is_encrypted {
                true => Ipv4Addr::UNSPECIFIED.into(),
                false => cluster.data_path_addr,
            },
            port: cluster.data_path_port,
            transit,
        };
        Ok(Some(Self {
            node: cluster.node_id,
            path,
            outer_port: tunnel.map_or(path.port, |tunnel| tunnel.port),
            overhead: overlay_overhead(cluster.data_path_addr, is_encrypted),
            peers,
            trial,
            sender: Sender::open(core, path)?,
            nonce: core.options.entropy.next_u64(),
        }))
    }

    fn send(&self, peer: NodeId, message: Message) {
        if let Some(peer) = self.peers.get(&peer) {
            self.sender.send(
                (peer.addr, self.path.port).into(),
                &message.encode(self.overhead),
            );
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
        for (id, Peer { host, .. }) in &self.peers {
            match now.get(id) {
                fault if fault == before.get(id) => {}
                Some(fault) => {
                    tracing::warn!("{}", fault.explain(&host.to_string(), self.outer_port))
                }
                None => tracing::info!("overlay traffic with {host} passes again"),
            }
        }
    }
}

/// Returns the nodes that answer the probes of this node. They know it as a neighbour, or by its endpoints.
fn peers(cluster: &ClusterNetworkState, underlay_mtu: u32, is_encrypted: bool) -> Peers {
    let local = cluster.data_path_addr;
    let mut peers = match is_encrypted {
        true => neighbours(cluster, underlay_mtu),
        false => Peers::new(),
    };
    for network in cluster.networks.values() {
        let answering = || network.endpoints.values().filter(|one| one.answers_probes);
        if network.record.tunnel.is_some() != is_encrypted
            || !answering().any(|one| one.node == cluster.node_id)
        {
            continue;
        }

        let mtu = network_mtu(&network.record, local, underlay_mtu);
        let needed = mtu + overlay_overhead(local, is_encrypted);
        for endpoint in answering().filter(|one| one.node != cluster.node_id) {
            if let Some((addr, host)) =
                node_address(cluster.node_id, network, endpoint).zip(endpoint.node_addr)
            {
                let peer = peers.entry(endpoint.node).or_insert(Peer {
                    addr,
                    host,
                    needed,
                    is_probed: false,
                });
                peer.needed = peer.needed.max(needed);
                peer.is_probed |= !is_encrypted || !network.record.ingress;
            }
        }
    }
    peers
}

fn neighbours(cluster: &ClusterNetworkState, underlay_mtu: u32) -> Peers {
    let needed = neighbour_probe_bytes(cluster, underlay_mtu);
    let all = cluster.tunnel.iter().flat_map(|record| &record.neighbours);
    let peers = all.filter(|(_, one)| one.answers_probes).map(|(id, one)| {
        let peer = Peer {
            addr: one.end.address.into(),
            host: one.addr,
            needed,
            is_probed: true,
        };
        (*id, peer)
    });
    peers.collect()
}
