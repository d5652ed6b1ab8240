//! The chain `DOCKER-USER`, where administrators keep their rules for forwarded packets.
//!
//! ## Design notes
//! - Firewall scripts, fail2ban and ufw-docker add rules to this chain, and expect the daemon to create it and to
//!   jump to it from `FORWARD`. Without the jump, their rules would be accepted and protect nothing.
//! - Packets must pass the chain only once, because its rules may count them. The jump of dockerd or of a script
//!   therefore replaces that of Shoal, which is known by its comment.
//! - As in dockerd, a start of the daemon makes the jump the first rule. Later, other programs may take this place;
//!   some of them would take it back again and again.
//! - A chain with rules outlasts the daemon. These rules may accept the packets of a VPN.

use super::ending::{Effect, leading_blocks};
use super::rule::VERDICT_JUMP;
use super::{
    ChainRef, Listed, attribute, be32, change, create_forward_chain, is_rule_of, message,
    put_comment, remove_rule, rules_of,
};
use crate::ip::IpVersion;
use crate::netlink::{NLM_F_CREATE, NetlinkError, NetlinkSocket, Request, text_of};
use crate::nft::{Table, wire};

/// Name of the chain.
pub const NAME: &str = "DOCKER-USER";
/// Comment of the jump that Shoal adds.
pub const COMMENT: &str = "added by shoal";

const TABLE: &str = "filter";
const FORWARD: &str = "FORWARD";
/// With this flag, the kernel refuses to delete a table or a chain that is not empty.
const NLM_F_NONREC: u16 = 0x100;

/// Makes forwarded packets pass the chain before the rules that accept them for the daemon of `table`. A missing
/// chain is created only if `creates` is set. If the call `is_first`, the jump becomes the first rule.
/// Returns the number of changes.
///
/// # Errors
/// The kernel refuses the change.
pub fn connect(
    table: &mut Table,
    version: IpVersion,
    creates: bool,
    is_first: bool,
) -> Result<usize, NetlinkError> {
    let state = (table.other_transactions()?, creates);
    if table.user_chain.remove(&version) == Some(state) {
        table.user_chain.insert(version, state);
        return Ok(0);
    }

    let chains = chains(table.socket(), version)?;
    let has = |name: &str| chains.iter().any(|chain| chain.name == name);
    let mut messages = Vec::new();
    if has(NAME) || creates {
        let mut rules = Vec::new();
        if has(FORWARD) {
            rules = rules_of(table.socket(), &found(version, FORWARD))?;
        } else {
            messages.extend(create_forward_chain(version, None));
        }
        if !has(NAME) {
            messages.push(chain_request(version, wire::NEWCHAIN, NLM_F_CREATE, NAME));
        }
        messages.extend(corrections(version, &rules, table.name(), is_first));
    }

    let count = change(table, messages)?;
    table.user_chain.insert(version, state);
    Ok(count)
}

/// Returns the requests that leave one jump among the `rules` that all packets of `owner` reach.
fn corrections(version: IpVersion, rules: &[Listed], owner: &str, is_first: bool) -> Vec<Request> {
    let effects = Vec::from_iter(rules.iter().map(|rule| rule.effect.clone()));
    let accepting = rules.iter().position(|rule| is_rule_of(rule, owner));
    let is_own = |index: usize| is_own_jump(&rules[index]);
    let (kept, needless) = select_jump(&effects, accepting, is_own, is_first);
    needless
        .into_iter()
        .map(|index| remove_rule(&found(version, FORWARD), rules[index].handle))
        .chain(kept.is_none().then(|| jump(version)))
        .collect()
}

/// Returns the index of the jump that stays among the rules of `FORWARD`, and those of the jumps to remove. If none
/// stays, a new one is needed. `accepting` is the index of the daemon's first rule for a link, and `is_own` tells
/// whether Shoal has added a jump.
pub fn select_jump(
    rules: &[Effect],
    accepting: Option<usize>,
    is_own: impl Fn(usize) -> bool,
    is_first: bool,
) -> (Option<usize>, Vec<usize>) {
    let moves = is_first && !rules.first().is_some_and(Effect::is_user_jump);
    let is_jump = |index: &usize| rules[*index].is_user_jump();
    let reached = (leading_blocks(rules)..accepting.unwrap_or(rules.len()))
        .take_while(|index| rules[*index] != Effect::Refuses);
    let kept = reached
        .filter(|index| !moves && is_jump(index))
        .min_by_key(|index| is_own(*index));
    let needless = (0..rules.len())
        .filter(is_jump)
        .filter(|index| (moves || is_own(*index)) && Some(*index) != kept);
    (kept, needless.collect())
}

/// Removes the chain if it is empty and only Shoal jumps to it. The table goes too if nothing else is in it.
///
/// # Errors
/// The kernel refuses the change.
pub fn remove_if_unused(table: &mut Table, version: IpVersion) -> Result<(), NetlinkError> {
    table.user_chain.remove(&version);
    let chains = chains(table.socket(), version)?;
    let forward = chains.iter().find(|chain| chain.name == FORWARD);
    let Some(forward) = forward else {
        return Ok(());
    };
    let rules = rules_of(table.socket(), &found(version, FORWARD))?;
    let removals = rules
        .iter()
        .filter(|rule| is_own_jump(rule))
        .map(|rule| remove_rule(&found(version, FORWARD), rule.handle));
    let mut messages: Vec<Request> = removals.collect();
    if messages.is_empty() {
        return Ok(());
    }

    let is_all = messages.len() == rules.len() && chains.len() == 2 && !forward.drops;
    messages.push(chain_request(version, wire::DELCHAIN, NLM_F_NONREC, NAME));
    let mut result = table.change_others(messages);
    if is_all && result.is_ok() {
        let what = format!("remove table {TABLE}");
        result = table.change_others(vec![
            chain_request(version, wire::DELCHAIN, NLM_F_NONREC, FORWARD),
            message(version.family(), wire::DELTABLE, NLM_F_NONREC, what).attr_str(1, TABLE),
        ]);
    }
    match result {
        Err(error) if error.errno() == libc::EBUSY => Ok(()),
        result => result,
    }
}

fn is_own_jump(rule: &Listed) -> bool {
    rule.effect.is_user_jump() && rule.comment.as_deref() == Some(COMMENT)
}

/// A chain of the table.
struct Chain {
    name: String,
    /// Whether its policy drops packets.
    drops: bool,
}

fn chains(socket: &mut NetlinkSocket, version: IpVersion) -> Result<Vec<Chain>, NetlinkError> {
    let request = message(
        version.family(),
        wire::GETCHAIN,
        0,
        "list chains".to_owned(),
    );
    let mut chains = Vec::new();
    for answer in socket.dump(&request)? {
        let find = |wanted| attribute(answer.body.get(4..).unwrap_or(&[]), wanted);
        if find(1).is_some_and(|table| text_of(table) == TABLE) {
            chains.push(Chain {
                name: find(3).map(text_of).unwrap_or_default(),
                drops: find(5).map(be32) == Some(super::POLICY_DROP),
            });
        }
    }
    Ok(chains)
}

fn found(version: IpVersion, chain: &str) -> ChainRef {
    ChainRef {
        family: version.family(),
        table: TABLE.to_owned(),
        chain: chain.to_owned(),
    }
}

fn chain_request(version: IpVersion, kind: u16, flags: u16, name: &str) -> Request {
    message(
        version.family(),
        kind,
        flags,
        format!("change chain {name}"),
    )
    .attr_str(1, TABLE)
    .attr_str(3, name)
}

/// Returns the request that adds the jump as the first rule.
fn jump(version: IpVersion) -> Request {
    let what = format!("jump from {FORWARD} to {NAME}");
    let mut request = message(version.family(), wire::NEWRULE, NLM_F_CREATE, what)
        .attr_str(1, TABLE)
        .attr_str(2, FORWARD);
    request.put_nest(4, |list| {
        super::put_verdict(list, |verdict| {
            verdict.put_be32(1, VERDICT_JUMP);
            verdict.put_str(2, NAME);
        });
    });
    put_comment(&mut request, COMMENT);
    request
}
