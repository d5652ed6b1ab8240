//! The nftables rules of the host and of containers, as plain values.
//!
//! ## Design notes
//! - Published ports work by destination NAT. Published ports of containers are elements of
//!   nftables maps. Each port of the routing mesh has a chain of its own. Publishing a port
//!   therefore changes one element or one chain.
//! - The virtual IP address of a service is translated in the network namespace of the client,
//!   before the packet leaves that namespace. The server therefore sees the client's own address,
//!   and only the client's node tracks the connection.
//! - Connections are distributed to the backends in turn. Different namespaces start with different
//!   backends (`rotation`). Otherwise the first connection of every client would go to the same
//!   backend.
//! - Overlay networks have no endpoint for a load balancer, which saves a hop and one address for
//!   each node. `network inspect` shows no `lb-NETWORK`, because nothing would have its address.
//! - Unlike in dockerd 28, the kernel also translates the connections of containers to published
//!   ports, so a closed `INPUT` chain does not cut them off. Those of other machines take a [`detour`] through it.

pub mod balancers;
pub mod bridge_sets;
pub mod detour;
pub(crate) mod firewalld;
pub mod host;
pub(crate) mod legacy;
pub(crate) mod members;
pub mod mesh;
mod names;
pub mod router;
pub mod sandbox;
pub mod way_back;

use std::net::IpAddr;

use shoal_engine_sys::nft::{Action, Datum, Match, Rule, Verdict};
use shoal_proto::spec::Protocol;

const PRIORITY_RAW: i32 = -300;
const PRIORITY_DESTINATION: i32 = -100;
pub(super) const PRIORITY_FILTER: i32 = 0;
const PRIORITY_SOURCE: i32 = 100;

/// Returns the protocol number for the IP header.
pub const fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
        Protocol::Sctp => 132,
    }
}

fn service_key(protocol: Protocol, port: u16) -> Vec<Datum> {
    vec![
        Datum::Protocol(protocol_number(protocol)),
        Datum::Port(port),
    ]
}

fn accept(matches: impl Into<Vec<Match>>) -> Rule {
    Rule::new(matches, Action::Verdict(Verdict::Accept))
}

fn jump(chain: &str) -> Action {
    Action::Verdict(Verdict::Jump(chain.to_owned()))
}

pub(super) fn discard(matches: impl Into<Vec<Match>>) -> Rule {
    Rule::new(matches, Action::Verdict(Verdict::Drop))
}

/// Distributes connections to the backends in turn. `rotation` selects the first backend. A single
/// backend needs no distribution.
///
/// Each action needs a rule of its own. When the kernel replaces a balancing rule, a packet that has already
/// entered the old chain finds the rule's map empty. The last action has no map, and takes such a packet.
fn balance(backends: &[impl Into<IpAddr> + Copy], rotation: u64, port: Option<u16>) -> Vec<Action> {
    let mut turned = Vec::from_iter(backends.iter().map(|addr| (*addr).into()));
    let start = usize::try_from(rotation % (backends.len().max(1) as u64)).unwrap_or(0);
    turned.rotate_left(start);

    let to_first = turned.first().map(|first| Action::Redirect(*first, port));
    let in_turn = (turned.len() > 1).then_some(Action::Balance(turned, port));
    in_turn.into_iter().chain(to_first).collect()
}
