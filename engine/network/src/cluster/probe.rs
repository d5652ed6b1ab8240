//! Finds the tasks on overlay networks that have failed while no manager can tell.
//!
//! ## Design notes
//! The node sends ICMP echo requests through the overlay network. The kernel of the container answers them, so the
//! check covers the container, its host and the path, and needs no daemon on the other side. An endpoint that
//! stays silent leaves this node's DNS names and load balancers until it answers again.
//!
//! A firewall in a container may drop the requests. So a task leaves only if another task of its service
//! answers, and the containers of this node take turns as the sender.
//!
//! The node neither stores nor shares the result.

mod echo;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use shoal_engine_sys::netns::Namespace;
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::id::{NetworkId, NodeId};

use crate::error::Result;
use crate::mesh;
use crate::state::State;
use crate::state::core::Core;
use echo::Echo;
pub(crate) use tally::Tally;

/// Endpoints that get no traffic because they do not answer, by network.
pub(crate) type Silent = BTreeMap<NetworkId, BTreeSet<EndpointOwner>>;

/// The requests on one network that wait for their answers.
#[derive(Debug)]
pub(crate) struct Probes {
    network: NetworkId,
    echo: Echo,
    asked: Vec<(EndpointOwner, Ipv4Addr)>,
}

impl Core {
    /// Sends the requests of one round.
    pub(crate) fn send_probes(&self) -> Vec<Probes> {
        let mut state = self.state.lock();
        let Some(cluster) = state.cluster.clone() else {
            return Vec::new();
        };
        let due = state.tally.next_round(&cluster);
        let senders: Vec<_> = due.keys().map(|id| self.sender(&state, *id)).collect();
        drop(state);

        // A network without a sender is not judged. Its last container may have just ended.
        let sent = due
            .into_iter()
            .zip(senders)
            .map(|((network, asked), path)| {
                let echo = Echo::open(&Namespace::open(&path?).ok()?).ok()?;
                asked.iter().for_each(|(_, addr)| echo.ask(*addr));
                Some(Probes {
                    network,
                    echo,
                    asked,
                })
            });
        sent.flatten().collect()
    }

    /// Returns the path of the namespace from which this round's requests enter a network.
    fn sender(&self, state: &State, network: NetworkId) -> Option<PathBuf> {
        if state.cluster_network(network)?.record.ingress {
            return Some(mesh::router_path(&self.host));
        }

        let id = network.to_string();
        let sandboxes = state.on_network(&id);
        let live: Vec<_> = sandboxes
            .filter_map(|(record, _)| state.live.get(&record.id))
            .collect();
        let turn = state.tally.round().checked_rem(live.len())?;
        Some(live[turn].path.clone())
    }

    /// Reads the answers of a round, and sends traffic only to the endpoints that still answer.
    pub(crate) fn finish_probes(&self, round: Vec<Probes>) -> Result<()> {
        for probes in round {
            let answered = probes.echo.answers();
            let mut state = self.state.lock();
            for (owner, addr) in probes.asked {
                let has_answered = answered.contains(&addr);
                state.tally.note(probes.network, owner, has_answered);
            }
        }

        let state = self.state.lock();
        let cluster = state.cluster.as_ref();
        let silent = cluster.map(|cluster| state.tally.silent(cluster));
        drop(state);
        self.leave_out(silent.unwrap_or_default())
    }

    /// Forgets all results, so that only the managers decide which endpoints get traffic.
    pub(crate) fn forget_probes(&self) -> Result<()> {
        self.state.lock().tally = Tally::default();
        self.leave_out(Silent::new())
    }

    fn leave_out(&self, silent: Silent) -> Result<()> {
        let _applying = self.applying.lock();
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.silent, silent);
        let networks = before.keys().chain(state.silent.keys()).copied();
        let changed: BTreeSet<NetworkId> = networks
            .filter(|id| before.get(id) != state.silent.get(id))
            .collect();
        for network in changed.iter().filter_map(|id| state.cluster_network(*id)) {
            tracing::info!(
                network = network.record.name,
                silent = state
                    .silent
                    .get(&network.record.id)
                    .map_or(0, BTreeSet::len),
                "changed which addresses get no traffic because they do not answer"
            );
        }

        drop(state);
        self.choose_backends(&changed)
    }

    /// Sends no requests of the plain or the encrypted networks to these nodes, while a service has other backends.
    pub(crate) fn avoid_nodes(&self, is_encrypted: bool, blocked: BTreeSet<NodeId>) -> Result<()> {
        if self.state.lock().blocked[usize::from(is_encrypted)] == blocked {
            return Ok(());
        }

        let _applying = self.applying.lock();
        let mut state = self.state.lock();
        state.blocked[usize::from(is_encrypted)] = blocked;
        let all = state.derived.keys().copied().collect();
        drop(state);
        self.choose_backends(&all)
    }

    fn choose_backends(&self, networks: &BTreeSet<NetworkId>) -> Result<()> {
        let mut state = self.state.lock();
        networks.iter().for_each(|id| state.derive(*id));
        let mesh = state
            .joined_ingress()
            .is_some_and(|(_, mesh)| networks.contains(&mesh.record.id));
        drop(state);
        self.apply_backends(networks, mesh)
    }
}
