//! Watches the network of the host for the node's description: its subnets, the data path, and ports in use.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_engine::network::{NetworkController, PathProbes};
use shoal_node::machine::AgentStart;
use shoal_proto::assignment::cluster_network::Published;
use shoal_proto::error::Failure;
use shoal_proto::object::host_network::{HostNetwork, IMAGE_PORT};
use shoal_proto::spec::{PortConfig, Protocol};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::contacts::{Contacts, with_bridges};

/// Length of a round of probes.
const ROUND: Duration = Duration::from_secs(2);
/// Largest number of taken ports that the node reports.
const PORT_LIMIT: usize = 16;
/// A reading of the routes is followed by a pause of this many times its duration. A router has a million.
const READING_PAUSE: u32 = 200;

#[derive(Debug)]
pub(crate) struct HostWatch {
    networks: NetworkController,
    is_behind_nat: bool,
    cluster_ports: [(Protocol, u16); 3],
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    report: HostNetwork,
    next_reading: Instant,
    contacts: Contacts,
    /// The last published ports, with and without those of the cluster.
    published: (Published, Published),
    /// Ports of the cluster that services publish.
    withheld: BTreeSet<(Protocol, u16)>,
    /// Generation of the key that the tunnel needs; `None` if the daemon has needed no tunnel.
    key_generation: Option<u64>,
}

impl HostWatch {
    pub(crate) fn new(networks: NetworkController, start: &AgentStart) -> Arc<Self> {
        let report = HostNetwork {
            cluster_port: start.cluster_port,
            contacted: Some(Vec::new()),
            ..HostNetwork::default()
        };
        Arc::new(Self {
            networks,
            is_behind_nat: start.is_behind_nat,
            cluster_ports: [
                (Protocol::Tcp, start.cluster_port),
                (Protocol::Tcp, IMAGE_PORT),
                (Protocol::Udp, start.data_path_port),
            ],
            state: Mutex::new(State {
                report,
                next_reading: Instant::now(),
                contacts: Contacts::default(),
                published: Default::default(),
                withheld: BTreeSet::new(),
                key_generation: None,
            }),
            changed: Notify::new(),
        })
    }

    /// Returns the address from which the host sends overlay traffic.
    pub(crate) fn source_addr(&self, data_path_addr: IpAddr) -> IpAddr {
        if self.is_behind_nat {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            data_path_addr
        }
    }

    /// Removes the ports that this node needs for the cluster. Managers refuse such ports, but a service may be
    /// older than this rule or than this node.
    pub(crate) fn without_cluster_ports(&self, all: &Published) -> Published {
        let mut state = self.state.lock();
        if state.published.0 == *all {
            return state.published.1.clone();
        }

        let mut published = all.clone();
        let mut withheld = BTreeSet::new();
        let key = |port: &PortConfig| (port.protocol, port.published);
        for (service, record) in all {
            let ports = record.ports.iter().chain(&record.scoped_ports).map(key);
            for port in ports.filter(|port| self.cluster_ports.contains(port)) {
                let record = Arc::make_mut(&mut published[service]);
                record.ports.retain(|other| key(other) != port);
                record.scoped_ports.retain(|other| key(other) != port);
                withheld.insert(port);
            }
        }

        state.published = (all.clone(), published.clone());
        for (_, port) in withheld.difference(&state.withheld) {
            tracing::warn!(
                port,
                "a service does not get a port of the cluster: publish another one"
            );
        }
        state.withheld = withheld;
        published
    }

    /// Makes the next description name the key of this generation.
    pub(crate) fn need_key(&self, generation: u64) {
        if self.state.lock().key_generation.replace(generation) != Some(generation) {
            self.changed.notify_one();
        }
    }

    /// Makes the next description tell why the proxy does not work.
    pub(crate) fn note_proxy_error(&self, failure: Option<Failure>) {
        let error = failure.map(|failure| failure.message).unwrap_or_default();
        let mut state = self.state.lock();
        if state.report.proxy_error != error {
            if !error.is_empty() {
                tracing::warn!(error, "cannot serve routes, will try again");
            }
            state.report.proxy_error = error;
            self.changed.notify_one();
        }
    }

    /// Returns the report for the node's description. A failed reading leaves the former values, because the
    /// node needs its session in any case.
    pub(crate) async fn describe(&self, data_path_addr: IpAddr) -> Arc<HostNetwork> {
        let is_due = Instant::now() >= self.state.lock().next_reading;
        if is_due && let Err(failure) = self.read(data_path_addr).await {
            tracing::warn!(%failure, "cannot read the networks of this host");
        }
        let generation = self.state.lock().key_generation;
        if let Some(generation) = generation {
            match self.networks.tunnel_key(generation).await {
                Ok(key) => self.state.lock().report.tunnel_key = Some(key),
                Err(failure) => {
                    tracing::warn!(%failure, "cannot make the key for encrypted networks")
                }
            }
        }
        Arc::new(self.state.lock().report.clone())
    }

    async fn read(&self, data_path_addr: IpAddr) -> Result<(), Failure> {
        let mtu = self
            .networks
            .underlay_mtu(self.source_addr(data_path_addr))
            .await?;
        let begun = Instant::now();
        let subnets = self.networks.host_subnets().await?;
        let (contacts, bridges) = self.networks.host_contacts().await?;
        let mut state = self.state.lock();
        state.next_reading = begun + begun.elapsed() * READING_PAUSE;
        state.report.mtu = Some(mtu);
        let contacted = state.contacts.update(contacts, &subnets, begun);
        state.report.contacted = Some(with_bridges(contacted, &bridges));
        state.report.subnets = subnets;
        Ok(())
    }

    /// Waits until a problem has appeared or ended, or until the node needs another key.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Looks for problems until the caller drops the future.
    pub(crate) async fn run(self: Arc<Self>, agent: AgentHandle) {
        tokio::join!(self.probe(&agent, false), self.probe(&agent, true));
    }

    /// Probes the paths of the plain or of the encrypted networks.
    async fn probe(&self, agent: &AgentHandle, is_encrypted: bool) {
        let session = agent.session();
        let mut probes = PathProbes::new(self.networks.clone(), is_encrypted);
        let mut next_probes = Instant::now();
        let mut logged = None;
        loop {
            // Only the managers can tell a lost peer from a faulty path, and they need some heartbeats for it.
            let asks = session.borrow().connected && Instant::now() >= next_probes;
            if asks {
                next_probes = Instant::now() + session.borrow().heartbeat_period * 2 / 5;
            }

            let error = probes
                .round(ROUND, asks)
                .await
                .err()
                .map(|failure| failure.message);
            if error.is_some() && error != logged {
                tracing::warn!(error, "cannot probe the data path, will try again");
            }
            logged = error;
            self.note_problems(&probes, is_encrypted);
            if is_encrypted {
                self.note_tunnel(&probes);
            }
        }
    }

    fn note_tunnel(&self, probes: &PathProbes) {
        let error = self.networks.tunnel_error();
        let passed = probes.passed_trial();
        let report = &mut self.state.lock().report;
        if report.tunnel_error != error || report.passed_trial != passed {
            report.tunnel_error = error;
            report.passed_trial = passed;
            self.changed.notify_one();
        }
    }

    fn note_problems(&self, probes: &PathProbes, is_encrypted: bool) {
        let faults = probes.faults();
        let taken = self.networks.taken_mesh_ports();
        let exemption = self.networks.exemption_warning().unwrap_or_default();
        let mut state = self.state.lock();
        let taken = taken
            .union(&state.withheld)
            .copied()
            .take(PORT_LIMIT)
            .collect();
        let report = &mut state.report;
        let reported = match is_encrypted {
            true => &mut report.faulty_tunnels,
            false => &mut report.faulty_paths,
        };
        if *reported != faults || report.taken_ports != taken || report.exemption != exemption {
            *reported = faults;
            report.taken_ports = taken;
            report.exemption = exemption;
            self.changed.notify_one();
        }
    }
}
