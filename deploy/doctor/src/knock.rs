//! The check of the cluster's ports before machines join: each newcomer listens, and the other machines knock.
//!
//! ## Design notes
//! The sender judges a TCP port, and the listener a UDP port. An echo would fail at a firewall that keeps no state.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use shoal_proto::spec::Protocol;

use crate::blocked::Blocked;
use crate::finding::Finding;
use crate::firewall::{Firewall, Opening};

/// The first line of a listener.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listening {
    /// The address that the machine's daemon would advertise; `None` if it could choose none.
    pub addr: Option<IpAddr>,
    /// The ports that no other program holds.
    pub tcp: BTreeSet<u16>,
    pub udp: BTreeSet<u16>,
    pub firewalls: Vec<Firewall>,
}

/// The last line of a listener: the UDP ports at which datagrams have arrived, each with the sender's name.
pub type Heard = BTreeSet<(u16, String)>;

/// The order for one sender. It answers with the TCP addresses that accept no connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Knocks {
    pub sender: String,
    pub tcp: Vec<SocketAddr>,
    pub udp: Vec<SocketAddr>,
}

/// A newcomer, or a member with the TCP ports of its daemon.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    pub name: String,
    pub ports: Listening,
    pub heard: Heard,
}

impl Machine {
    fn at(&self, ports: &BTreeSet<u16>) -> Vec<SocketAddr> {
        let at = |port: &u16| Some(SocketAddr::new(self.ports.addr?, *port));
        ports.iter().filter_map(at).collect()
    }
}

impl Knocks {
    /// Returns the order to knock at all ports of the other machines.
    pub fn at(machines: &[Machine], sender: &str) -> Self {
        let others = || machines.iter().filter(|one| one.name != sender);
        Self {
            sender: sender.to_owned(),
            tcp: others().flat_map(|one| one.at(&one.ports.tcp)).collect(),
            udp: others().flat_map(|one| one.at(&one.ports.udp)).collect(),
        }
    }
}

/// Returns one finding for each machine that a sender has not reached. `trials` has each order with its answer.
pub fn check(
    machines: &[Machine],
    trials: &[(Knocks, Vec<SocketAddr>)],
    opening: &Opening,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for machine in machines {
        let mut blocked = None::<Blocked>;
        for (knocks, failed) in trials {
            let sender = &knocks.sender;
            for addr in machine.at(&machine.ports.tcp) {
                if failed.contains(&addr) {
                    blocked
                        .get_or_insert_default()
                        .add(Protocol::Tcp, addr.port(), sender);
                }
            }
            for addr in machine.at(&machine.ports.udp) {
                let has_arrived = machine.heard.contains(&(addr.port(), sender.clone()));
                if knocks.udp.contains(&addr) && !has_arrived {
                    blocked
                        .get_or_insert_default()
                        .add(Protocol::Udp, addr.port(), sender);
                }
            }
        }
        if let Some(blocked) = blocked {
            let cure = opening.command(&machine.ports.firewalls);
            findings.push(blocked.finding(&machine.name, cure));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::assert_only;

    fn machine(name: &str, number: u8, heard: &str) -> Machine {
        Machine {
            name: name.to_owned(),
            ports: Listening {
                addr: Some(IpAddr::from([10, 0, 0, number])),
                tcp: BTreeSet::from([7946]),
                udp: BTreeSet::from([4789]),
                firewalls: vec![Firewall::Ufw],
            },
            heard: Heard::from([(4789, heard.to_owned())]),
        }
    }

    #[test]
    fn a_failed_dial_and_a_lost_datagram_make_one_finding() {
        let opening = Opening {
            nodes: BTreeSet::from([1, 2].map(|number| IpAddr::from([10, 0, 0, number]))),
            tcp: BTreeSet::from([7946]),
            ..Opening::default()
        };
        let mut machines = [machine("a", 1, "b"), machine("b", 2, "a")];
        let mut trials = ["a", "b"].map(|sender| (Knocks::at(&machines, sender), Vec::new()));
        assert_eq!(check(&machines, &trials, &opening), []);

        machines[1].heard.clear();
        trials[0].1 = trials[0].0.tcp.clone();
        let found = check(&machines, &trials, &opening);
        assert_only(
            &found,
            "port-blocked",
            "for node in 10.0.0.1 10.0.0.2; do ufw",
        );
        assert_eq!(found[0].object.name, "b");
        assert_eq!(
            found[0].detail,
            "TCP port 7946 from a; UDP port 4789 from a"
        );
    }
}
