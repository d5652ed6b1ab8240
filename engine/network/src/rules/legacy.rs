//! Lets forwarded packets of containers pass the rules of `iptables-legacy`, which nftables does not show.
//!
//! The rules are those that `shoal_engine_sys::nft::foreign` adds to chains of nftables. The host's own
//! programs read and write them, and run only if the host has such rules or its `iptables` is the legacy program.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::process::Stdio;
use std::sync::Once;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::foreign::ending::{self, Effect, is_comment_of_shoal};
use shoal_engine_sys::nft::foreign::user_chain;
use shoal_engine_sys::process;

/// Returns the name of the host's program for an IP version.
fn iptables(version: IpVersion) -> &'static str {
    match version {
        IpVersion::V4 => "iptables",
        IpVersion::V6 => "ip6tables",
    }
}

fn program(version: IpVersion) -> String {
    format!("{}-legacy", iptables(version))
}

/// Returns the program that reads without the lock, for which the scripts of the host may not wait.
fn reader(version: IpVersion) -> String {
    format!("{}-save", program(version))
}

/// Updates the rules of `owner` that accept the packets of `links`, and the jump to the chain `DOCKER-USER`.
/// Returns the number of changes.
pub(crate) fn accept_forwarding(
    version: IpVersion,
    owner: &str,
    links: &BTreeSet<String>,
    is_first: bool,
) -> io::Result<usize> {
    let creates = is_selected();
    let Some(saved) = read(version, creates)? else {
        return Ok(0);
    };
    let mut changes = changes(&saved, owner, links);
    changes.extend(user_chain_changes(&saved, owner, creates, is_first));
    for change in &changes {
        run(&program(version), change)?;
    }
    Ok(changes.len())
}

/// Removes the rules of `owner`, and the chain `DOCKER-USER` if it is empty and only Shoal jumps to it.
pub(crate) fn clear(version: IpVersion, owner: &str) -> io::Result<()> {
    let Some(saved) = read(version, false)? else {
        return Ok(());
    };
    let mut changes = changes(&saved, owner, &BTreeSet::new());
    let name = user_chain::NAME;
    let uses: Vec<&str> = saved
        .lines()
        .filter(|line| line.split(' ').any(|word| word == name))
        .collect();
    if matches!(uses[..], [only] if only.strip_prefix("-A FORWARD ") == Some(&own_jump())) {
        changes.extend([jump_command("-D"), command(&["-X", name])]);
    }
    changes
        .iter()
        .try_for_each(|change| run(&program(version), change).map(drop))
}

/// Returns the rules of the table `filter`. A missing table is created only if `creates` is set.
pub(crate) fn read(version: IpVersion, creates: bool) -> io::Result<Option<String>> {
    if !creates && !has_table(version, "filter") {
        return Ok(None);
    }

    // A container may have created an empty table on a host that never had these programs.
    if process::find_program(reader(version)).is_none() {
        static TOLD: Once = Once::new();
        TOLD.call_once(|| tracing::warn!("cannot read the host's rules of {}: if containers have no connection, install that program", program(version)));
        return Ok(None);
    }
    run(&reader(version), &["--table", "filter"]).map(Some)
}

/// Returns whether the chain `INPUT` may refuse packets.
pub(crate) fn filters_input(version: IpVersion) -> io::Result<bool> {
    let Some(saved) = read(version, false)? else {
        return Ok(false);
    };
    let mut read = |chain: &str| {
        let effects = rules_in(&saved, chain).map(|rule| effect(&saved, rule));
        Ok::<_, Infallible>(Vec::from_iter(effects))
    };
    let Ok(has_rules) = ending::may_refuse("INPUT", &mut read);
    Ok(has_rules || saved.contains("\n:INPUT DROP "))
}

fn has_table(version: IpVersion, name: &str) -> bool {
    let family = iptables(version).trim_end_matches("tables");
    let tables = std::fs::read_to_string(format!("/proc/thread-self/net/{family}_tables_names"))
        .unwrap_or_default();
    tables.lines().any(|table| table == name)
}

/// Returns whether a table is known to have this chain.
pub(crate) fn has_chain(table: &str, chain: &str) -> bool {
    has_table(IpVersion::V4, table)
        && run(&reader(IpVersion::V4), &["--table", table])
            .is_ok_and(|saved| declares(&saved, chain))
}

fn declares(saved: &str, chain: &str) -> bool {
    saved.contains(&format!("\n:{chain} "))
}

/// Returns whether the host's `iptables` is the legacy program. Other programs then accept their packets there.
pub(crate) fn is_selected() -> bool {
    let program = process::find_program("iptables").and_then(|path| path.canonicalize().ok());
    program.is_some_and(|path| path.ends_with("xtables-legacy-multi"))
}

/// Drops forwarded packets that no rule accepts.
pub(crate) fn drop_forwarded(version: IpVersion) -> io::Result<()> {
    run(
        iptables(version),
        &["--wait", "5", "--policy", "FORWARD", "DROP"],
    )
    .map(drop)
}

/// Returns the arguments of the commands that correct the rules in the output of [`reader`].
fn changes(saved: &str, owner: &str, links: &BTreeSet<String>) -> Vec<Vec<String>> {
    let rules: Vec<&str> = rules_in(saved, "FORWARD").collect();
    let effects =
        |chain: &str| Vec::from_iter(rules_in(saved, chain).map(|rule| effect(saved, rule)));
    let drops = saved.contains("\n:FORWARD DROP ");
    let mut read = |chain: &str| Ok::<_, Infallible>(effects(chain));
    let Ok(right) = ending::place(&effects("FORWARD"), drops, &mut read);
    let is_refusing = right.is_some();
    let right = right.unwrap_or_default();

    // A final plus sign would match other links, too.
    let links = links
        .iter()
        .filter(|link| is_refusing && !link.ends_with('+'));
    let both = |link: &String| [("from", link.clone()), ("to", link.clone())];
    let wanted: BTreeSet<_> = links.flat_map(both).collect();

    // A rule is removed by its text, which finds the first of equal rules. So all of them are replaced.
    let ours: Vec<_> = rules.iter().map(|rule| own_rule(rule, owner)).collect();
    let mut is_right = BTreeMap::new();
    for (position, rule) in ours.iter().enumerate() {
        if let Some(rule) = rule {
            let is_first = !is_right.contains_key(rule);
            is_right.insert(
                rule,
                is_first && right.contains(&position) && wanted.contains(rule),
            );
        }
    }
    let is_wrong = |rule: &&(&str, String)| is_right.get(rule) != Some(&true);
    let removed = ours.iter().flatten().filter(is_wrong);
    let missing = wanted.iter().filter(is_wrong);
    let place = 1 + right.end - ours[..right.end].iter().flatten().filter(is_wrong).count();

    let change = |action: &[&str], (direction, link): &(&str, String)| {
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
        command(&[action, &rule].concat())
    };
    let removals = removed.map(|rule| change(&["-D", "FORWARD"], rule));
    let additions = missing.map(|rule| change(&["-I", "FORWARD", &place.to_string()], rule));
    removals.chain(additions).collect()
}

/// Returns the commands that leave one jump to the chain `DOCKER-USER` before the rules of `owner`. If the call
/// `is_first`, it becomes the first rule.
fn user_chain_changes(saved: &str, owner: &str, creates: bool, is_first: bool) -> Vec<Vec<String>> {
    let name = user_chain::NAME;
    if !declares(saved, name) {
        let creation = [command(&["-N", name]), jump_command("-I")];
        return creation.into_iter().filter(|_| creates).collect();
    }

    let rules = Vec::from_iter(rules_in(saved, "FORWARD"));
    let effects = Vec::from_iter(rules.iter().map(|rule| effect(saved, rule)));
    let accepting = rules
        .iter()
        .position(|rule| own_rule(rule, owner).is_some());
    let own = own_jump();
    let (mut kept, mut needless) =
        user_chain::select_jump(&effects, accepting, |index| rules[index] == own, is_first);
    // A rule is removed by its text, which finds the first of equal rules.
    let twin = kept.take_if(|kept| needless.iter().any(|index| rules[*index] == rules[*kept]));
    needless.extend(twin);

    let removal = |index: usize| {
        let words = words(rules[index])
            .into_iter()
            .map(|word| word.trim_matches('"'));
        command(&Vec::from_iter(["-D", "FORWARD"].into_iter().chain(words)))
    };
    let removals = needless.into_iter().map(removal);
    removals
        .chain(kept.is_none().then(|| jump_command("-I")))
        .collect()
}

/// Returns Shoal's jump as [`reader`] prints it.
fn own_jump() -> String {
    format!(
        "-m comment --comment \"{}\" -j {}",
        user_chain::COMMENT,
        user_chain::NAME
    )
}

fn jump_command(action: &str) -> Vec<String> {
    let comment = ["-m", "comment", "--comment", user_chain::COMMENT];
    command(
        &[
            &[action, "FORWARD"][..],
            &comment,
            &["-j", user_chain::NAME],
        ]
        .concat(),
    )
}

fn command(words: &[&str]) -> Vec<String> {
    let words = ["--wait", "5"].iter().chain(words);
    words.map(|word| (*word).to_owned()).collect()
}

fn rules_in<'a>(saved: &'a str, chain: &'a str) -> impl Iterator<Item = &'a str> {
    let rule = move |line: &'a str| {
        line.strip_prefix("-A ")?
            .strip_prefix(chain)?
            .strip_prefix(' ')
    };
    saved.lines().filter_map(rule)
}

/// Returns the words of a rule. Quotes keep words together, as in comments.
pub(crate) fn words(rule: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let ends_word = |letter| {
        is_quoted ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        letter == ' ' && !is_quoted
    };
    rule.split(ends_word)
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns what a rule of the table `saved` does.
fn effect(saved: &str, rule: &str) -> Effect {
    let words = words(rule);
    if words
        .iter()
        .any(|word| word.strip_prefix('"').is_some_and(is_comment_of_shoal))
    {
        return Effect::None;
    }
    let (mut rest, mut has_protocol, mut has_limit) = (words.as_slice(), false, false);
    let target = loop {
        match rest {
            [] => break "LOG",
            ["-j" | "-g", target, ..] => break *target,
            ["-m", "comment", ..] | ["--comment", _, ..] => {}
            ["-m", "limit", ..] | ["--limit" | "--limit-burst", _, ..] => has_limit = true,
            ["-p", _, ..] => has_protocol = true,
            _ => return Effect::Selects,
        }
        rest = &rest[2..];
    };
    match (target, has_protocol, has_limit) {
        ("LOG" | "NFLOG", ..) => Effect::Logs,
        ("REJECT", true, false) => Effect::RejectsProtocol,
        ("DROP" | "REJECT", false, false) => Effect::Refuses,
        (chain, false, false) if declares(saved, chain) => Effect::Jumps(chain.to_owned()),
        _ => Effect::Selects,
    }
}

/// Returns the direction and the link of a rule that `owner` has added.
fn own_rule(rule: &str, owner: &str) -> Option<(&'static str, String)> {
    let (flag, rest) = rule.split_once(' ')?;
    let (link, rest) = rest.split_once(" -m comment --comment \"")?;
    let direction = if flag == "-i" { "from" } else { "to" };
    let is_ours = rest.starts_with(&format!("{owner} {direction} "));
    is_ours.then(|| (direction, link.to_owned()))
}

pub(crate) fn run<T: AsRef<str>>(name: &str, arguments: &[T]) -> io::Result<String> {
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
        let second = FROM.replace("shoal", "shoal_2");
        assert!(changed("DROP", &[other, FROM, TO, &second]).is_empty());
        let moved = changed("DROP", &[FROM, other, TO]);
        assert_eq!(moved, ["-D FORWARD -i lan", "-I FORWARD 3 -i lan"]);
        assert_eq!(changed("DROP", &[other, FROM]), ["-I FORWARD 3 -o lan"]);
        assert_eq!(changed("ACCEPT", &[FROM]), ["-D FORWARD -i lan"]);
        assert!(changed("ACCEPT", &[&FROM.replace("shoal", "shoal-2")]).is_empty());
    }

    #[test]
    fn rules_come_before_chains_that_only_log_and_refuse() {
        let rules = [
            ":OUT - [0:0]",
            r#"-A OUT -m limit --limit 3/min -j LOG --log-prefix "a \" -j DROP ""#,
            "-A OUT -p tcp -j REJECT --reject-with tcp-reset",
            r#"-A OUT -m comment --comment "the -s end" -j DROP"#,
            "-A FORWARD -p udp -j DROP",
            "-A FORWARD -j OUT",
        ];
        let added = ["-I FORWARD 2 -i lan", "-I FORWARD 2 -o lan"];
        assert_eq!(changed("ACCEPT", &rules), added);
        let guard = [&["-A OUT -s 192.0.2.7/32 -j RETURN"], &rules[..]].concat();
        assert!(changed("ACCEPT", &guard).is_empty());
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

    #[test]
    fn packets_pass_the_chain_of_the_administrator_once_and_first() {
        let own = format!("-A FORWARD {}", own_jump());
        let other = "-A FORWARD -j DOCKER-USER";
        let actions = |chain: &str, rules: &[&str], creates| {
            let saved = format!("*filter\n{chain}\n{}\n", rules.join("\n"));
            let changes = user_chain_changes(&saved, "shoal", creates, false);
            Vec::from_iter(changes.iter().map(|words| words[2].clone())).join(" ")
        };
        assert_eq!(actions("", &[FROM], true), "-N -I");
        assert_eq!(actions("", &[FROM], false), "");
        let cases: [(&[&str], &str); 9] = [
            (&[FROM], "-I"),
            (&[&own, FROM], ""),
            (&[other, FROM], ""),
            (&[other, &own], "-D"),
            (&[FROM, other], "-I"),
            (&[FROM, REJECT, &own], "-D -I"),
            (&[REJECT, &own], ""),
            (&[&own, FROM, &own], "-D -D -I"),
            (&["-A FORWARD -i tun0 -j DOCKER-USER"], "-I"),
        ];
        for (rules, expected) in cases {
            let chain = ":DOCKER-USER - [0:0]";
            assert_eq!(actions(chain, rules, false), expected, "{rules:?}");
        }
    }
}
