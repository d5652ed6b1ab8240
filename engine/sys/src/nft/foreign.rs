//! Lets forwarded packets of containers pass the firewall chains of other programs.
//!
//! ## Design notes
//! - A packet must pass all chains of a hook. A packet that Shoal's own chain accepts is still
//!   dropped if the chain of another program drops it. Docker and ufw drop all forwarded packets by
//!   default. The images of some clouds, and firewalld, end their chain with a rule that rejects them.
//! - Shoal therefore adds rules at the end of such chains, before their [`ending`]. These
//!   rules accept the packets of Shoal's links. Explicit rules of the chain's owner still come first, so
//!   only the default is overridden.
//! - Each added rule carries a comment, by which Shoal finds the rule again.
//! - Listing a chain takes longer with each network. The rules of a new link are therefore added without a
//!   listing if no other program has changed nftables since the last one.

pub mod ending;
mod rule;
pub mod user_chain;

use std::collections::BTreeSet;

use self::ending::{Effect, is_comment_of_shoal};
use super::expression::interface_bytes;
use super::{Table, wire};
use crate::ip::IpVersion;
use crate::netlink::{
    NLM_F_APPEND, NLM_F_CREATE, NetlinkError, NetlinkSocket, Request, attribute, text_of, u32_of,
};

const HOOK_INPUT: u32 = 1;
const HOOK_FORWARD: u32 = 2;
const POLICY_DROP: u32 = 0;
const INET: u8 = 1;
const IPV4: u8 = 2;
const IPV6: u8 = 10;
const FAMILIES: [u8; 3] = [INET, IPV4, IPV6];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ChainRef {
    family: u8,
    table: String,
    chain: String,
}

impl ChainRef {
    /// Returns the name of the chain in the commands of `nft`.
    fn name(&self) -> String {
        let family = match self.family {
            INET => "inet",
            IPV6 => "ip6",
            _ => "ip",
        };
        format!("{family} {} {}", self.table, self.chain)
    }
}

/// A rule in the chain of another program.
#[derive(Debug)]
struct Listed {
    handle: u64,
    comment: Option<String>,
    effect: Effect,
}

/// The position of Shoal's rules in a chain that refuses packets by default.
#[derive(Debug)]
struct Position {
    chain: ChainRef,
    /// Handle of the first rule of the chain's ending; `None` if only the policy refuses packets.
    before: Option<u64>,
}

/// The result of a successful call of [`accept_forwarding`].
#[derive(Debug)]
pub(super) struct Accepted {
    /// Value of [`Table::other_transactions`] before the chains were listed.
    other_transactions: u32,
    skipped: String,
    links: Links,
    positions: Vec<Position>,
}

/// The links whose packets pass the chains of each family.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    pub ipv4: BTreeSet<String>,
    pub ipv6: BTreeSet<String>,
    /// Links for chains of the family `inet`, where a rule lets both IP versions pass.
    pub both: BTreeSet<String>,
}

impl Links {
    fn of(&self, family: u8) -> &BTreeSet<String> {
        match family {
            IPV4 => &self.ipv4,
            IPV6 => &self.ipv6,
            _ => &self.both,
        }
    }
}

/// Updates the rules that accept forwarded packets of `links` in chains of other programs. Only
/// chains that refuse packets by default are changed. Rules for links that are no longer in `links`
/// are removed.
///
/// `table` is the daemon's own table, which is not changed. Its name distinguishes the rules of this
/// daemon from those of other daemons on the host. Tables with the name `skipped` are not changed either.
/// Returns the number of changed rules.
///
/// # Errors
/// Some programs let nobody else change their tables. The other chains are changed nevertheless.
pub fn accept_forwarding(
    table: &mut Table,
    links: &Links,
    skipped: &str,
) -> Result<usize, NetlinkError> {
    let other_transactions = table.other_transactions()?;
    let is_current = |known: &Accepted| {
        known.other_transactions == other_transactions && known.skipped == skipped
    };
    // A call without new links always lists the chains, so that it repairs every difference.
    let only_lacks_links = |known: &Accepted| {
        let is_kept = |family: &u8| known.links.of(*family).is_subset(links.of(*family));
        known.links != *links && FAMILIES.iter().all(is_kept)
    };
    match table.accepted.take() {
        Some(known) if is_current(&known) && only_lacks_links(&known) => {
            accept_new_links(table, known, links)
        }
        _ => {
            let accepted = Accepted {
                other_transactions,
                skipped: skipped.to_owned(),
                links: links.clone(),
                positions: Vec::new(),
            };
            accept_in_all_chains(table, accepted)
        }
    }
}

/// Returns the chains in which the last call of [`accept_forwarding`] has left rules, and which dockerd would not
/// have changed. They are named as in the commands of `nft`.
pub fn opened_chains(table: &Table) -> &BTreeSet<String> {
    &table.opened
}

fn unusual_chains(accepted: &Accepted) -> BTreeSet<String> {
    let positions = accepted
        .positions
        .iter()
        .filter(|position| !accepted.links.of(position.chain.family).is_empty());
    positions
        .map(|position| &position.chain)
        .filter(|found| {
            found.family == INET || (&*found.table, &*found.chain) != ("filter", "FORWARD")
        })
        .map(ChainRef::name)
        .collect()
}

/// Returns the chains of other programs that may refuse packets for the host, named as in the commands of `nft`. The
/// tables of Shoal's daemons do not count.
pub fn input_filters(socket: &mut NetlinkSocket) -> Result<Vec<String>, NetlinkError> {
    let mut names = Vec::new();
    for (found, drops) in base_chains(socket, HOOK_INPUT)? {
        if found.table.starts_with("shoal") {
            continue;
        }
        let mut read = |chain: &str| effects_of(socket, &found, chain);
        if drops || ending::may_refuse(&found.chain, &mut read)? {
            names.push(found.name());
        }
    }
    Ok(names)
}

/// Returns the effects of the rules of a chain in the table of `beside`.
fn effects_of(
    socket: &mut NetlinkSocket,
    beside: &ChainRef,
    chain: &str,
) -> Result<Vec<Effect>, NetlinkError> {
    let found = ChainRef {
        chain: chain.to_owned(),
        ..beside.clone()
    };
    let rules = rules_of(socket, &found)?;
    Ok(rules.into_iter().map(|rule| rule.effect).collect())
}

/// Adds the rules of those `links` that are not `known`. Returns the number of added rules.
fn accept_new_links(
    table: &mut Table,
    mut known: Accepted,
    links: &Links,
) -> Result<usize, NetlinkError> {
    let mut messages = Vec::new();
    for position in &known.positions {
        let family = position.chain.family;
        let new = links.of(family).difference(known.links.of(family));
        messages.extend(missing_rules(table.name(), position, new, &BTreeSet::new()));
    }

    let count = change(table, messages)?;
    known.links.clone_from(links);
    table.opened = unusual_chains(&known);
    table.accepted = Some(known);
    Ok(count)
}

/// Lists and corrects all chains, and records their positions in `accepted`.
fn accept_in_all_chains(table: &mut Table, mut accepted: Accepted) -> Result<usize, NetlinkError> {
    let mut result = Ok(0);
    let owner = table.name().to_owned();
    for (found, drops) in base_chains(table.socket(), HOOK_FORWARD)? {
        if found.table == owner || found.table == accepted.skipped {
            continue;
        }
        let links = accepted.links.of(found.family);
        match accept_in_chain(table, (found, drops), links) {
            Ok((changed, position)) => {
                accepted.positions.extend(position);
                result = result.map(|count| count + changed);
            }
            Err(error) => result = result.and(Err(error)),
        }
    }

    table.opened = unusual_chains(&accepted);
    table.accepted = result.is_ok().then_some(accepted);
    result
}

/// Updates the rules in one chain. The flag beside the chain tells whether its policy drops packets.
///  Returns the number of changed rules, and their
/// position if the chain needs them.
fn accept_in_chain(
    table: &mut Table,
    (found, drops): (ChainRef, bool),
    links: &BTreeSet<String>,
) -> Result<(usize, Option<Position>), NetlinkError> {
    let mut messages = Vec::new();
    let owner = table.name().to_owned();
    let rules = rules_of(table.socket(), &found)?;
    let effect = |rule: &Listed| match rule.comment.as_deref().is_some_and(is_comment_of_shoal) {
        true => Effect::None,
        false => rule.effect.clone(),
    };
    let mut read = |chain: &str| effects_of(table.socket(), &found, chain);
    let place = ending::place(&Vec::from_iter(rules.iter().map(effect)), drops, &mut read)?;
    // No firewall has its default there. These chains are written to guard what dockerd accepts in `filter`.
    let place = place.filter(|_| !matches!(found.table.as_str(), "mangle" | "security"));
    // Most chains have no rules of the daemon.
    let wanted = std::cell::LazyCell::new(|| {
        BTreeSet::from_iter(links.iter().flat_map(|link| comments(&owner, link)))
    });
    let mut have = BTreeSet::new();
    for (position, rule) in rules.iter().enumerate() {
        let Some(comment) = rule.comment.as_ref().filter(|_| is_rule_of(rule, &owner)) else {
            continue;
        };
        let is_wanted = place
            .as_ref()
            .is_some_and(|place| place.contains(&position))
            && wanted.contains(comment);
        if !is_wanted || !have.insert(comment) {
            messages.push(remove_rule(&found, rule.handle));
        }
    }

    let position = place.map(|place| Position {
        chain: found,
        before: rules.get(place.end).map(|rule| rule.handle),
    });
    if let Some(position) = &position {
        messages.extend(missing_rules(&owner, position, links, &have));
    }
    Ok((change(table, messages)?, position))
}

/// Returns the requests that add the rules of `links`, except those whose comments are in `have`.
fn missing_rules<'a>(
    owner: &str,
    position: &Position,
    links: impl IntoIterator<Item = &'a String>,
    have: &BTreeSet<&String>,
) -> Vec<Request> {
    let mut messages = Vec::new();
    for link in links {
        for (comment, input) in comments(owner, link).into_iter().zip([true, false]) {
            if !have.contains(&comment) {
                messages.push(accept_rule(position, link, input, &comment));
            }
        }
    }
    messages
}

/// Executes the requests, if there are any, and returns their number.
fn change(table: &mut Table, messages: Vec<Request>) -> Result<usize, NetlinkError> {
    let count = messages.len();
    if count > 0 {
        table.change_others(messages)?;
    }
    Ok(count)
}

/// Returns the number that the kernel gave to the table `name` of the family `inet`, or `None` if there is
/// no such table. A table that is created again gets another number.
pub fn table_handle(socket: &mut NetlinkSocket, name: &str) -> Result<Option<u64>, NetlinkError> {
    let request = message(INET, wire::GETTABLE, 0, format!("find table {name}")).attr_str(1, name);
    let answer = match socket.get(&request) {
        Err(error) if error.missing() => return Ok(None),
        answer => answer?,
    };

    let handle = attribute(answer.body.get(4..).unwrap_or(&[]), 4);
    Ok(handle
        .and_then(|value| value.first_chunk::<8>())
        .map(|bytes| u64::from_be_bytes(*bytes)))
}

/// Returns whether a table of iptables is known to have this chain.
pub fn has_chain(socket: &mut NetlinkSocket, table: &str, chain: &str) -> bool {
    let request = message(IPV4, wire::GETCHAIN, 0, format!("find chain {chain}"));
    socket
        .get(&request.attr_str(1, table).attr_str(3, chain))
        .is_ok()
}

/// Drops forwarded packets that no rule accepts, as `iptables --policy FORWARD DROP` does. Other programs
/// then accept their packets with rules in the same chain.
///
/// # Errors
/// The kernel refuses the change.
pub fn drop_forwarded(socket: &mut NetlinkSocket, version: IpVersion) -> Result<(), NetlinkError> {
    let [table, chain] = create_forward_chain(version, Some(POLICY_DROP));
    socket.transact(&[wire::begin(0), table, chain, wire::end()])
}

/// Returns the requests that create the chain `FORWARD` of iptables unless it exists, and set its policy.
fn create_forward_chain(version: IpVersion, policy: Option<u32>) -> [Request; 2] {
    let create = |kind, what: &str| message(version.family(), kind, NLM_F_CREATE, what.to_owned());
    let table = create(wire::NEWTABLE, "create table filter").attr_str(1, "filter");
    let mut chain = create(wire::NEWCHAIN, "set up chain FORWARD")
        .attr_str(1, "filter")
        .attr_str(3, "FORWARD")
        .attr_str(7, "filter");
    chain.put_nest(4, |hook| {
        hook.put_be32(1, HOOK_FORWARD);
        hook.put_be32(2, 0);
    });
    if let Some(policy) = policy {
        chain.put_be32(5, policy);
    }
    [table, chain]
}

/// Returns whether `owner` has added the rule for one of its links.
fn is_rule_of(rule: &Listed, owner: &str) -> bool {
    let rest = rule
        .comment
        .as_deref()
        .and_then(|text| text.strip_prefix(owner));
    rest.is_some_and(|rest| rest.starts_with(' '))
}

fn comments(owner: &str, link: &str) -> [String; 2] {
    [format!("{owner} from {link}"), format!("{owner} to {link}")]
}

fn message(family: u8, kind: u16, flags: u16, what: String) -> Request {
    Request::new(kind, flags, what).body(&[family, 0, 0, 0])
}

fn be32(value: &[u8]) -> u32 {
    u32::from_be(u32_of(value))
}

/// Returns the chains of a hook, each with the information whether its policy drops packets.
fn base_chains(
    socket: &mut NetlinkSocket,
    hook_number: u32,
) -> Result<BTreeSet<(ChainRef, bool)>, NetlinkError> {
    let mut chains = BTreeSet::new();
    for family in FAMILIES {
        for answer in socket.dump(&message(
            family,
            wire::GETCHAIN,
            0,
            "list chains".to_owned(),
        ))? {
            let body = answer.body.get(4..).unwrap_or(&[]);
            let find = |wanted| attribute(body, wanted);

            let Some(hook) = find(4) else { continue };
            let number = attribute(hook, 1).map(be32);
            let policy = find(5).map(be32);
            if number == Some(hook_number) {
                let text = |kind| find(kind).map(text_of).unwrap_or_default();
                let chain = ChainRef {
                    family,
                    table: text(1),
                    chain: text(3),
                };
                chains.insert((chain, policy == Some(POLICY_DROP)));
            }
        }
    }

    Ok(chains)
}

/// Returns the rules of a chain in their order.
fn rules_of(socket: &mut NetlinkSocket, found: &ChainRef) -> Result<Vec<Listed>, NetlinkError> {
    let request = message(
        found.family,
        wire::GETRULE,
        0,
        format!("list rules of {}", found.table),
    )
    .attr_str(1, &found.table)
    .attr_str(2, &found.chain);
    let mut rules = Vec::new();
    for answer in socket.dump(&request)? {
        let body = answer.body.get(4..).unwrap_or(&[]);
        let find = |wanted| attribute(body, wanted);
        if find(2).map(text_of).as_deref() != Some(found.chain.as_str()) {
            continue;
        }

        let comment = match find(7) {
            Some([0, _, comment @ ..]) => Some(text_of(comment)),
            _ => find(4).and_then(rule::comment_of_iptables),
        };
        rules.push(Listed {
            handle: find(3)
                .and_then(|value| value.first_chunk::<8>())
                .map_or(0, |bytes| u64::from_be_bytes(*bytes)),
            comment,
            effect: find(4).map_or(Effect::None, rule::effect),
        });
    }

    Ok(rules)
}

fn remove_rule(found: &ChainRef, handle: u64) -> Request {
    message(
        found.family,
        wire::DELRULE,
        0,
        format!("remove rule {handle} of {}", found.chain),
    )
    .attr_str(1, &found.table)
    .attr_str(2, &found.chain)
    .attr(3, &handle.to_be_bytes())
}

/// Returns a request that adds a rule.
fn accept_rule(position: &Position, link: &str, input: bool, comment: &str) -> Request {
    let Position {
        chain: found,
        before,
    } = position;
    let what = format!("accept link {link} in {}", found.chain);
    let append = if before.is_none() { NLM_F_APPEND } else { 0 };
    let mut request = message(found.family, wire::NEWRULE, NLM_F_CREATE | append, what)
        .attr_str(1, &found.table)
        .attr_str(2, &found.chain);
    if let Some(handle) = before {
        request = request.attr(6, &handle.to_be_bytes());
    }
    request.put_nest(4, |list| {
        list.put_nest(1, |element| {
            element.put_str(1, "meta");
            element.put_nest(2, |attrs| {
                attrs.put_be32(2, if input { 6 } else { 7 });
                attrs.put_be32(1, 1);
            });
        });

        list.put_nest(1, |element| {
            element.put_str(1, "cmp");
            element.put_nest(2, |attrs| {
                attrs.put_be32(1, 1);
                attrs.put_be32(2, 0);
                attrs.put_nest(3, |data| data.put(1, &interface_bytes(link)));
            });
        });

        put_verdict(list, |verdict| verdict.put_be32(1, rule::VERDICT_ACCEPT));
    });
    put_comment(&mut request, comment);
    request
}

/// Adds an expression that sets a verdict, whose attributes `fill` writes.
fn put_verdict(expressions: &mut Request, fill: impl FnOnce(&mut Request)) {
    expressions.put_nest(1, |element| {
        element.put_str(1, "immediate");
        element.put_nest(2, |attrs| {
            attrs.put_be32(1, 0);
            attrs.put_nest(2, |data| data.put_nest(2, fill));
        });
    });
}

fn put_comment(rule: &mut Request, comment: &str) {
    let mut userdata = vec![0, u8::try_from(comment.len() + 1).unwrap_or(u8::MAX)];
    userdata.extend_from_slice(comment.as_bytes());
    userdata.push(0);
    rule.put(7, &userdata);
}
