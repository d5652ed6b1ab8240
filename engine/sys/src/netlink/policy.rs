//! Policy routing: rules that select a routing table for a packet, and the routes of such tables.
//!
//! Rules and routes carry a protocol number of their own, so the lists leave out those of other programs.

use std::net::IpAddr;

use super::address::Route;
use super::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkError, NetlinkSocket, Request, attribute,
    u32_of,
};
use crate::ip::{IpVersion, from_octets, octets};

const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;
const RTM_NEWRULE: u16 = 32;
const RTM_DELRULE: u16 = 33;
const RTM_GETRULE: u16 = 34;
const FRA_SRC: u16 = 2;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_PROTOCOL: u16 = 21;
const FR_ACT_TO_TBL: u8 = 1;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_TABLE: u16 = 15;
const RT_SCOPE_LINK: u8 = 253;
const RTN_UNICAST: u8 = 1;
/// A number that the kernel's list of routing protocols leaves free.
const PROTOCOL: u8 = 115;
/// Length of the fixed part of a message about a rule or a route.
const HEAD: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// A route in the table with this number.
    Route(u32, Route),
    Rule(Rule),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub version: IpVersion,
    /// The kernel tries low numbers first. The rule for the main table has 32766.
    pub priority: u32,
    /// Source address of the packets; `None` matches all.
    pub source: Option<IpAddr>,
    /// Mark of the packets; `None` matches all.
    pub mark: Option<u32>,
    pub table: u32,
}

/// Returns a request that adds a rule or a route.
pub fn add(entry: Entry) -> Request {
    match entry {
        Entry::Route(table, route) => route_request(
            RTM_NEWROUTE,
            NLM_F_CREATE | NLM_F_REPLACE,
            "add",
            table,
            route,
        ),
        Entry::Rule(rule) => rule_request(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, "add", rule),
    }
}

/// Returns a request that removes a rule or a route.
pub fn remove(entry: Entry) -> Request {
    match entry {
        Entry::Route(table, route) => route_request(RTM_DELROUTE, 0, "remove", table, route),
        Entry::Rule(rule) => rule_request(RTM_DELRULE, 0, "remove", rule),
    }
}

/// Returns the rules and routes of one IP version that [`add`] has created.
pub fn list(socket: &mut NetlinkSocket, version: IpVersion) -> Result<Vec<Entry>, NetlinkError> {
    let mut head = [0; HEAD];
    head[0] = version.family();
    let rules = socket.dump(&Request::new(RTM_GETRULE, 0, "list routing rules").body(&head))?;
    let routes = socket.dump(&Request::new(RTM_GETROUTE, 0, "list routes").body(&head))?;

    let rules = rules
        .iter()
        .filter_map(|one| parse_rule(version, &one.body));
    let routes = routes
        .iter()
        .filter_map(|one| parse_route(version, &one.body));
    Ok(rules.chain(routes).collect())
}

fn rule_request(kind: u16, flags: u16, verb: &str, rule: Rule) -> Request {
    let mut head = [0; HEAD];
    head[0] = rule.version.family();
    head[2] = rule.source.map_or(0, |_| rule.version.bits());
    head[7] = FR_ACT_TO_TBL;

    let what = format!("{verb} the routing rule for table {}", rule.table);
    let mut request = Request::new(kind, flags, what)
        .body(&head)
        .attr_u32(FRA_PRIORITY, rule.priority)
        .attr_u32(FRA_TABLE, rule.table)
        .attr(FRA_PROTOCOL, &[PROTOCOL]);
    if let Some(source) = rule.source {
        request.put(FRA_SRC, &octets(source));
    }
    if let Some(mark) = rule.mark {
        request.put_u32(FRA_FWMARK, mark);
    }
    request
}

fn route_request(kind: u16, flags: u16, verb: &str, table: u32, route: Route) -> Request {
    let mut head = [0; HEAD];
    head[0] = IpVersion::of(route.destination).family();
    head[1] = route.prefix_len;
    head[5] = PROTOCOL;
    head[6] = route.gateway.map_or(RT_SCOPE_LINK, |_| 0);
    head[7] = RTN_UNICAST;

    let what = format!("{verb} route {} of table {table}", route.net());
    let mut request = Request::new(kind, flags, what)
        .body(&head)
        .attr_u32(RTA_TABLE, table)
        .attr_u32(RTA_OIF, route.link);
    if route.prefix_len > 0 {
        request.put(RTA_DST, &octets(route.destination));
    }
    if let Some(gateway) = route.gateway {
        request.put(RTA_GATEWAY, &octets(gateway));
    }
    request
}

fn parse_rule(version: IpVersion, body: &[u8]) -> Option<Entry> {
    let (head, rest) = body.split_at_checked(HEAD)?;
    if head[0] != version.family() || attribute(rest, FRA_PROTOCOL)? != [PROTOCOL] {
        return None;
    }

    Some(Entry::Rule(Rule {
        version,
        priority: u32_of(attribute(rest, FRA_PRIORITY)?),
        source: attribute(rest, FRA_SRC).and_then(from_octets),
        mark: attribute(rest, FRA_FWMARK).map(u32_of),
        table: u32_of(attribute(rest, FRA_TABLE)?),
    }))
}

fn parse_route(version: IpVersion, body: &[u8]) -> Option<Entry> {
    let (head, rest) = body.split_at_checked(HEAD)?;
    if head[0] != version.family() || head[5] != PROTOCOL {
        return None;
    }

    let destination = attribute(rest, RTA_DST).and_then(from_octets);
    let route = Route {
        destination: destination.unwrap_or(version.unspecified()),
        prefix_len: head[1],
        gateway: attribute(rest, RTA_GATEWAY).and_then(from_octets),
        link: u32_of(attribute(rest, RTA_OIF)?),
    };
    Some(Entry::Route(u32_of(attribute(rest, RTA_TABLE)?), route))
}
