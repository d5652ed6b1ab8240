//! The `system df` command.

use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::human::decimal_size;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use super::verbose;

const LISTING: Listing = Listing {
    headers: &[
        ("Type", "TYPE"),
        ("TotalCount", "TOTAL"),
        ("Active", "ACTIVE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
    ],
    table: "{{.Type}}\t{{.TotalCount}}\t{{.Active}}\t{{.Size}}\t{{.Reclaimable}}",
    quiet: "{{.Type}}",
};

/// Show disk usage
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal system df")]
pub(super) struct DfArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Show detailed information on space usage
    #[arg(short, long)]
    verbose: bool,
}

impl DfArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let usage = context.client.fetch("/system/df").await?;
        if self.verbose && self.format.is_none() {
            return output::text(verbose::text(&usage, context.now()).map_err(anyhow::Error::msg)?);
        }
        LISTING.print(self.format.as_deref(), false, rows(&usage))
    }
}

fn rows(usage: &Value) -> Vec<Row> {
    let containers = usage.items("Containers");
    let uses = |image: &Value| {
        containers
            .iter()
            .any(|container| container.text("ImageID") == image.text("Id"))
    };

    let is_up =
        |container: &Value| ["running", "paused", "restarting"].contains(&container.text("State"));
    let mounts = |volume: &Value| {
        volume.number("UsageData.RefCount") > 0
            || containers.iter().any(|container| {
                container
                    .items("Mounts")
                    .iter()
                    .any(|mount| mount.text("Name") == volume.text("Name"))
            })
    };

    let images = usage.items("Images");
    let layers = usage.number("LayersSize");
    let images = if layers > 0 {
        // Images share layers, so the sum of their sizes would be too large.
        let own = |image: &Value| image.number("Size") - image.number("SharedSize").max(0);
        let used: i64 = images.iter().filter(|image| uses(image)).map(own).sum();
        sized_row("Images", images, uses, layers, (layers - used).max(0))
    } else {
        usage_row("Images", images, uses, |image| image.number("Size"))
    };
    vec![
        images,
        usage_row("Containers", containers, is_up, |container| {
            container.number("SizeRw")
        }),
        usage_row("Local Volumes", usage.items("Volumes"), mounts, |volume| {
            volume.number("UsageData.Size").max(0)
        }),
        build_cache(usage.items("BuildCache")),
    ]
}

/// Returns the row of the build cache. Entries with the layers of images count there.
fn build_cache(entries: &[Value]) -> Row {
    let is_used = |entry: &Value| entry.truth("InUse");
    let size = |entry: &Value| match entry.truth("Shared") {
        true => 0,
        false => entry.number("Size"),
    };
    usage_row("Build Cache", entries, is_used, size)
}

fn usage_row(
    kind: &str,
    items: &[Value],
    active: impl Fn(&Value) -> bool,
    size: impl Fn(&Value) -> i64,
) -> Row {
    let total: i64 = items.iter().map(&size).sum();
    let free: i64 = items.iter().filter(|item| !active(item)).map(&size).sum();
    sized_row(kind, items, active, total, free)
}

#[expect(clippy::cast_precision_loss, reason = "a percentage without digits")]
fn sized_row(
    kind: &str,
    items: &[Value],
    active: impl Fn(&Value) -> bool,
    total: i64,
    free: i64,
) -> Row {
    let percent = if total > 0 {
        format!(" ({:.0}%)", free as f64 / total as f64 * 100.0)
    } else {
        String::new()
    };

    row([
        ("Type", kind.to_owned()),
        ("TotalCount", items.len().to_string()),
        (
            "Active",
            items.iter().filter(|item| active(item)).count().to_string(),
        ),
        ("Size", decimal_size(total)),
        ("Reclaimable", format!("{}{percent}", decimal_size(free))),
    ])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unused_images_can_be_reclaimed() {
        let usage = json!({"Images": [{"Id": "a", "Size": 1000}, {"Id": "b", "Size": 3000}], "Containers": [{"ImageID": "a", "State": "running", "SizeRw": 5}], "Volumes": null});
        assert_eq!(
            LISTING.render(None, false, rows(&usage)).unwrap(),
            "TYPE            TOTAL     ACTIVE    SIZE      RECLAIMABLE\n\
             Images          2         1         4kB       3kB (75%)\n\
             Containers      1         1         5B        0B (0%)\n\
             Local Volumes   0         0         0B        0B\n\
             Build Cache     0         0         0B        0B\n"
        );
        let shared = json!({"LayersSize": 3500, "Images": [{"Id": "a", "Size": 1000, "SharedSize": 500}, {"Id": "b", "Size": 3000, "SharedSize": 500}], "Containers": [{"ImageID": "a"}]});
        let text = LISTING.render(None, false, rows(&shared)).unwrap();
        assert!(text.contains("3.5kB     3kB (86%)"), "{text}");
    }

    #[test]
    fn the_build_cache_counts_its_own_layers() {
        let entry = |size, shared, used| json!({"Size": size, "Shared": shared, "InUse": used});
        let entries = [
            entry(1000, false, true),
            entry(3000, false, false),
            entry(5000, true, false),
        ];
        let text = LISTING.render(None, false, vec![build_cache(&entries)]);
        let text = text.unwrap();
        assert!(
            text.contains("3         1         4kB       3kB (75%)"),
            "{text}"
        );
    }
}
