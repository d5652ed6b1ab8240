//! The `service stats` command.

use clap::Args;
use shoal_api_types::{ClusterStats, RequestRates, ServiceRequests, TaskStats};
use shoal_cli_client::context::Context;
use shoal_render::human::listed_id;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::order::natural;
use shoal_render::refresh::RefreshFlags;

use crate::commands::container::stats::stats_row;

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
        ("RequestRate", "REQUESTS/S"),
        ("ErrorRate", "ERRORS/S"),
        ("Open", "OPEN"),
        ("Median", "MEDIAN"),
        ("P95", "P95"),
        ("P99", "P99"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Node}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t\
        {{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}",
    quiet: "{{.ID}}",
};

/// The table of routed services, below that of the tasks.
const REQUESTS: Listing = Listing {
    headers: &[
        ("Name", "SERVICE"),
        ("RequestRate", "REQUESTS/S"),
        ("ErrorRate", "ERRORS/S"),
        ("Open", "OPEN"),
        ("Median", "MEDIAN"),
        ("P95", "P95"),
        ("P99", "P99"),
        ("Totals", "TOTAL REQUESTS / ERRORS"),
    ],
    table: "{{.Name}}\t{{.RequestRate}}\t{{.ErrorRate}}\t{{.Open}}\t{{.Median}}\t{{.P95}}\t\
        {{.P99}}\t{{.Totals}}",
    quiet: "{{.Name}}",
};

/// Display a live stream of the resource usage of tasks, and of the requests of routed services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service stats
  shoal service stats --no-stream web db.1
  shoal service stats --format 'table {{.Name}}\\t{{.RequestRate}}\\t{{.ErrorRate}}\\t{{.P95}}' web")]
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
        self.refresh.show_text(|| self.sample(context)).await
    }

    async fn sample(&self, context: &Context) -> anyhow::Result<(String, Vec<String>)> {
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
        let mut text = self.refresh.render(&LISTING, rows.collect())?;

        if self.refresh.is_default_table() && !stats.services.is_empty() {
            stats.services.sort_by_cached_key(|one| natural(&one.name));
            let rows = stats.services.into_iter().map(service_row);
            text.push('\n');
            text.push_str(&self.refresh.render(&REQUESTS, rows.collect())?);
        }
        Ok((text, stats.warnings))
    }

    fn row(
        &self,
        TaskStats {
            task,
            stats,
            requests,
        }: TaskStats,
    ) -> Row {
        let mut fields = stats_row(&task.name, &stats, self.no_trunc);
        fields["Container"] = fields["ID"].take();
        fields.extend(row([
            ("ID", listed_id(&task.id, self.no_trunc)),
            ("Name", task.name),
            ("Node", task.node),
        ]));
        fields.extend(rate_fields(requests));
        fields
    }
}

fn service_row(service: ServiceRequests) -> Row {
    let totals = format!("{} / {}", service.total_requests, service.total_errors);
    let mut fields = row([("Name", service.name), ("Totals", totals)]);
    fields.extend(rate_fields(Some(service.requests)));
    fields
}

/// An unknown value is shown as `--`, as `docker stats` does.
fn rate_fields(rates: Option<RequestRates>) -> Row {
    let number = |of: fn(RequestRates) -> f64| rates.map(|rates| format!("{:.1}", of(rates)));
    let time = |of: fn(RequestRates) -> Option<f64>| rates.and_then(of).map(duration);
    let fields = [
        ("RequestRate", number(|rates| rates.per_second)),
        ("ErrorRate", number(|rates| rates.errors_per_second)),
        ("Open", number(|rates| rates.open)),
        ("Median", time(|rates| rates.median_seconds)),
        ("P95", time(|rates| rates.p95_seconds)),
        ("P99", time(|rates| rates.p99_seconds)),
    ];
    row(fields.map(|(name, text)| (name, text.unwrap_or_else(|| "--".to_owned()))))
}

fn duration(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.1}ms", seconds * 1e3),
        0.01..1.0 => format!("{:.0}ms", seconds * 1e3),
        _ => format!("{seconds:.1}s"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_quiet_service_has_no_durations() {
        let busy = json!({"PerSecond": 120.04, "ErrorsPerSecond": 1, "Open": 2.5, "MedianSeconds": 0.0015, "P95Seconds": 0.175, "P99Seconds": 2.5});
        let services: Vec<ServiceRequests> = typed(json!([
            {"Name": "web", "Requests": busy, "TotalRequests": 900, "TotalErrors": 7},
            {"Name": "quiet"},
        ]));
        let rows = services.into_iter().map(service_row).collect();
        assert_eq!(
            REQUESTS.render(None, false, rows).unwrap(),
            "SERVICE   REQUESTS/S   ERRORS/S   OPEN      MEDIAN    P95       P99       TOTAL REQUESTS / ERRORS\n\
             web       120.0        1.0        2.5       1.5ms     175ms     2.5s      900 / 7\n\
             quiet     0.0          0.0        0.0       --        --        --        0 / 0\n"
        );
    }
}
