//! Reads the expressions of the rules of other programs, as `nft` and `iptables` write them.

use super::ending::Effect;
use super::{attribute, be32};
use crate::netlink::{attributes, text_of};

pub(super) const VERDICT_ACCEPT: u32 = 1;
pub(super) const VERDICT_JUMP: u32 = (-3_i32).cast_unsigned();
const VERDICT_DROP: u32 = 0;
const VERDICT_GOTO: u32 = (-4_i32).cast_unsigned();
const META_NFPROTO: u32 = 15;
const META_L4PROTO: u32 = 16;
/// Base, offset and length of the protocol in the headers of IPv4 and IPv6.
const PAYLOAD_PROTOCOL: [[u32; 3]; 2] = [[1, 9, 1], [1, 6, 1]];

/// Returns the comment among the expressions of a rule. `iptables-restore` writes comments so.
pub(super) fn comment_of_iptables(expressions: &[u8]) -> Option<String> {
    attributes(expressions).find_map(|(_, expression)| {
        let text = member(expression, 3)?;
        is_extension(expression, "match", "comment").then(|| text_of(text))
    })
}

/// Returns what a rule with these expressions does.
pub(super) fn effect(expressions: &[u8]) -> Effect {
    let all = attributes(expressions).map(|(_, expression)| expression);
    let all: Vec<&[u8]> = all.filter(|one| !is_remark(one)).collect();
    let all = match all.as_slice() {
        [load, test, rest @ ..]
            if loads_meta(load, META_NFPROTO) && is_equal(test, &[super::IPV4]) =>
        {
            rest
        }
        all => all,
    };
    let (has_protocol, rest) = match all {
        [load, test, rest @ ..] if loads_protocol(load) && is_of_kind(test, "cmp") => (true, rest),
        all => (false, all),
    };
    let is_limit = |one: &&[u8]| is_of_kind(one, "limit") || is_extension(one, "match", "limit");
    let rejects = |one| is_of_kind(one, "reject") || is_extension(one, "target", "REJECT");
    match *rest {
        _ if rest.iter().all(is_limit) => Effect::Logs,
        [one] if rejects(one) && has_protocol => Effect::RejectsProtocol,
        [one] if rejects(one) => Effect::Refuses,
        [one] if !has_protocol => verdict(one).unwrap_or(Effect::Selects),
        _ => Effect::Selects,
    }
}

/// Returns whether an expression is a counter, a log or a comment, which decide nothing.
fn is_remark(expression: &[u8]) -> bool {
    is_of_kind(expression, "counter")
        || is_of_kind(expression, "log")
        || is_extension(expression, "match", "comment")
        || is_extension(expression, "target", "LOG")
        || is_extension(expression, "target", "NFLOG")
}

fn loads_protocol(expression: &[u8]) -> bool {
    let number = |kind| member(expression, kind).map(be32);
    let is_payload = is_of_kind(expression, "payload")
        && PAYLOAD_PROTOCOL
            .iter()
            .any(|place| [2, 3, 4].map(number) == place.map(Some));
    is_payload || loads_meta(expression, META_L4PROTO) || loads_meta(expression, META_NFPROTO)
}

fn loads_meta(expression: &[u8], key: u32) -> bool {
    is_of_kind(expression, "meta") && member(expression, 2).map(be32) == Some(key)
}

/// Returns whether an expression tests that the loaded bytes are `value`.
fn is_equal(expression: &[u8], value: &[u8]) -> bool {
    let data = member(expression, 3).and_then(|data| attribute(data, 1));
    is_of_kind(expression, "cmp")
        && member(expression, 2).map(be32) == Some(0)
        && data == Some(value)
}

/// Returns the effect of an expression that drops packets or leads to another chain.
fn verdict(expression: &[u8]) -> Option<Effect> {
    let data = member(expression, 2).filter(|_| is_of_kind(expression, "immediate"))?;
    let verdict = attribute(data, 2)?;
    match be32(attribute(verdict, 1)?) {
        VERDICT_DROP => Some(Effect::Refuses),
        VERDICT_JUMP | VERDICT_GOTO => Some(Effect::Jumps(text_of(attribute(verdict, 2)?))),
        _ => None,
    }
}

fn is_of_kind(expression: &[u8], kind: &str) -> bool {
    attribute(expression, 1).is_some_and(|name| text_of(name) == kind)
}

/// Returns whether an expression is the match or the target of iptables with this name.
fn is_extension(expression: &[u8], kind: &str, name: &str) -> bool {
    is_of_kind(expression, kind)
        && member(expression, 1).is_some_and(|found| text_of(found) == name)
}

/// Returns an attribute of the data of an expression.
fn member(expression: &[u8], kind: u16) -> Option<&[u8]> {
    attribute(attribute(expression, 2)?, kind)
}
