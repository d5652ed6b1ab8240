//! The `service why` command.

use clap::Args;
use shoal_api_types::{DiagnosedTask, Diagnosis, Evidence, ExcludedNode, Finding};
use shoal_cli_client::context::Context;
use shoal_render::human::{capitalized, printable, some_of};
use shoal_render::output;

use super::steer::path;

const NODES_PER_FILTER: usize = 5;

/// Explain why a service is not as wanted
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service why web
  shoal service why --format '{{.IsAsWanted}}' web")]
pub(super) struct WhyArgs {
    /// Format output: json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Name all nodes that a filter excludes
    #[arg(long)]
    no_trunc: bool,
    /// Service name or ID
    service: String,
}

impl WhyArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context.client.get(path(&self.service, "why"));
        let most_nodes = if self.no_trunc {
            usize::MAX
        } else {
            NODES_PER_FILTER
        };

        match self.format.as_deref() {
            None | Some("") => output::line(render(&request.decode().await?, most_nodes)),
            Some("json") => output::exact_line(request.json().await?.to_string()),
            template => output::inspected(template, &[request.json().await?]),
        }
    }
}

fn render(diagnosis: &Diagnosis, most_nodes: usize) -> String {
    let verdict = if diagnosis.is_as_wanted {
        "is"
    } else {
        "is not"
    };
    let mut lines = vec![format!(
        "{} {verdict} as wanted: {}",
        diagnosis.name, diagnosis.summary
    )];

    for finding in &diagnosis.findings {
        lines.push(String::new());
        lines.extend(finding_lines(finding, most_nodes));
    }
    if diagnosis.omitted_findings > 0 {
        lines.push(String::new());
        lines.push(format!(
            "Findings not shown: {}",
            diagnosis.omitted_findings
        ));
    }
    Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n")
}

fn finding_lines(finding: &Finding, most_nodes: usize) -> Vec<String> {
    let mut lines = vec![format!(
        "{}: {}",
        capitalized(&finding.severity),
        finding.message
    )];

    if !finding.tasks.is_empty() {
        let tasks = some_of(finding.tasks.iter().map(task_name), finding.task_count);
        lines.push(format!("  Tasks: {tasks}"));
    }
    for exclusion in &finding.exclusions {
        let names = exclusion.nodes.iter().take(most_nodes).map(node_name);
        let nodes = some_of(names, exclusion.nodes.len() as u64);
        lines.push(format!("  {}: {nodes}", exclusion.message));
    }
    if let Some((evidence, task)) = finding.evidence.as_ref().zip(finding.tasks.first()) {
        lines.extend(evidence_lines(evidence, &task_name(task)));
    }
    if !finding.advice.is_empty() {
        lines.push(format!("  Hint: {}", finding.advice));
    }
    lines
}

fn evidence_lines(evidence: &Evidence, task: &str) -> Vec<String> {
    let quote = |line: &str| format!("    | {}", line.replace('\t', "    "));
    let mut lines = Vec::new();

    if let Some(check) = &evidence.health_check {
        lines.push(format!(
            "  Health check of {task}: exit code {}",
            check.exit_code
        ));
        lines.extend(check.output.lines().map(quote));
    }
    if !evidence.error.is_empty() {
        lines.push(format!(
            "  Cannot read the output of {task}: {}",
            evidence.error
        ));
    } else if evidence.log_lines.is_empty() {
        lines.push(format!("  The log of {task} is empty"));
    } else {
        lines.push(format!("  Last lines of {task}:"));
        lines.extend(evidence.log_lines.iter().map(|line| quote(line)));
    }
    lines
}

fn task_name(task: &DiagnosedTask) -> String {
    match task.node.as_str() {
        "" => task.name.clone(),
        node => format!("{} on {node}", task.name),
    }
}

fn node_name(node: &ExcludedNode) -> String {
    match node.detail.as_str() {
        "" => node.name.clone(),
        detail => format!("{} ({detail})", node.name),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn long_lists_are_cut_and_the_output_of_containers_stays_text() {
        let nodes = vec![json!({"Name": "w", "Detail": "down"}); 1000];
        let diagnosis = typed(
            json!({"Name": "web", "Summary": "0 of 9 tasks running", "Findings": [{
                "Severity": "problem",
                "Message": "it failed",
                "TaskCount": 9,
                "Tasks": [{"Name": "web.1", "Node": "w1"}],
                "Exclusions": [{"Message": "1000 nodes not available", "Nodes": nodes}],
                "Evidence": {"LogLines": ["\u{1b}[2J\rNote: fine"]},
            }]}),
        );

        let expected = r"web is not as wanted: 0 of 9 tasks running

Problem: it failed
  Tasks: web.1 on w1 and 8 more
  1000 nodes not available: w (down), w (down) and 998 more
  Last lines of web.1 on w1:
    | \u{1b}[2J\rNote: fine";
        assert_eq!(render(&diagnosis, 2), expected);
    }
}
