//! Finds where the default treatment of packets begins in the chain of another program.
//!
//! ## Design notes
//! Firewalls end in many ways: with a policy, with a rule that refuses everything, with a rejection for each protocol,
//! or with jumps to chains that log and drop. Packets of containers have to be accepted before all of this, or they
//! would be refused or logged as refused. A chain that accepts or returns some packets is a guard, and is never skipped.

use super::user_chain;

/// Number of jumps that are followed from one rule.
const DEPTH: u8 = 4;

/// What a rule does with the packets that reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that matters here, as with the daemon's own rules.
    None,
    /// It logs or counts all packets, or rejects those of one protocol in the way of that protocol.
    Prepares,
    /// It drops or rejects all packets.
    Refuses,
    /// It sends all packets to this chain.
    Jumps(String),
    /// It treats some packets in another way than others, or is unknown.
    Selects,
}

/// Returns the index of the first rule of a chain's ending, or `None` if the chain does not refuse packets by default.
/// `drops` tells whether its policy does so, and `read` lists another chain of its table.
///
/// # Errors
/// `read` fails.
pub fn ending<E>(
    rules: &[Effect],
    drops: bool,
    read: &mut impl FnMut(&str) -> Result<Vec<Effect>, E>,
) -> Result<Option<usize>, E> {
    let last = rules.iter().position(|rule| *rule == Effect::Refuses);
    let mut refuses = drops || last.is_some();
    let mut start = last.unwrap_or(rules.len());
    for (index, rule) in rules[..start].iter().enumerate().rev() {
        match resolve(rule, DEPTH, read)? {
            Effect::None => {}
            Effect::Prepares => start = index,
            Effect::Refuses => (start, refuses) = (index, true),
            Effect::Jumps(_) | Effect::Selects => break,
        }
    }
    Ok(refuses.then_some(start))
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
            Effect::Prepares => effect = Effect::Prepares,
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
            "log" => Effect::Prepares,
            "drop" => Effect::Refuses,
            "some" => Effect::Selects,
            chain => Effect::Jumps(chain.to_owned()),
        };
        text.split_whitespace().map(effect).collect()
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
            ("some own", true, Some(2)),
            ("log some log log drop some", false, Some(2)),
            ("some LOGDROP own own", false, Some(1)),
            ("some EMPTY LOG EMPTY own", true, Some(2)),
            ("GUARD", false, None),
            ("log GUARD", true, Some(2)),
            ("LOOP", true, Some(1)),
            ("DOCKER-USER", false, None),
        ] {
            let found = ending(&rules(chain), drops, &mut read);
            assert_eq!(found, Ok(expected), "{chain}");
        }
    }
}
