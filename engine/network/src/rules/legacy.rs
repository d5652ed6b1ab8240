//! Lets forwarded packets of containers pass the rules of `iptables-legacy`, which nftables does not show.
//!
//! The rules are those that `shoal_engine_sys::nft::foreign` adds to chains of nftables. The host's own
//! programs read and write them, and run only if the host has such rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::Stdio;
use std::sync::Once;

use shoal_engine_sys::process;

/// Lists the tables of this thread's network namespace.
const TABLES: &str = "/proc/thread-self/net/ip_tables_names";
const PROGRAM: &str = "iptables-legacy";
/// Reads without the lock, for which the scripts of the host may not wait.
const READER: &str = "iptables-legacy-save";

/// Updates the rules of `owner` that accept the packets of `links`. Returns the number of changes.
pub(crate) fn accept_forwarding(owner: &str, links: &BTreeSet<String>) -> io::Result<usize> {
    let tables = std::fs::read_to_string(TABLES).unwrap_or_default();
    if !tables.lines().any(|table| table == "filter") {
        return Ok(0);
    }

    // A container may have created an empty table on a host that never had these programs.
    if process::find_program(READER).is_none() {
        static TOLD: Once = Once::new();
        TOLD.call_once(|| tracing::warn!("cannot read the host's rules of {PROGRAM}: if containers have no connection, install that program"));
        return Ok(0);
    }

    let changes = changes(&run(READER, &["--table", "filter"])?, owner, links);
    for change in &changes {
        run(PROGRAM, change)?;
    }
    Ok(changes.len())
}

/// Returns whether the host's `iptables` is the legacy program. Other programs then accept their packets there.
pub(crate) fn is_selected() -> bool {
    let program = process::find_program("iptables").and_then(|path| path.canonicalize().ok());
    program.is_some_and(|path| path.ends_with("xtables-legacy-multi"))
}

/// Drops forwarded packets that no rule accepts.
pub(crate) fn drop_forwarded() -> io::Result<()> {
    run("iptables", &["--wait", "5", "--policy", "FORWARD", "DROP"]).map(drop)
}

/// Returns the arguments of the commands that correct the rules in the output of [`READER`].
fn changes(saved: &str, owner: &str, links: &BTreeSet<String>) -> Vec<Vec<String>> {
    let rules = saved
        .lines()
        .filter_map(|line| line.strip_prefix("-A FORWARD "));
    let rules: Vec<&str> = rules.collect();
    let last = rules.iter().position(|rule| refuses_all(rule));
    let is_refusing = last.is_some() || saved.contains("\n:FORWARD DROP ");

    // A final plus sign would match other links, too.
    let links = links
        .iter()
        .filter(|link| is_refusing && !link.ends_with('+'));
    let both = |link: &String| [("from", link.clone()), ("to", link.clone())];
    let wanted: BTreeSet<_> = links.flat_map(both).collect();

    // A rule is removed by its text, which finds the first of equal rules. So all of them are replaced.
    let ours: Vec<_> = rules.iter().map(|rule| own_rule(rule, owner)).collect();
    let reached = last.unwrap_or(rules.len());
    let mut is_right = BTreeMap::new();
    for (position, rule) in ours.iter().enumerate() {
        if let Some(rule) = rule {
            let is_first = !is_right.contains_key(rule);
            is_right.insert(
                rule,
                is_first && position < reached && wanted.contains(rule),
            );
        }
    }
    let is_wrong = |rule: &&(&str, String)| is_right.get(rule) != Some(&true);
    let removed = ours.iter().flatten().filter(is_wrong);
    let missing = wanted.iter().filter(is_wrong);
    let place = 1 + reached - ours[..reached].iter().flatten().filter(is_wrong).count();

    let command = |action: &[&str], (direction, link): &(&str, String)| {
        let flag = if *direction == "from" { "-i" } else { "-o" };
        let comment = format!("{owner} {direction} {link}");
        let rule = [
            flag,
            link,
            "-m",
            "comment",
            "--comment",
            &comment,
            "-j",
            "ACCEPT",
        ];
        let words = ["--wait", "5"].iter().chain(action).chain(&rule);
        words.map(|word| (*word).to_owned()).collect()
    };
    let removals = removed.map(|rule| command(&["-D", "FORWARD"], rule));
    let additions = missing.map(|rule| command(&["-I", "FORWARD", &place.to_string()], rule));
    removals.chain(additions).collect()
}

/// Returns whether a rule refuses every packet. A comment does not matter.
fn refuses_all(rule: &str) -> bool {
    let (conditions, target) = rule.rsplit_once("-j ").unwrap_or_default();
    let is_comment = conditions.starts_with("-m comment ") && !conditions.contains(" -m ");
    (conditions.is_empty() || is_comment) && (target == "DROP" || target.starts_with("REJECT"))
}

/// Returns the direction and the link of a rule that `owner` has added.
fn own_rule(rule: &str, owner: &str) -> Option<(&'static str, String)> {
    let (flag, rest) = rule.split_once(' ')?;
    let (link, rest) = rest.split_once(" -m comment --comment \"")?;
    let direction = if flag == "-i" { "from" } else { "to" };
    let is_ours = rest.starts_with(&format!("{owner} {direction} "));
    is_ours.then(|| (direction, link.to_owned()))
}

fn run<T: AsRef<str>>(name: &str, arguments: &[T]) -> io::Result<String> {
    let missing = || io::Error::other(format!("cannot find the program {name}: install it"));
    // `command_of_others` would copy the daemon's memory tables at each comparison.
    let output = process::command(&process::find_program(name).ok_or_else(missing)?)
        .args(arguments.iter().map(AsRef::as_ref))
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim(),
        ));
    }

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: &str = r#"-A FORWARD -i lan -m comment --comment "shoal from lan" -j ACCEPT"#;
    const TO: &str = r#"-A FORWARD -o lan -m comment --comment "shoal to lan" -j ACCEPT"#;
    const REJECT: &str = "-A FORWARD -j REJECT --reject-with icmp-port-unreachable";

    /// Returns the changes up to their comments.
    fn changed(policy: &str, rules: &[&str]) -> Vec<String> {
        let saved = format!("*filter\n:FORWARD {policy} [0:0]\n{}\n", rules.join("\n"));
        let changes = changes(&saved, "shoal", &["lan".to_owned()].into());
        let short = |words: &Vec<String>| words[2..words.len() - 6].join(" ");
        changes.iter().map(short).collect()
    }

    #[test]
    fn rules_are_added_only_where_packets_are_refused() {
        let other = "-A FORWARD -s 192.0.2.7/32 -j DROP";
        assert!(changed("ACCEPT", &[other]).is_empty());
        assert!(changed("DROP", &[FROM, TO, other]).is_empty());
        assert_eq!(changed("DROP", &[other, FROM]), ["-I FORWARD 3 -o lan"]);
        assert_eq!(changed("ACCEPT", &[FROM]), ["-D FORWARD -i lan"]);
        assert!(changed("ACCEPT", &[&FROM.replace("shoal", "shoal-2")]).is_empty());
    }

    #[test]
    fn doubled_and_unreachable_rules_are_replaced() {
        assert_eq!(
            changed("ACCEPT", &[FROM, FROM, REJECT, TO]),
            [
                "-D FORWARD -i lan",
                "-D FORWARD -i lan",
                "-D FORWARD -o lan",
                "-I FORWARD 1 -i lan",
                "-I FORWARD 1 -o lan",
            ]
        );
    }
}
