//! Finds where the default treatment of packets begins in the chain of another program.
//!
//! ## Design notes
//! Firewalls end in many ways: with a policy, with a rule that refuses everything, with a rejection for each protocol,
//! or with jumps to chains that log and drop. Packets of containers have to be accepted before all of this, or they
//! would be refused or logged as refused. A chain that accepts or returns some packets is a guard, and is never skipped.

use std::ops::Range;

use super::user_chain;

/// Number of jumps that are followed from one rule.
const DEPTH: u8 = 4;

/// What a rule does with the packets that reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that matters here, as with the rules of Shoal's daemons.
    None,
    /// It logs or counts packets.
    Logs,
    /// It rejects the packets of one protocol. Before a rule that refuses all, this only selects the kind of answer.
    RejectsProtocol,
    /// It drops or rejects all packets.
    Refuses,
    /// It sends all packets to this chain.
    Jumps(String),
    /// It treats some packets in another way than others, or is unknown.
    Selects,
}

impl Effect {
    pub(super) fn is_user_jump(&self) -> bool {
        matches!(self, Self::Jumps(chain) if chain == user_chain::NAME)
    }
}

/// Returns the indexes at which the daemon's rules belong: after all rules that select packets, and before the chain's
/// ending. Returns `None` if the chain does not refuse packets by default. `drops` tells whether its policy does so, and
/// `read` lists another chain of its table.
///
/// # Errors
/// `read` fails.
pub fn place<E>(
    rules: &[Effect],
    drops: bool,
    read: &mut impl FnMut(&str) -> Result<Vec<Effect>, E>,
) -> Result<Option<Range<usize>>, E> {
    let blocks = leading_blocks(rules);
    let mut reached = vec![Effect::Selects; blocks];
    let mut is_refused = false;
    for rule in &rules[blocks..] {
        let effect = resolve(rule, DEPTH, read)?;
        is_refused = effect == Effect::Refuses;
        if is_refused {
            break;
        }
        reached.push(effect);
    }

    let selects = |effect: &Effect| match effect {
        Effect::None | Effect::Logs => false,
        Effect::RejectsProtocol => !is_refused,
        _ => true,
    };
    let start = reached.iter().rposition(selects).map_or(0, |last| last + 1);
    let free = reached[start..]
        .iter()
        .take_while(|effect| **effect == Effect::None);
    Ok((drops || is_refused).then_some(start..start + free.count()))
}

/// Returns whether a chain does more than log packets and jump to empty chains, as a disabled ufw leaves them.
///
/// # Errors
/// `read` fails.
pub fn may_refuse<E>(
    chain: &str,
    read: &mut impl FnMut(&str) -> Result<Vec<Effect>, E>,
) -> Result<bool, E> {
    let effect = resolve(&Effect::Jumps(chain.to_owned()), DEPTH, read)?;
    Ok(!matches!(effect, Effect::None | Effect::Logs))
}

/// Returns the number of rules that refuse everything and were inserted in front of the jump to `DOCKER-USER`.
/// `iptables -I FORWARD -j DROP` is meant to stop all traffic, and is no ending.
pub(super) fn leading_blocks(rules: &[Effect]) -> usize {
    let count = rules
        .iter()
        .take_while(|rule| **rule == Effect::Refuses)
        .count();
    if rules.iter().any(Effect::is_user_jump) {
        count
    } else {
        0
    }
}

/// Returns whether a daemon of Shoal has written this comment for one of its links. Several daemons
/// would never stop moving their rules behind those of each other.
pub fn is_comment_of_shoal(comment: &str) -> bool {
    let mut words = comment.split(' ');
    words.next().is_some_and(|owner| owner.starts_with("shoal"))
        && matches!(words.next(), Some("from" | "to"))
}

/// Returns the effect of a rule together with the chains that it jumps to.
fn resolve<E>(
    rule: &Effect,
    depth: u8,
    read: &mut impl FnMut(&str) -> Result<Vec<Effect>, E>,
) -> Result<Effect, E> {
    let Effect::Jumps(chain) = rule else {
        return Ok(rule.clone());
    };
    if depth == 0 || chain == user_chain::NAME {
        return Ok(Effect::Selects);
    }

    let mut effect = Effect::None;
    for rule in read(chain)? {
        match resolve(&rule, depth - 1, read)? {
            Effect::None => {}
            Effect::Logs if effect == Effect::RejectsProtocol => {}
            mild @ (Effect::Logs | Effect::RejectsProtocol) => effect = mild,
            decided => return Ok(decided),
        }
    }
    Ok(effect)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Vec<Effect> {
        let effect = |word: &str| match word {
            "own" => Effect::None,
            "log" => Effect::Logs,
            "tcp" => Effect::RejectsProtocol,
            "drop" => Effect::Refuses,
            "some" => Effect::Selects,
            chain => Effect::Jumps(chain.to_owned()),
        };
        text.split_whitespace().map(effect).collect()
    }

    #[test]
    fn logs_and_empty_chains_refuse_nothing() {
        for (input, expected) in [
            ("", false),
            ("EMPTY log EMPTY", false),
            ("EMPTY some", true),
            ("log tcp log", true),
            ("GUARD", true),
        ] {
            let mut read = |chain: &str| {
                Ok::<_, ()>(rules(match chain {
                    "INPUT" => input,
                    "GUARD" => "drop",
                    _ => "",
                }))
            };
            assert_eq!(may_refuse("INPUT", &mut read), Ok(expected), "{input}");
        }
    }

    #[test]
    fn the_ending_has_only_rules_for_all_packets() {
        let mut read = |chain: &str| {
            Ok::<_, ()>(rules(match chain {
                "LOG" => "log",
                "LOGDROP" => "LOG drop some",
                "GUARD" => "some drop",
                "LOOP" => "LOOP",
                user_chain::NAME => "drop",
                _ => "",
            }))
        };
        for (chain, drops, expected) in [
            ("some log", false, None),
            ("some own", true, Some(1..2)),
            ("own some", true, Some(2..2)),
            ("log some log tcp drop some", false, Some(2..2)),
            ("some tcp", true, Some(2..2)),
            ("some own LOGDROP own some", false, Some(1..2)),
            ("some EMPTY LOG EMPTY own", true, Some(1..2)),
            ("GUARD", false, None),
            ("own log GUARD", true, Some(3..3)),
            ("LOOP", true, Some(1..1)),
            ("DOCKER-USER", false, None),
            ("drop DOCKER-USER own", true, Some(2..3)),
            ("drop own", true, Some(0..0)),
        ] {
            let found = place(&rules(chain), drops, &mut read);
            assert_eq!(found, Ok(expected), "{chain}");
        }
    }
}
