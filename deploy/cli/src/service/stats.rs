//! The `service stats` command.

use clap::Args;
use shoal_api_types::{ClusterStats, TaskStats};

use crate::container::stats::stats_row;
use crate::context::Context;
use crate::human::short_id;
use crate::listing::{Listing, Row, row};
use crate::order::natural;
use crate::refresh::RefreshFlags;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Node", "NODE"),
        ("Container", "CONTAINER"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
        ("NetIO", "NET I/O"),
        ("BlockIO", "BLOCK I/O"),
        ("PIDs", "PIDS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Node}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t\
        {{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}",
    quiet: "{{.ID}}",
};

/// Display a live stream of the resource usage of tasks on all nodes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service stats
  shoal service stats --no-stream web db.1")]
pub(super) struct StatsArgs {
    /// Also show the tasks that have ended or have not started
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    refresh: RefreshFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Services or tasks (default: all)
    #[arg(value_name = "SERVICE[.SLOT]")]
    targets: Vec<String>,
}

impl StatsArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.refresh.show(&LISTING, || self.sample(context)).await
    }

    async fn sample(&self, context: &Context) -> anyhow::Result<(Vec<Row>, Vec<String>)> {
        let mut request = context
            .client
            .get("/shoal/v1/usage/tasks")
            .query_if("all", self.all);
        for target in &self.targets {
            request = request.query("target", target);
        }

        let mut stats: ClusterStats = request.decode().await?;
        stats
            .tasks
            .sort_by_cached_key(|one| natural(&one.task.name));
        let rows = stats.tasks.into_iter().map(|one| self.row(one));
        Ok((rows.collect(), stats.warnings))
    }

    fn row(&self, TaskStats { task, stats }: TaskStats) -> Row {
        let id = if self.no_trunc {
            &task.id
        } else {
            short_id(&task.id)
        };
        let mut fields = stats_row(&task.name, &stats, self.no_trunc);
        fields["Container"] = fields["ID"].take();
        fields.extend(row([
            ("ID", id.to_owned()),
            ("Name", task.name),
            ("Node", task.node),
        ]));
        fields
    }
}
