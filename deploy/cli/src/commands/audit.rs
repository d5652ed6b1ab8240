//! The `audit` command.

use anyhow::bail;
use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use shoal_api_types::{AuditEntry, AuditList};
use shoal_cli_client::context::Context;
use shoal_render::human::printable;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use crate::parse::time;

const FILTERS: [&str; 5] = ["user", "role", "action", "object", "outcome"];

const LISTING: Listing = Listing {
    headers: &[
        ("Time", "TIME"),
        ("LocalTime", "TIME"),
        ("Node", "NODE"),
        ("User", "USER"),
        ("Role", "ROLE"),
        ("Action", "ACTION"),
        ("Object", "OBJECT"),
        ("Outcome", "OUTCOME"),
        ("Status", "STATUS"),
        ("Reason", "REASON"),
    ],
    table: "{{.LocalTime}}\t{{.Node}}\t{{.User}}\t{{.Action}}\t{{.Object}}\t{{.Outcome}}\t{{.Reason}}",
    quiet: "{{.Time}}",
};

/// List who has changed or entered what, and the refusals
#[derive(Debug, Args)]
#[command(
    after_help = "A manager lists the entries of all managers. The newest entry comes last.

Example:
  shoal audit --since 24h --filter user=ci
  shoal audit --filter outcome=refused
  shoal audit --node worker-1"
)]
pub(crate) struct AuditArgs {
    /// Filter by user, role, action, object or outcome (done, failed, refused)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = filter)]
    filter: Vec<(String, String)>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Number of entries to show, up to 10000
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    last: usize,
    /// Show the requests that this node has received
    #[arg(long)]
    node: Option<String>,
    /// Show entries since a time (2026-01-02T13:23:37Z) or for a duration (42m)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show entries until a time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

impl AuditArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut request = context
            .client
            .get("/shoal/v1/audit")
            .query("limit", self.last)
            .query_some("node", self.node);
        for (name, value) in self.filter {
            request = request.query(&name, value);
        }
        for (name, text) in [("since", self.since), ("until", self.until)] {
            let instant = text.map(|text| time::instant(&text, context.now()));
            request = request.query_some(name, instant.transpose().map_err(anyhow::Error::msg)?);
        }

        let list: AuditList = request.decode().await?;
        let is_cut = list.entries.len() == self.last;
        let rows = list.entries.iter().rev().map(entry_row);
        LISTING.print(
            self.format.as_deref(),
            false,
            rows.collect::<anyhow::Result<_>>()?,
        )?;

        for warning in &list.warnings {
            output::note(format!("WARNING: {}", printable(warning)));
        }
        if is_cut {
            output::note("There may be older entries: use --last or --until.");
        }
        Ok(())
    }
}

fn filter(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) if FILTERS.contains(&name) => Ok((name.to_owned(), value.to_owned())),
        _ => bail!(
            "expected KEY=VALUE with one of the keys {}",
            FILTERS.join(", ")
        ),
    }
}

fn entry_row(entry: &AuditEntry) -> anyhow::Result<Row> {
    let time: Timestamp = entry.time.parse()?;
    let local = time.to_zoned_datetime(TimeZone::system());

    Ok(row([
        ("Time", time.to_string()),
        ("LocalTime", local.strftime("%F %T").to_string()),
        ("Node", entry.node.clone()),
        ("User", entry.user.clone()),
        ("Role", entry.role.clone()),
        ("Action", entry.action.clone()),
        ("Object", entry.object.clone()),
        ("Outcome", entry.outcome.into_str().to_owned()),
        ("Status", entry.status.to_string()),
        ("Reason", entry.reason.clone()),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_filters_are_refused() {
        assert_eq!(filter("user=a=b").unwrap().1, "a=b");
        assert!(filter("name=web").is_err());
        assert!(filter("user").is_err());
    }
}
