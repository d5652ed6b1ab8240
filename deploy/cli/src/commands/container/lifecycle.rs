//! Commands that change existing containers: stop, kill, restart, pause, rename, wait, remove,
//! update and prune.

use clap::Args;
use serde_json::{Value, json};
use shoal_cli_client::context::Context;
use shoal_cli_client::look::{self, Look as _, set, set_some};
use shoal_cli_client::{Filters, escape, is_not_found};
use shoal_proto::network::bandwidth::Bandwidth;
use shoal_render::exit::Failures;
use shoal_render::{human, output};

use crate::commands::each;
use crate::parse::size;

fn path(name: &str, action: &str) -> String {
    format!("/containers/{}/{action}", escape(name))
}

/// Stop one or more running containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stop -t 30 web")]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long)]
    signal: Option<String>,
    /// Seconds to wait before killing the container
    #[arg(
        short,
        long,
        alias = "time",
        value_name = "SECONDS",
        allow_negative_numbers = true
    )]
    timeout: Option<i64>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl StopArgs {
    pub(crate) async fn run(self, context: &Context, action: &str) -> anyhow::Result<()> {
        each::at_once(&self.containers, &|name| {
            let request = context.client.post(path(name, action));
            request
                .query_some("t", self.timeout)
                .query_some("signal", self.signal.as_deref())
        })
        .await
    }
}

/// Kill one or more running containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal kill -s HUP web")]
pub(crate) struct KillArgs {
    /// Signal to send to the container
    #[arg(short, long)]
    signal: Option<String>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl KillArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        each::at_once(&self.containers, &|name| {
            let request = context.client.post(path(name, "kill"));
            request.query_some("signal", self.signal.as_deref())
        })
        .await
    }
}

/// Pause, unpause or wait for containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal pause web && shoal unpause web")]
pub(crate) struct NamesArgs {
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl NamesArgs {
    /// Sends the request `action`, such as `pause`, for each container.
    pub(crate) async fn run(self, context: &Context, action: &str) -> anyhow::Result<()> {
        let request = |name: &str| context.client.post(path(name, action));
        each::at_once(&self.containers, &request).await
    }

    pub(crate) async fn wait(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        for name in &self.containers {
            let exit = async {
                super::run::wait_for(context, name, "not-running")
                    .await?
                    .code()
                    .await
            };
            if let Some(code) = failures.keep(exit.await) {
                output::line(code.to_string())?;
            }
        }
        failures.finish()
    }
}

/// Rename a container
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal rename web web-old")]
pub(crate) struct RenameArgs {
    /// Container name or ID
    container: String,
    /// New name of the container
    new_name: String,
}

impl RenameArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        context
            .client
            .post(path(&self.container, "rename"))
            .query("name", &self.new_name)
            .done()
            .await
    }
}

/// Remove one or more containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal rm -f web")]
pub(crate) struct RmArgs {
    /// Force the removal of a running container (uses SIGKILL)
    #[arg(short, long)]
    force: bool,
    /// Remove anonymous volumes associated with the container
    #[arg(short, long)]
    volumes: bool,
    /// Remove the specified link
    #[arg(short, long)]
    link: bool,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl RmArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let force = self.force;
        let volumes = self.volumes;
        let link = self.link;
        each::found(&self.containers, |name| async move {
            let request = context
                .client
                .delete(format!("/containers/{}", escape(name.trim_matches('/'))));
            match request
                .query_if("force", force)
                .query_if("v", volumes)
                .query_if("link", link)
                .done()
                .await
            {
                Err(error) if force && is_not_found(&error) => {
                    output::note(format!("{error}"));
                    Ok(false)
                }
                result => result.map(|()| true),
            }
        })
        .await
    }
}

/// Update configuration of one or more containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal update --memory 512m --cpus 2 web")]
pub(crate) struct UpdateArgs {
    /// Memory limit
    #[arg(short, long, value_name = "BYTES", value_parser = size::bytes)]
    memory: Option<i64>,
    /// Memory soft limit
    #[arg(long, value_name = "BYTES", value_parser = size::bytes)]
    memory_reservation: Option<i64>,
    /// Swap limit equal to memory plus swap: -1 to enable unlimited swap
    #[arg(long, value_name = "BYTES", value_parser = size::bytes_or_unlimited)]
    memory_swap: Option<i64>,
    /// Number of CPUs
    #[arg(long, value_name = "DECIMAL", value_parser = size::nano_cpus)]
    cpus: Option<i64>,
    /// CPU shares (relative weight)
    #[arg(short, long, value_name = "N")]
    cpu_shares: Option<i64>,
    /// Limit CPU CFS (Completely Fair Scheduler) period
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_period: Option<i64>,
    /// Limit CPU CFS (Completely Fair Scheduler) quota
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_quota: Option<i64>,
    /// Limit the CPU real-time period in microseconds
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_rt_period: Option<i64>,
    /// Limit the CPU real-time runtime in microseconds
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_rt_runtime: Option<i64>,
    /// CPUs in which to allow execution (0-3, 0,1)
    #[arg(long, value_name = "CPUS")]
    cpuset_cpus: Option<String>,
    /// MEMs in which to allow execution (0-3, 0,1)
    #[arg(long, value_name = "NODES")]
    cpuset_mems: Option<String>,
    /// Block IO (relative weight), between 10 and 1000, or 0 to disable
    #[arg(long, value_name = "N")]
    blkio_weight: Option<u16>,
    /// Tune container pids limit (set -1 for unlimited)
    #[arg(long, value_name = "N")]
    pids_limit: Option<i64>,
    /// Limit network traffic (e.g., 10mbit or in=10mbit,out=1mbit; none removes the limit)
    #[arg(long, value_name = "RATE")]
    limit_bandwidth: Option<Bandwidth>,
    /// Restart policy to apply when a container exits
    #[arg(long, value_name = "POLICY")]
    restart: Option<String>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl UpdateArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let body = self.body()?;
        if body.entries("").is_empty() {
            anyhow::bail!("you must provide one or more flags when using this command");
        }

        let body = &body;
        each::found(&self.containers, |name| async move {
            let answer = context
                .client
                .post(path(&name, "update"))
                .body(body.clone())
                .json()
                .await?;
            output::warnings(&look::warnings(&answer));
            Ok(true)
        })
        .await
    }

    fn body(&self) -> anyhow::Result<Value> {
        let mut body = json!({});
        set_some(&mut body, "Memory", self.memory);
        set_some(&mut body, "MemoryReservation", self.memory_reservation);
        set_some(&mut body, "MemorySwap", self.memory_swap);
        set_some(&mut body, "NanoCpus", self.cpus);
        set_some(&mut body, "CpuShares", self.cpu_shares);
        set_some(&mut body, "CpuPeriod", self.cpu_period);
        set_some(&mut body, "CpuQuota", self.cpu_quota);
        set_some(&mut body, "CpuRealtimePeriod", self.cpu_rt_period);
        set_some(&mut body, "CpuRealtimeRuntime", self.cpu_rt_runtime);
        set_some(&mut body, "CpusetCpus", self.cpuset_cpus.clone());
        set_some(&mut body, "CpusetMems", self.cpuset_mems.clone());
        set_some(&mut body, "BlkioWeight", self.blkio_weight);
        set_some(&mut body, "PidsLimit", self.pids_limit);
        set_some(
            &mut body,
            "LimitBandwidth",
            self.limit_bandwidth.map(String::from),
        );
        if let Some(policy) = &self.restart {
            set(
                &mut body,
                "RestartPolicy",
                super::body::restart_policy(policy)?,
            );
        }

        Ok(body)
    }
}

/// Remove all stopped containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal container prune -f --filter until=24h")]
pub(crate) struct PruneArgs {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Provide filter values (e.g., until=24h)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
}

impl PruneArgs {
    /// Asks for confirmation, then removes all unused objects of a kind, such as `networks`. `more`
    /// is a further filter for the API.
    pub(crate) async fn run(
        self,
        context: &Context,
        kind: &str,
        warning: &str,
        more: Option<(&str, &str)>,
    ) -> anyhow::Result<()> {
        let mut filters = Filters::parse(&context.logins.prune_filters(&self.filter)?)?;
        if let Some((name, value)) = more {
            filters.add(name, value);
        }

        if !self.force && !shoal_render::prompt::confirm(warning)? {
            return Ok(());
        }

        let pruned = prune_kind(context, kind, &filters).await?;
        output::text(pruned.text)?;
        match pruned.reclaimed {
            Some(bytes) => output::line(format!(
                "Total reclaimed space: {}",
                human::decimal_size(bytes)
            )),
            None => Ok(()),
        }
    }
}

/// Remove unused images or volumes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image prune -af --filter until=24h")]
pub(crate) struct PruneAllArgs {
    /// Remove all unused objects, not just dangling images or anonymous volumes
    #[arg(short, long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) rest: PruneArgs,
}

/// Result of a prune request.
pub(crate) struct Pruned {
    /// List of the removed objects in docker's format, and of spared volumes; empty if there are none.
    pub(crate) text: String,
    /// Freed disk space in bytes; `None` for networks, which use none.
    pub(crate) reclaimed: Option<i64>,
}

/// Removes all unused objects of a kind.
pub(crate) async fn prune_kind(
    context: &Context,
    kind: &str,
    filters: &Filters,
) -> anyhow::Result<Pruned> {
    let answer = context
        .client
        .post(format!("/{kind}/prune"))
        .filters(filters)
        .json()
        .await?;
    let image = |item: &Value| match item.text("Untagged") {
        "" => format!("deleted: {}", item.text("Deleted")),
        name => format!("untagged: {name}"),
    };

    let title = shoal_render::human::capitalized(kind);
    let names: Vec<String> = answer
        .items(&format!("{title}Deleted"))
        .iter()
        .map(|item| item.as_str().map_or_else(|| image(item), str::to_owned))
        .collect();
    let mut text = String::new();
    if !names.is_empty() {
        text = format!("Deleted {title}:\n{}\n\n", names.join("\n"));
    }
    let spared = answer.texts("VolumesSpared");
    if !spared.is_empty() {
        text += &format!(
            "Spared Volumes, which the cluster needs:\n{}\n\n",
            spared.join("\n")
        );
    }

    let reclaimed = answer
        .get("SpaceReclaimed")
        .is_some()
        .then(|| answer.number("SpaceReclaimed"));
    Ok(Pruned { text, reclaimed })
}
