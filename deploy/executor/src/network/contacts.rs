//! Remembers the private networks with which the host has had connections, so that no overlay network hides them.
//!
//! Each change of the result is written to the cluster's store. So the result names networks instead of machines, and
//! keeps them for a day, which also covers a nightly job.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::time::Instant;

const MEMORY: Duration = Duration::from_secs(25 * 3600);
/// Largest number of reported networks.
const LIMIT: usize = 64;
/// Prefix lengths of the reported networks. The first that keeps the limit is used.
const LENGTHS: [u8; 3] = [24, 20, 16];
/// The range that providers and VPNs use like a private one (RFC 6598).
const SHARED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The last sight of each network. The private ranges limit their number to 86,272.
#[derive(Debug, Default)]
pub(super) struct Contacts(BTreeMap<Ipv4Net, Instant>);

fn around(addr: Ipv4Addr, length: u8) -> Ipv4Net {
    Ipv4Net::new_assert(addr, length).trunc()
}

impl Contacts {
    /// Notes the present contacts, and returns the networks to report. Those that are `routed` are reported already.
    pub(super) fn update(
        &mut self,
        present: BTreeSet<Ipv4Addr>,
        routed: &[Ipv4Net],
        now: Instant,
    ) -> Vec<Ipv4Net> {
        let private = present
            .into_iter()
            .filter(|addr| addr.is_private() || SHARED.contains(addr));
        self.0
            .extend(private.map(|addr| (around(addr, LENGTHS[0]), now)));
        self.0.retain(|network, seen| {
            now.duration_since(*seen) < MEMORY && !routed.contains(network)
        });

        let mut networks = BTreeSet::new();
        for length in LENGTHS {
            networks = self
                .0
                .keys()
                .map(|one| around(one.addr(), length))
                .collect();
            if networks.len() <= LIMIT {
                break;
            }
        }
        networks.into_iter().take(LIMIT).collect()
    }
}

/// Adds the subnets of the host's bridges, whose routes a new subnet would replace in containers on both networks. Those
/// in 10.0.0.0/8, the usual pool, come first.
pub(super) fn with_bridges(mut contacted: Vec<Ipv4Net>, bridges: &[Ipv4Net]) -> Vec<Ipv4Net> {
    contacted.extend(
        Ipv4Net::aggregate(&bridges.to_vec())
            .into_iter()
            .take(LIMIT),
    );
    contacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_network_is_reported_for_a_day() {
        let mut contacts = Contacts::default();
        let routed = [
            "192.168.1.0/24".parse().unwrap(),
            "10.0.0.0/8".parse().unwrap(),
        ];
        let present = ["10.0.3.7", "10.0.3.8", "192.168.1.1", "203.0.113.5"]
            .map(|text| text.parse().unwrap());
        let now = Instant::now();
        let mut after = |hours: u64, present| {
            format!(
                "{:?}",
                contacts.update(present, &routed, now + Duration::from_secs(hours * 3600))
            )
        };

        assert_eq!(after(0, present.into()), "[10.0.3.0/24]");
        assert_eq!(after(24, BTreeSet::new()), "[10.0.3.0/24]");
        assert_eq!(after(26, BTreeSet::new()), "[]");
    }

    #[test]
    fn many_networks_are_reported_as_fewer_wide_ones() {
        let present = (0..200)
            .map(|third| Ipv4Addr::new(10, 5, third, 1))
            .collect();
        let reported = Contacts::default().update(present, &[], Instant::now());
        assert_eq!(reported.len(), 13);
        assert_eq!(reported[12].to_string(), "10.5.192.0/20");
    }
}
