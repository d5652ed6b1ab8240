//! Reports in SARIF 2.1.0, which code hosts show beside the sources.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api_types::{GapKind, ScanReport, Vulnerability};
use shoal_cli_client::escape;
use shoal_proto::spec::vulnerability::Severity;

/// Returns one run for all reports. Beside each report stands the name of its image or service.
///
/// GitHub takes no results from a failed run, so `accepted` gaps are only warnings.
pub(crate) fn document(reports: &[(&str, &ScanReport)], accepted: &[GapKind]) -> Value {
    let mut worst = BTreeMap::new();
    let mut results = Vec::new();
    let mut notifications = Vec::new();
    let mut is_successful = true;
    for (subject, report) in reports {
        for found in &report.vulnerabilities {
            let kept = worst.entry(&found.id).or_insert(found);
            *kept = std::cmp::max_by_key(*kept, found, |one| one.severity);
            results.push(result(subject, found));
        }
        for gap in &report.gaps {
            let is_accepted = accepted.contains(&gap.kind);
            let level = if is_accepted { "warning" } else { "error" };
            notifications.push(notification(level, subject, &gap.message));
            is_successful &= is_accepted;
        }
        for note in &report.notes {
            notifications.push(notification("note", subject, note));
        }
    }

    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": {"driver": {
                "name": "Shoal",
                "version": env!("CARGO_PKG_VERSION"),
                "rules": Vec::from_iter(worst.into_values().map(rule)),
            }},
            "invocations": [{
                "executionSuccessful": is_successful,
                "toolExecutionNotifications": notifications,
            }],
            "results": results,
        }],
    })
}

fn notification(level: &str, subject: &str, text: &str) -> Value {
    let text = format!("{subject}: {text}");
    json!({"level": level, "message": message(&text)})
}

fn rule(found: &Vulnerability) -> Value {
    // GitHub takes the severity from a score. These are the lowest scores of CVSS for each severity.
    let score = match found.severity {
        Severity::Critical => "9.0",
        Severity::High => "7.0",
        Severity::Medium => "4.0",
        Severity::Low => "0.1",
        Severity::Unknown | Severity::Negligible => "0.0",
    };
    let description = match found.summary.as_str() {
        "" => &found.id,
        summary => summary,
    };

    json!({
        "id": found.id,
        "shortDescription": message(description),
        "helpUri": format!("https://osv.dev/vulnerability/{}", escape(&found.id)),
        "properties": {"tags": ["security"], "security-severity": score},
    })
}

fn result(subject: &str, found: &Vulnerability) -> Value {
    let level = match found.severity {
        Severity::Critical | Severity::High => "error",
        Severity::Medium | Severity::Unknown => "warning",
        Severity::Low | Severity::Negligible => "note",
    };
    let fix = found.fixed_version.as_deref().unwrap_or("none");
    let text = format!(
        "{} {} in {subject} has {} (severity: {}, fix: {fix})",
        found.package, found.version, found.id, found.severity
    );
    let suppression = |end| json!({"kind": "external", "justification": format!("until {end}")});

    json!({
        "ruleId": found.id,
        "level": level,
        "message": message(&text),
        "locations": [{
            "physicalLocation": {
                "artifactLocation": {"uri": crate::commands::image::path(found.path.trim_start_matches('/'))},
                "region": {"startLine": 1},
            },
            "logicalLocations": [{"name": subject}],
        }],
        "suppressions": Vec::from_iter(found.excepted_until.iter().map(suppression)),
    })
}

/// Escapes brackets, which form links even in SARIF's plain text.
fn message(text: &str) -> Value {
    let text = text.replace('\\', r"\\");
    json!({"text": text.replace('[', r"\[").replace(']', r"\]")})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::scan::tests::report;

    #[test]
    fn accepted_gaps_and_notes_leave_the_run_successful() {
        let mut report = report();
        report.notes.push("a note".into());
        for (accepted, is_successful, level) in [
            (GapKind::OldAdvisories, true, "warning"),
            (GapKind::Unreadable, false, "error"),
        ] {
            let document = document(&[("web", &report)], &[accepted]);
            let invocation = &document["runs"][0]["invocations"][0];
            assert_eq!(invocation["executionSuccessful"], is_successful);

            let notifications = &invocation["toolExecutionNotifications"];
            assert_eq!(notifications[0]["level"], level);
            assert_eq!(notifications[1]["level"], "note");
        }
    }

    #[test]
    fn results_share_rules_and_show_exceptions_and_gaps() {
        let mut excepted = report();
        excepted.vulnerabilities[0].excepted_until = Some("2031".into());
        let document = document(&[("[web](x)", &report()), ("shop", &excepted)], &[]);

        let run = &document["runs"][0];
        assert_eq!(run["tool"]["driver"]["rules"].as_array().unwrap().len(), 1);
        assert_eq!(run["invocations"][0]["executionSuccessful"], false);
        assert_eq!(run["results"][1]["suppressions"][0]["kind"], "external");

        let first = &run["results"][0];
        let text = r"kelp 1.0 in \[web\](x) has CVE-2030-1 (severity: high, fix: 1.1)";
        assert_eq!(first["message"]["text"], text);
        assert_eq!(first["suppressions"], json!([]));

        let file = &first["locations"][0]["physicalLocation"]["artifactLocation"];
        assert_eq!(file["uri"], "my%20app/a.war%21/kelp.jar");
    }
}
