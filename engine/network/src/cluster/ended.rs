//! Ends the TCP connections that lead through a service's address or the routing mesh to a task that has ended.
//!
//! The kernel would keep sending their packets to the task's address, where nobody answers. A client that only writes,
//! such as a log driver, would then block for a quarter of an hour. Without the tracked connection, its next packet is
//! refused or reaches another task, which resets the connection. A task that was given up with its node counts as
//! ended. One that has only left the service keeps its connections: it may still answer.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use shoal_engine_sys::netlink::{NetlinkSocket, conntrack};
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::assignment::cluster_network::changes;
use shoal_proto::id::NetworkId;

use crate::state::core::Core;
use crate::state::{Endpoint, State, Target};
use crate::types::{ClusterNetwork, ClusterNetworkState};

const TCP: u8 = 6;

impl Core {
    /// Forgets the connections to the tasks of the `changed` networks that have ended since `old`.
    pub(crate) fn forget_ended_tasks(
        &self,
        old: &ClusterNetworkState,
        new: &ClusterNetworkState,
        changed: &BTreeSet<NetworkId>,
    ) {
        for (id, network) in new.networks.iter().filter(|(id, _)| changed.contains(id)) {
            let ended = old
                .networks
                .get(id)
                .map(|before| ended(before, network, &self.state.lock()));
            let Some(ended) = ended.filter(|ended| !ended.is_empty()) else {
                continue;
            };
            let ipv6 = ended
                .iter()
                .filter_map(|addr| network.record.ipv6_of(*addr))
                .map(IpAddr::from);
            let ended: BTreeSet<_> = ipv6
                .chain(ended.iter().copied().map(IpAddr::from))
                .collect();
            if network.record.ingress {
                let ended = ended.iter().map(|addr| self.mesh.address(*addr)).collect();
                forget(self.host.rules.lock().table.socket(), &ended);
                continue;
            }

            let is_here = |endpoint: &Endpoint| matches!(&endpoint.target, Target::Cluster { network, .. } if network == id);
            let clients: Vec<_> = {
                let state = self.state.lock();
                let records = state.records.values();
                let records = records.filter(|record| record.endpoints.iter().any(is_here));
                records
                    .filter_map(|record| state.live.get(&record.id).cloned())
                    .collect()
            };
            for client in clients {
                if let Some(table) = &mut client.kernel.lock().rules {
                    forget(table.socket(), &ended);
                }
            }
        }
    }
}

/// Returns the addresses of tasks that no living endpoint has any more. A new owner resets old connections itself.
fn ended(before: &ClusterNetwork, now: &ClusterNetwork, state: &State) -> BTreeSet<Ipv4Addr> {
    let derived = state.derived.get(&now.record.id);
    let owner_of = |addr| derived.and_then(|derived| derived.by_address.get(addr));
    changes(&before.endpoints, &now.endpoints)
        .filter_map(|(_, old, _)| old)
        .filter(|old| matches!(old.owner, EndpointOwner::Task(_)) && !old.lost)
        .filter(|old| owner_of(&old.addr).is_none_or(|owner| owner.lost))
        .map(|old| old.addr)
        .collect()
}

fn forget(socket: &mut NetlinkSocket, ended: &BTreeSet<IpAddr>) {
    let forgotten = conntrack::forget(socket, |connection| {
        connection.protocol == TCP
            && connection.destination != connection.answers_from
            && ended.contains(&connection.answers_from)
    });
    if let Err(error) = forgotten {
        tracing::warn!(%error, "could not reset TCP connections to tasks that have ended");
    }
}
