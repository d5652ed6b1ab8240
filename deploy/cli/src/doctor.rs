//! The `doctor` command.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use futures::future::BoxFuture;
use shoal_doctor::host::Host;
use shoal_doctor::{Finding, Report, Scope, Severity};
use tokio::net::UnixStream;

use crate::client::{Client, Endpoint, is_not_found};
use crate::context::Context;
use crate::human::{printable, some_of};
use crate::tasks::capitalized;
use crate::{exit, output};

/// Examines this machine, given the silent socket and the flags of its daemon. Only the binary knows the daemon.
pub type ExamineMachine = fn(PathBuf, Vec<String>) -> BoxFuture<'static, anyhow::Result<Host>>;

/// A manager that starts without a majority is silent for ten seconds.
const PING_TIMEOUT: Duration = Duration::from_secs(15);
const SHOWN_PER_GROUP: usize = 5;
const EXIT_FINDINGS: i32 = 2;

/// Check the host, and on a manager the whole cluster
#[derive(Debug, Args)]
#[command(
    after_help = "Changes nothing, and also works when the daemon does not start.

Example:
  shoal doctor
  shoal doctor --fail-on warning --ignore backup --format json
  shoal doctor -- --data-root /srv/shoal"
)]
pub(crate) struct DoctorArgs {
    /// Format output: json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Exit with status 2 after a finding of at least this severity: note, warning or error
    #[arg(long, value_name = "SEVERITY", default_value = "error", value_parser = severity)]
    fail_on: Severity,
    /// Leave out the findings of these checks
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Show all objects of each finding
    #[arg(long)]
    no_trunc: bool,
    /// Flags of the daemon, for the case that it does not answer
    #[arg(last = true)]
    daemon_flags: Vec<String>,
}

fn severity(text: &str) -> Result<Severity, &'static str> {
    let found = Severity::ALL.into_iter().find(|one| one.as_str() == text);
    found.ok_or("expected note, warning or error")
}

impl DoctorArgs {
    pub(crate) async fn run(
        self,
        context: &Context,
        examine: Option<ExamineMachine>,
    ) -> anyhow::Result<()> {
        let mut report = gather(&context.client, examine, self.daemon_flags).await?;
        report
            .findings
            .retain(|one| !self.ignore.contains(&one.check));

        let most = if self.no_trunc {
            usize::MAX
        } else {
            SHOWN_PER_GROUP
        };
        match self.format.as_deref() {
            None | Some("") => output::line(render(&report, most))?,
            Some("json") => output::exact_line(serde_json::to_string(&report)?)?,
            template => output::inspected(template, &[serde_json::to_value(&report)?])?,
        }

        match report
            .findings
            .iter()
            .any(|one| one.severity >= self.fail_on)
        {
            true => Err(exit::silent(EXIT_FINDINGS)),
            false => Ok(()),
        }
    }
}

async fn gather(
    client: &Client,
    examine: Option<ExamineMachine>,
    flags: Vec<String>,
) -> anyhow::Result<Report> {
    let silence = match tokio::time::timeout(PING_TIMEOUT, client.get("/_ping").done()).await {
        Ok(Ok(())) => return ask(client).await,
        Ok(Err(error)) => error,
        Err(_) => anyhow!("the daemon at {} does not answer", client.endpoint()),
    };

    let (Endpoint::Unix(socket), Some(examine)) = (client.endpoint(), examine) else {
        bail!("{silence:#}\nTo check the daemon's machine, run 'shoal doctor' there.");
    };
    let connected = UnixStream::connect(socket).await.map(drop);
    if connected.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Err(silence);
    }

    let host = examine(socket.clone(), flags).await?;
    Ok(Report::new(
        Scope::Machine,
        vec![host.name.clone()],
        host.check(),
    ))
}

async fn ask(client: &Client) -> anyhow::Result<Report> {
    match client.get("/shoal/v1/doctor").decode().await {
        Err(error) if is_not_found(&error) => {
            bail!(
                "the daemon at {} is too old for this command, or is not Shoal",
                client.endpoint()
            )
        }
        answer => answer,
    }
}

fn render(report: &Report, most: usize) -> String {
    let groups = Vec::from_iter(
        report
            .findings
            .chunk_by(|one, other| one.check == other.check),
    );
    let mut lines = Vec::from_iter(groups.iter().flat_map(|group| group_lines(group, most)));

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
pub(crate) fn describe(findings: &[Finding]) -> String {
    let groups = findings.chunk_by(|one, other| one.check == other.check);
    let lines = groups.flat_map(|group| group_lines(group, SHOWN_PER_GROUP));
    Vec::from_iter(lines.map(|line| printable(&line))).join("\n")
}

fn count(groups: &[&[Finding]], severity: Severity) -> String {
    match groups
        .iter()
        .filter(|group| group[0].severity == severity)
        .count()
    {
        1 => format!("1 {}", severity.as_str()),
        count => format!("{count} {}s", severity.as_str()),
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
        capitalized(severity.as_str())
    )];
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
