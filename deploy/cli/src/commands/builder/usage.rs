//! The command `builder du`.

use clap::Args;
use jiff::Timestamp;
use shoal_buildkit::control::{DiskUsageRequest, UsageRecord};
use shoal_cli_client::context::Context;
use shoal_render::human::{ago, decimal_size};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

/// Show the disk usage of the build cache
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder du --filter type=exec.cachemount")]
pub(super) struct UsageArgs {
    /// Provide filter values (e.g., until=24h)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: json, table, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Show all that is known of each entry
    #[arg(long, conflicts_with = "format")]
    verbose: bool,
}

pub(super) const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Reclaimable", "RECLAIMABLE"),
        ("Size", "SIZE"),
        ("LastUsedAt", "LAST ACCESSED"),
        ("Type", "TYPE"),
        ("Description", "DESCRIPTION"),
    ],
    table: "{{.ID}}\t{{.Reclaimable}}\t{{.Size}}\t{{.LastUsedAt}}",
    quiet: "{{.ID}}",
};

impl UsageArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (filter, age_limit) = super::filter(&self.filter)?;
        let request = DiskUsageRequest { filter, age_limit };
        let mut control = super::connect(context).await?.control();
        let usage = control.disk_usage(request).await.map_err(super::refused)?;
        let entries = usage.into_inner().record;
        if self.verbose {
            for entry in &entries {
                output::line(details(entry, context.now()))?;
            }
        } else {
            let rows = entries.iter().map(|entry| entry_row(entry, context.now()));
            LISTING.print(self.format.as_deref(), false, rows.collect())?;
        }
        match self.format {
            None => output::text(summary(&entries)),
            Some(_) => Ok(()),
        }
    }
}

pub(super) fn entry_row(entry: &UsageRecord, now: Timestamp) -> Row {
    let mark = if entry.mutable { "*" } else { "" };
    row([
        ("ID", format!("{}{mark}", entry.id)),
        ("Reclaimable", (!entry.in_use).to_string()),
        ("Size", decimal_size(entry.size)),
        ("LastUsedAt", last_used(entry, now)),
        ("Type", entry.record_type.clone()),
        ("Description", entry.description.clone()),
    ])
}

fn last_used(entry: &UsageRecord, now: Timestamp) -> String {
    let seconds = entry.last_used_at.map(|time| time.seconds);
    seconds.map_or_else(String::new, |seconds| ago(seconds, now))
}

fn details(entry: &UsageRecord, now: Timestamp) -> String {
    let created = entry.created_at.unwrap_or_default();
    let created = Timestamp::from_second(created.seconds).unwrap_or_default();
    let lines = [
        ("ID", entry.id.clone()),
        ("Parents", entry.parents.join("\n              ")),
        ("Created at", created.to_string()),
        ("Mutable", entry.mutable.to_string()),
        ("Reclaimable", (!entry.in_use).to_string()),
        ("Shared", entry.shared.to_string()),
        ("Size", decimal_size(entry.size)),
        ("Description", entry.description.clone()),
        ("Usage count", entry.usage_count.to_string()),
        ("Last used", last_used(entry, now)),
        ("Type", entry.record_type.clone()),
    ];
    let lines = lines.iter().filter(|(_, value)| !value.is_empty());
    lines
        .map(|(name, value)| format!("{:14}{value}\n", format!("{name}:")))
        .collect()
}

/// Returns the sums below the table. Entries that share files with images do not count as reclaimable.
fn summary(entries: &[UsageRecord]) -> String {
    let sum = |counts: &dyn Fn(&&UsageRecord) -> bool| -> i64 {
        entries.iter().filter(counts).map(|entry| entry.size).sum()
    };
    let shared = sum(&|entry| entry.shared);
    let total = sum(&|_| true);
    let mut text = String::new();
    if shared > 0 {
        text.push_str(&format!("Shared:\t\t{}\n", decimal_size(shared)));
        text.push_str(&format!("Private:\t{}\n", decimal_size(total - shared)));
    }
    let free = sum(&|entry| !entry.in_use);
    text + &format!(
        "Reclaimable:\t{}\nTotal:\t\t{}\n",
        decimal_size(free),
        decimal_size(total)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, size: i64) -> UsageRecord {
        UsageRecord {
            id: id.to_owned(),
            size,
            ..UsageRecord::default()
        }
    }

    #[test]
    fn sums_tell_what_can_be_freed() {
        let used = UsageRecord {
            in_use: true,
            ..entry("a", 1000)
        };
        let shared = UsageRecord {
            shared: true,
            ..entry("b", 500)
        };
        assert_eq!(
            summary(&[used, shared]),
            "Shared:\t\t500B\nPrivate:\t1kB\nReclaimable:\t500B\nTotal:\t\t1.5kB\n"
        );
    }

    #[test]
    fn details_leave_out_what_is_unknown() {
        let text = details(&entry("abc", 5), Timestamp::UNIX_EPOCH);
        assert!(text.starts_with("ID:           abc\n"), "{text}");
        assert!(!text.contains("Parents") && !text.contains("Last used"));
    }
}
