//! Finds the packets that `DOCKER-USER` refuses, in the output of `iptables-save`.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use shoal_engine_sys::nft::foreign::user_chain;

use crate::rules::legacy::words;

/// The conditions of a rule that drops or rejects packets, and of the jumps to that rule. A field is `None` if the
/// rules do not name it, or only exclude a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Refusal {
    pub source: Option<Ipv4Net>,
    pub destination: Option<Ipv4Net>,
    pub input: Option<String>,
    pub output: Option<String>,
}

impl Refusal {
    /// Adds the conditions of a rule.
    fn narrowed(&self, rule: &[&str]) -> Self {
        let subnet = |flag| value(rule, flag)?.parse().ok();
        let link = |flag| value(rule, flag).map(str::to_owned);
        Self {
            source: subnet("-s").or(self.source),
            destination: subnet("-d").or(self.destination),
            input: link("-i").or_else(|| self.input.clone()),
            output: link("-o").or_else(|| self.output.clone()),
        }
    }
}

/// Returns the refusals of `DOCKER-USER` and of the chains to which it leads.
pub(super) fn parse(saved: &str) -> Vec<Refusal> {
    let mut chains: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let rules = saved
        .lines()
        .filter_map(|line| line.strip_prefix("-A ")?.split_once(' '));
    for (chain, rule) in rules {
        chains.entry(chain).or_default().push(rule);
    }

    let mut refusals = Vec::new();
    let mut visited = BTreeSet::new();
    let mut pending = vec![(user_chain::NAME, Refusal::default())];
    while let Some((chain, outer)) = pending.pop() {
        for rule in chains.get(chain).into_iter().flatten() {
            let rule = words(rule);
            let conditions = outer.narrowed(&rule);
            match value(&rule, "-j").or_else(|| value(&rule, "-g")) {
                Some("DROP" | "REJECT") => refusals.push(conditions),
                Some(next) if visited.insert((next, conditions.clone())) => {
                    pending.push((next, conditions))
                }
                _ => {}
            }
        }
    }
    refusals
}

/// Returns the word after a flag that is not negated.
fn value<'a>(rule: &[&'a str], flag: &str) -> Option<&'a str> {
    let index = rule.iter().position(|word| *word == flag)?;
    rule.get(index + 1)
        .copied()
        .filter(|_| !rule[..index].ends_with(&["!"]))
}
