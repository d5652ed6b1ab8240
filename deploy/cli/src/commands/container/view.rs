//! Commands that show containers: inspect, logs, top and port.

use anyhow::bail;
use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::stream::Source;
use shoal_render::{output, table};

use super::target::Kind;
use crate::commands::attach::copy_output;
use crate::commands::each;
use crate::parse::time;

/// Display detailed information on one or more containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal container inspect -f '{{.State.Status}} {{.NetworkSettings.IPAddress}}' web")]
pub(crate) struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Display total file sizes
    #[arg(short, long)]
    size: bool,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl InspectArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        each::inspect(self.format.as_deref(), &self.containers, &|name| {
            let path = format!("/containers/{}/json", escape(name));
            context.client.get(path).query_if("size", self.size)
        })
        .await
    }
}

/// Fetch the logs of a container
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal logs -f --tail 20 --since 10m web")]
pub(crate) struct LogsArgs {
    /// Show extra details provided to logs
    #[arg(long)]
    details: bool,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Show logs since timestamp (e.g., 2026-01-02T13:23:37Z) or relative (e.g., 42m for 42
    /// minutes)
    #[arg(long)]
    since: Option<String>,
    /// Show logs before timestamp (e.g., 2026-01-02T13:23:37Z) or relative (e.g., 42m for 42
    /// minutes)
    #[arg(long)]
    until: Option<String>,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, default_value = "all")]
    tail: String,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Container name or ID
    container: String,
}

impl LogsArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let container = super::inspect(context, &self.container).await?;
        let instant = |flag: &Option<String>| time::of_flag(flag.as_deref(), context.now());

        let request = context
            .client
            .get(format!("/containers/{}/logs", container.text("Id")));
        let request = request
            .query_if("stdout", true)
            .query_if("stderr", true)
            .query_if("follow", self.follow)
            .query_if("timestamps", self.timestamps);
        let request = request
            .query_if("details", self.details)
            .query("tail", &self.tail);
        let request = request
            .query_some("since", instant(&self.since)?)
            .query_some("until", instant(&self.until)?);
        copy_output(
            Source::Body(request.send().await?.into_body()),
            !container.truth("Config.Tty"),
        )
        .await
    }
}

/// Display the running processes of a container
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal top CONTAINER [PS OPTIONS]",
    after_help = "Example:
  shoal top web -o pid,comm"
)]
pub(crate) struct TopArgs {
    /// Container, then options for ps
    #[arg(required = true, trailing_var_arg = true, value_name = "CONTAINER")]
    container: Vec<String>,
}

impl TopArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.run_in(context, Kind::Container).await
    }

    pub(crate) async fn run_in(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        let (name, options) = self
            .container
            .split_first()
            .map_or(("", &[][..]), |(name, options)| (name.as_str(), options));
        let options = (!options.is_empty()).then(|| options.join(" "));
        let answer = context
            .client
            .get(kind.resolve(context, name).await?.path("top"))
            .query_some("ps_args", options)
            .json()
            .await?;
        let mut text = table::line(&answer.texts("Titles"));
        for process in answer.items("Processes") {
            text.push('\n');
            text.push_str(&table::line(&process.texts("")));
        }

        output::text(table::align_with(&text, 20))
    }
}

/// List port mappings or a specific mapping for the container
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal port web 80/tcp")]
pub(crate) struct PortArgs {
    /// Container name or ID
    container: String,
    /// Show only the mappings of this container port
    #[arg(value_name = "PRIVATE_PORT[/PROTO]")]
    port: Option<String>,
}

impl PortArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let container = super::inspect(context, &self.container).await?;
        let address = |binding: &Value| match binding.text("HostIp") {
            ip if ip.contains(':') => format!("[{ip}]:{}", binding.text("HostPort")),
            ip => format!("{ip}:{}", binding.text("HostPort")),
        };

        let wanted = self.port.as_ref().map(|port| {
            if port.contains('/') {
                port.clone()
            } else {
                format!("{port}/tcp")
            }
        });
        let mut lines = Vec::new();
        for (port, bindings) in container.entries("NetworkSettings.Ports") {
            for binding in bindings.items("") {
                match &wanted {
                    None => lines.push(format!("{port} -> {}", address(binding))),
                    Some(wanted) if wanted == port => lines.push(address(binding)),
                    Some(_) => {}
                }
            }
        }
        lines.sort_by_cached_key(|line| shoal_render::order::natural(line));
        for line in &lines {
            output::line(line)?;
        }

        match self.port {
            Some(port) if lines.is_empty() => {
                bail!("no public port '{port}' published for {}", self.container)
            }
            _ => Ok(()),
        }
    }
}
