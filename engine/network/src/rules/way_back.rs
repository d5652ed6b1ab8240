//! The rules and routes by which a task answers outside clients through the node that they have asked.
//!
//! ## Design notes
//! - The source MAC address of a packet names the router of the node through which it has entered the mesh. The task
//!   stores a mark for that router in the connection, and a routing table for each mark leads back to the router.
//!   Foreign addresses therefore appear only inside the overlay, where no cloud's source check drops them.
//! - Each packet sets the mark again. A client that reaches the task through two nodes with the same port gets the
//!   answers through the later one.
//! - The kernel chooses a route before the mark is set. So one more rule gives packets from the task's mesh address
//!   the MTU of the mesh, and a last one serves tasks without a default route.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{Route, default_route};
use shoal_engine_sys::netlink::policy::{self, Entry};
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set,
};

use super::{PRIORITY_DESTINATION, PRIORITY_FILTER, accept};
use crate::addresses::mac_of;

const PRIORITY_MARKING: i32 = -150;
/// Priorities of the routing rules. The first two precede those that VPNs add, and the last follows the main table.
const BY_MARK: u32 = 100;
const BY_SOURCE: u32 = 101;
const LAST_RESORT: u32 = 40_000;

const ENTRY_NODES: &str = "entry_nodes";
const ENTRY_MARKS: &str = "entry_marks";

/// The way back of one task, for one IP version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WayBack {
    /// Name of the task's link to the routing mesh.
    pub link: String,
    /// The task's address on that link, with the prefix length of its subnet.
    pub addr: IpNet,
    /// The other subnets of the mesh in this IP version.
    pub other_subnets: Vec<IpNet>,
    /// The task's address on the link of its default route; `None` without such a route.
    pub default_source: Option<IpAddr>,
    /// The routers of all nodes, beginning with that of this node: each with its IPv4 address, and with its address
    /// of this version.
    pub routers: Vec<(Ipv4Addr, IpAddr)>,
}

/// Returns the mark of a router, which is also the number of its routing table.
fn mark_of(router: Ipv4Addr) -> u32 {
    router.into()
}

impl WayBack {
    pub fn version(&self) -> IpVersion {
        IpVersion::of(self.addr.addr())
    }

    /// Adds the nftables rules to a ruleset of the same version.
    pub(super) fn add_rules(&self, ruleset: &mut Ruleset) {
        let routers = || self.routers.iter().map(|(router, _)| *router);
        let mark = |router| vec![Datum::Mark(mark_of(router))];
        let by_mac = routers().map(|router| (vec![Datum::Mac(mac_of(router))], mark(router)));
        ruleset.set(ENTRY_NODES, Set::map(&[Kind::Mac], &[Kind::Mark], by_mac));
        ruleset.set(ENTRY_MARKS, Set::of(&[Kind::Mark], routers().map(mark)));

        let store = Action::MarkConnection(vec![Field::SourceMac], ENTRY_NODES.to_owned());
        let rules = vec![Rule::new(self.outside_clients(), store)];
        let chain = Chain::base(Purpose::Filter, Hook::Prerouting, PRIORITY_MARKING, rules);
        ruleset.chain("client_arrives", chain);

        let is_marked = Match::In(vec![Field::ConnectionMark], ENTRY_MARKS.to_owned());
        let rules = vec![Rule::new([is_marked], Action::MarkPacket)];
        let chain = Chain::base(Purpose::Route, Hook::Output, PRIORITY_MARKING, rules);
        ruleset.chain("client_answers", chain);

        self.add_datagram_rule(ruleset);
        self.refuse_new_connections(ruleset);
    }

    fn subnets(&self) -> impl Iterator<Item = IpNet> {
        std::iter::once(self.addr).chain(self.other_subnets.iter().copied())
    }

    fn outside_clients(&self) -> Vec<Match> {
        let outside = self
            .subnets()
            .map(|one| Match::NotSubnet(Field::Source, one.network(), one.prefix_len()));
        std::iter::once(Match::Interface(Field::Input, self.link.clone()))
            .chain(outside)
            .collect()
    }

    /// A UDP server that listens on all addresses answers from the address of its default route. Unless the request
    /// was sent to that address, the kernel takes the answer for a new connection.
    fn add_datagram_rule(&self, ruleset: &mut Ruleset) {
        let Some(source) = self.default_source else {
            return;
        };
        let mut matches = self.outside_clients();
        matches.push(Match::Protocol(17));
        let rules = vec![Rule::new(matches, Action::Redirect(source, None))];
        let chain = Chain::base(
            Purpose::Nat,
            Hook::Prerouting,
            PRIORITY_DESTINATION + 2,
            rules,
        );
        ruleset.chain("client_datagrams", chain);
    }

    /// The routers drop new connections in silence. A program has to learn at once that the last resort leads
    /// nowhere, so that it tries the other IP version.
    fn refuse_new_connections(&self, ruleset: &mut Ruleset) {
        let to_mesh = || Match::Interface(Field::Output, self.link.clone());
        let rules = vec![
            accept([Match::Established]),
            Rule::new([to_mesh(), Match::Protocol(6)], Action::Reset),
            Rule::new([to_mesh(), Match::Protocol(17)], Action::Reject),
        ];
        let chain = Chain::base(Purpose::Filter, Hook::Output, PRIORITY_FILTER + 1, rules);
        ruleset.chain("client_only", chain);
    }

    /// Returns the routing rules and their routes. `link` is the index of the task's link to the mesh.
    pub fn entries(&self, link: u32) -> BTreeSet<Entry> {
        let rule = |priority, source, mark, table| {
            Entry::Rule(policy::Rule {
                version: self.version(),
                priority,
                source,
                mark,
                table,
            })
        };

        let mut entries = BTreeSet::new();
        for (router, gateway) in &self.routers {
            let mark = mark_of(*router);
            entries.insert(Entry::Route(mark, default_route(*gateway, link)));
            entries.insert(rule(BY_MARK, None, Some(mark), mark));
        }
        if let Some((nearest, _)) = self.routers.first() {
            let table = mark_of(*nearest);
            let routes = self.subnets().map(|subnet| Route::direct(link, subnet));
            entries.extend(routes.map(|route| Entry::Route(table, route)));
            entries.insert(rule(BY_SOURCE, Some(self.addr.addr()), None, table));
            entries.insert(rule(LAST_RESORT, None, None, table));
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn way(routers: &[u8]) -> WayBack {
        let routers = routers.iter().map(|last| Ipv4Addr::new(10, 0, 0, *last));
        WayBack {
            link: "eth0".to_owned(),
            addr: "10.0.0.9/24".parse().unwrap(),
            other_subnets: Vec::new(),
            default_source: "172.18.0.3".parse().ok(),
            routers: routers.map(|addr| (addr, addr.into())).collect(),
        }
    }

    fn ruleset(way: &WayBack) -> Ruleset {
        let mut ruleset = Ruleset::new(way.version());
        way.add_rules(&mut ruleset);
        ruleset
    }

    #[test]
    fn answers_carry_the_mark_of_the_entry_node() {
        crate::golden::check("way-back.nft", &ruleset(&way(&[3, 2])).to_text("shoal"));
    }

    #[test]
    fn a_new_node_adds_one_rule_and_one_route() {
        let before = way(&[3, 2]);
        let after = way(&[3, 2, 4]);
        assert_eq!(ruleset(&before).chains, ruleset(&after).chains);
        assert!(before.entries(7).is_subset(&after.entries(7)));
        assert_eq!(after.entries(7).len(), before.entries(7).len() + 2);
    }

    #[test]
    fn every_rule_selects_a_table_with_a_default_route() {
        let entries = way(&[3, 2]).entries(7);
        for entry in &entries {
            let Entry::Rule(rule) = entry else { continue };
            let gateway = Ipv4Addr::from(rule.mark.unwrap_or(0x0a00_0003));
            assert!(entries.contains(&Entry::Route(rule.table, default_route(gateway, 7))));
        }
    }
}
