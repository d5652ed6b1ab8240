//! Shows the findings of the doctor.

use std::collections::{BTreeMap, BTreeSet};

use shoal_doctor::{Finding, Port, Report, Scope, Severity};

use crate::human::{capitalized, printable, some_of};

/// Objects that a finding names, unless the user asks for all.
pub const SHOWN_PER_GROUP: usize = 5;

/// Shows all findings, each with at most `most` objects, and their sum.
pub fn render(report: &Report, most: usize) -> String {
    let groups = Vec::from_iter(
        report
            .findings
            .chunk_by(|one, other| one.check == other.check),
    );
    let mut lines = Vec::from_iter(groups.iter().flat_map(|group| group_lines(group, most)));
    if !report.ports.is_empty() {
        lines.push("TCP ports, dialled from outside each node:".to_owned());
        lines.extend(report.ports.iter().map(|port| port_line(port, most)));
        lines.push(String::new());
    }

    let scope = match report.scope {
        Scope::Machine => format!(
            "this machine ({}) without its daemon",
            report.nodes.concat()
        ),
        Scope::Node => format!("only the node {}", report.nodes.concat()),
        Scope::Cluster => format!("the cluster and {} of its nodes", report.nodes.len()),
    };
    let counts = Severity::ALL.map(|severity| count(&groups, severity));
    lines.push(format!("Checked {scope}: {}", counts.join(", ")));

    Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n")
}

/// Shows findings as the doctor does, without its summary.
pub fn describe(findings: &[Finding]) -> String {
    let groups = findings.chunk_by(|one, other| one.check == other.check);
    let lines = groups.flat_map(|group| group_lines(group, SHOWN_PER_GROUP));
    Vec::from_iter(lines.map(|line| printable(&line))).join("\n")
}

fn port_line(port: &Port, most: usize) -> String {
    let mut parts = Vec::new();
    for (state, names) in [("open", &port.open), ("closed", &port.closed)] {
        if !names.is_empty() {
            let shown = some_of(names.iter().take(most).cloned(), names.len() as u64);
            parts.push(format!("{state} on {shown}"));
        }
    }
    format!("  {} ({}): {}", port.number, port.owner, parts.join("; "))
}

fn count(groups: &[&[Finding]], severity: Severity) -> String {
    match groups
        .iter()
        .filter(|group| group[0].severity == severity)
        .count()
    {
        1 => format!("1 {}", severity.into_str()),
        count => format!("{count} {}s", severity.into_str()),
    }
}

/// Shows the findings of one check. Objects with the same detail and cure share an entry.
fn group_lines(group: &[Finding], most: usize) -> Vec<String> {
    let mut entries: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in group {
        let key = (
            &one.object.kind,
            &one.detail,
            &one.cure,
            &one.file_cure,
            one.restarts_tasks,
        );
        entries.entry(key).or_default().push(&one.object.name);
    }

    let Finding {
        severity,
        message,
        check,
        ..
    } = &group[0];
    let mut lines = vec![format!(
        "{}: {message} [{check}]",
        capitalized(severity.into_str())
    )];
    // Each service has a cure of its own, and these would fill many screens.
    if most != usize::MAX
        && *severity < Severity::Error
        && entries.len() > 1
        && group[0].object.kind == "service"
    {
        let names = BTreeSet::from_iter(group.iter().map(|one| &one.object.name));
        if names.len() > 1 {
            let shown = names.iter().take(most).map(ToString::to_string);
            lines.push(format!(
                "  service {}; --no-trunc shows the cures",
                some_of(shown, names.len() as u64)
            ));
            lines.push(String::new());
            return lines;
        }
    }
    for ((kind, detail, cure, file_cure, restarts_tasks), names) in entries.iter().take(most) {
        let shown = names.iter().take(most).map(ToString::to_string);
        let objects = format!("{kind} {}", some_of(shown, names.len() as u64));
        let colon = if detail.is_empty() { "" } else { ": " };
        lines.push(format!(
            "  {}{colon}{detail}",
            objects.trim_end_matches(' ')
        ));
        lines.extend(restarts_tasks.then(|| "    # this restarts tasks".to_owned()));
        if let Some(piece) = file_cure {
            lines.push("    # in the stack's file; then deploy it again".to_owned());
            lines.extend(piece.lines().map(|line| format!("    {line}")));
        } else {
            lines.push(format!("    $ {cure}"));
        }
    }
    if entries.len() > most {
        lines.push(format!(
            "  and {} more, which --no-trunc shows",
            entries.len() - most
        ));
    }
    lines.push(String::new());
    lines
}

#[cfg(test)]
mod tests {
    use shoal_doctor::Object;

    use super::*;

    #[test]
    fn a_port_names_the_nodes_on_which_it_is_open_and_closed() {
        let port = Port {
            number: 5432,
            owner: "service db".to_owned(),
            open: vec!["m".to_owned()],
            closed: vec!["w".to_owned(); 3],
        };
        let expected = "  5432 (service db): open on m; closed on w, w and 1 more";
        assert_eq!(port_line(&port, 2), expected);
    }

    #[test]
    fn equal_findings_are_grouped_and_names_stay_text() {
        let finding = |name: &str, detail: &str| Finding {
            check: "clock".to_owned(),
            severity: Severity::Warning,
            message: "it is wrong".to_owned(),
            object: Object {
                kind: "node".to_owned(),
                name: name.to_owned(),
            },
            detail: detail.to_owned(),
            cure: r"echo 'it'\''s'".to_owned(),
            file_cure: None,
            restarts_tasks: false,
        };
        let mut findings = vec![finding("w", ""); 1000];
        findings.extend([finding("\u{1b}[2J\n", "early"), finding("m", "late")]);
        let report = Report::new(Scope::Cluster, vec![String::new(); 1002], findings);

        let expected = r"Warning: it is wrong [clock]
  node w, w and 998 more
    $ echo 'it'\''s'
  node \u{1b}[2J\n: early
    $ echo 'it'\''s'
  and 1 more, which --no-trunc shows

Checked the cluster and 1002 of its nodes: 0 errors, 1 warning, 0 notes";
        assert_eq!(render(&report, 2), expected);
    }
}
