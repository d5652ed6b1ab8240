//! The `advisory` command: the records of vulnerabilities that scans use.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use shoal_api_types::{
    AdvisoryChange, AdvisorySet, check_advisory_import_size, check_advisory_size,
};
use shoal_cli_client::context::Context;
use shoal_render::exit::Failures;
use shoal_render::human::{self, printable};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use crate::commands::container::copy::pack::pack_contents;
use crate::commands::image;

const ROUTE: &str = "/shoal/v1/advisories";

const LISTING: Listing = Listing {
    headers: &[
        ("Ecosystem", "ECOSYSTEM"),
        ("Advisories", "ADVISORIES"),
        ("Modified", "MODIFIED"),
        ("ModifiedAt", "MODIFIED AT"),
        ("Status", "STATUS"),
    ],
    table: "{{.Ecosystem}}\t{{.Advisories}}\t{{.Modified}}\t{{.Status}}",
    quiet: "{{.Ecosystem}}",
};

/// Manage advisories: the known vulnerabilities that scans look for
#[derive(Debug, Args)]
pub(crate) struct AdvisoryArgs {
    #[command(subcommand)]
    command: AdvisoryCommand,
}

#[derive(Debug, Subcommand)]
enum AdvisoryCommand {
    /// Add advisories in the OSV format
    #[command(after_help = "Example:\n  shoal advisory import Debian/all.zip ./own-records")]
    Import {
        /// A record (*.json), or a folder or zip file of records; - reads a file from STDIN
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
    },
    /// List the ecosystems for which this node has advisories
    #[command(alias = "list", after_help = "Example:\n  shoal advisory ls")]
    Ls {
        /// Format output: table, json, or a Go template
        #[arg(long)]
        format: Option<String>,
    },
    /// Remove advisories
    #[command(
        alias = "remove",
        after_help = "Example:\n  shoal advisory rm Ubuntu ACME-2026-1"
    )]
    Rm {
        /// An ecosystem without a release, the ID of a record, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Let the daemon download the current advisories
    #[command(after_help = "Example:\n  shoal advisory update Debian PyPI")]
    Update {
        /// Ecosystems to download (default: the daemon's option advisory-ecosystems)
        #[arg(value_name = "ECOSYSTEM")]
        ecosystems: Vec<String>,
    },
}

impl AdvisoryArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let client = &context.client;
        let mut failures = Failures::default();
        match self.command {
            AdvisoryCommand::Import { paths } => {
                for path in &paths {
                    failures.keep(import(context, path).await);
                }
            }
            AdvisoryCommand::Ls { format } => {
                let sets: Vec<AdvisorySet> = client.get(ROUTE).decode().await?;
                let rows = sets.into_iter().map(|set| set_row(context, set));
                LISTING.print(format.as_deref(), false, rows.collect())?;
            }
            AdvisoryCommand::Rm { names } => {
                for name in &names {
                    failures.keep(remove(context, name).await);
                }
            }
            AdvisoryCommand::Update { mut ecosystems } => {
                if ecosystems.is_empty() {
                    ecosystems = client.get(format!("{ROUTE}/ecosystems")).decode().await?;
                }
                for ecosystem in &ecosystems {
                    failures.keep(update(context, ecosystem).await);
                }
            }
        }
        failures.finish()
    }
}

async fn import(context: &Context, path: &Path) -> anyhow::Result<()> {
    let name = path.to_string_lossy();
    let failed = || format!("cannot import {name:?}");
    let content = if path.is_dir() {
        let records = records_in(path)?;
        check_sizes(records.iter().map(|(file, _)| file.as_path())).with_context(failed)?;
        pack_contents(records)
    } else {
        let file = (name != "-").then_some(path);
        check_sizes([file.unwrap_or(Path::new("/dev/stdin"))]).with_context(failed)?;
        image::content(file).await?
    };

    let request = context.client.post(format!("{ROUTE}/import"));
    let change = request.query("name", &name).tar(content).decode().await?;
    print_import(&name, &change)
}

/// Applies the daemon's limits, which it would report only after gigabytes have been sent.
fn check_sizes<'a>(files: impl IntoIterator<Item = &'a Path>) -> anyhow::Result<()> {
    let mut total_bytes = 0;
    for file in files {
        // An unreadable file gets its error when it is sent.
        let size_bytes = file.metadata().map_or(0, |metadata| metadata.len());
        if file
            .extension()
            .is_some_and(|end| end.eq_ignore_ascii_case("json"))
        {
            check_advisory_size(size_bytes).with_context(|| format!("{file:?}"))?;
        }
        total_bytes += size_bytes;
        check_advisory_import_size(total_bytes)?;
    }
    Ok(())
}

/// Returns the path of each JSON file below `root`, and its name from there. Skips hidden files and folders.
fn records_in(root: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let mut records = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        let failed = || format!("cannot read {folder:?}");
        for entry in folder.read_dir().with_context(failed)? {
            let entry = entry.with_context(failed)?;
            let name = entry.file_name().to_string_lossy().to_lowercase();
            let path = entry.path();
            if name.starts_with('.') {
                continue;
            }

            if entry.file_type().with_context(failed)?.is_dir() {
                folders.push(path);
            } else if name.ends_with(".json") {
                records.push((path.clone(), path.strip_prefix(root)?.to_owned()));
            }
        }
    }

    anyhow::ensure!(!records.is_empty(), "{root:?} contains no records (*.json)");
    records.sort();
    Ok(records)
}

async fn update(context: &Context, ecosystem: &str) -> anyhow::Result<()> {
    let request = context.client.post(format!("{ROUTE}/update"));
    print_import(ecosystem, &request.query("name", ecosystem).decode().await?)
}

async fn remove(context: &Context, name: &str) -> anyhow::Result<()> {
    let request = context.client.delete(ROUTE).query("name", name);
    let change: AdvisoryChange = request.decode().await?;
    print(name, &format!("{} removed", change.changed), &change)
}

fn print_import(name: &str, change: &AdvisoryChange) -> anyhow::Result<()> {
    let mut counts = format!(
        "{} imported, {} already known",
        change.changed, change.known
    );
    if change.unsupported > 0 {
        counts += &format!(", {} of unsupported ecosystems", change.unsupported);
    }
    if change.skipped > 0 {
        counts += &format!(", {} skipped", change.skipped);
    }
    print(name, &counts, change)
}

fn print(name: &str, counts: &str, change: &AdvisoryChange) -> anyhow::Result<()> {
    for warning in &change.warnings {
        output::note(format!("WARNING: {}", printable(warning)));
    }
    output::line(format!("{}: {counts}", printable(name)))
}

fn set_row(context: &Context, set: AdvisorySet) -> Row {
    let status = if set.is_old { "old" } else { "current" };
    let modified = match human::since(&set.modified_at, context.now()).as_str() {
        "" => "N/A".to_owned(),
        span => format!("{span} ago"),
    };
    row([
        ("Ecosystem", printable(&set.ecosystem)),
        ("Advisories", set.advisories.to_string()),
        ("Modified", modified),
        ("ModifiedAt", set.modified_at),
        ("Status", status.to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_past_its_limit_is_refused_unread() {
        let folder = tempfile::tempdir().unwrap();
        for (name, size_bytes, count, expected) in [
            ("all.zip", 8 << 30, 1, None),
            ("all.zip", (8 << 30) + 1, 1, Some("larger than 8 GiB")),
            ("a.json", 32 << 20, 256, None),
            ("a.json", 32 << 20, 257, Some("larger than 8 GiB")),
            (
                "b.JSON",
                (32 << 20) + 1,
                1,
                Some("a record may have at most 32 MiB"),
            ),
        ] {
            let path = folder.path().join(name);
            let file = std::fs::File::create(&path).unwrap();
            file.set_len(size_bytes).unwrap();

            let error = check_sizes(vec![path.as_path(); count]).err();
            let cause = error.map(|error| error.root_cause().to_string());
            assert_eq!(cause.as_deref(), expected, "{count} of {name}");
        }
    }
}
