//! The `doctor` command.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use futures::future::BoxFuture;
use shoal_cli_client::context::Context;
use shoal_cli_client::{Client, Endpoint, is_not_found};
use shoal_doctor::host::Host;
use shoal_doctor::{Report, Scope, Severity};
use shoal_render::findings::{SHOWN_PER_GROUP, render};
use shoal_render::{exit, output};
use tokio::net::UnixStream;

/// Examines this machine, given the silent socket and the flags of its daemon. Only the binary knows the daemon.
pub type ExamineMachine = fn(PathBuf, Vec<String>) -> BoxFuture<'static, anyhow::Result<Host>>;

/// A manager that starts without a majority is silent for ten seconds.
const PING_TIMEOUT: Duration = Duration::from_secs(15);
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
    text.parse().map_err(|_| "expected note, warning or error")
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
            bail!("the daemon at {} is not Shoal", client.endpoint())
        }
        answer => answer,
    }
}
