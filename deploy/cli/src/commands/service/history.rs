//! The `service history` command.

use clap::Args;
use shoal_api_types::{CanaryComparison, Revision, SpecChange};
use shoal_cli_client::context::Context;
use shoal_proto::object::rollout::note::shown_author;
use shoal_render::human::{ellipsis, given_name, since};
use shoal_render::listing::{Listing, row};

use super::steer::path;

const LISTING: Listing = Listing {
    headers: &[
        ("Revision", "REVISION"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Image", "IMAGE"),
        ("Outcome", "OUTCOME"),
        ("FailedRequests", "FAILED REQUESTS"),
        ("Changes", "CHANGES"),
        ("Error", "ERROR"),
        ("Author", "AUTHOR"),
        ("Message", "MESSAGE"),
    ],
    table: "{{.Revision}}\t{{.CreatedSince}}\t{{.Image}}\t{{.Outcome}}\t{{.Changes}}\t{{.Error}}\t{{.Author}}\t{{.Message}}",
    quiet: "{{.Revision}}",
};

/// The listing for a service whose requests have decided about canaries.
const WITH_REQUESTS: Listing = Listing {
    table: "{{.Revision}}\t{{.CreatedSince}}\t{{.Image}}\t{{.Outcome}}\t{{.FailedRequests}}\t\
        {{.Changes}}\t{{.Error}}\t{{.Author}}\t{{.Message}}",
    ..LISTING
};

fn failed_requests(seen: CanaryComparison) -> String {
    format!(
        "{}/{} (old {}/{})",
        seen.canary_errors, seen.canary_requests, seen.old_errors, seen.old_requests
    )
}

/// List the last ten specs of a service, with their changes and outcomes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service history web
  shoal service rollback --to 3 web")]
pub(super) struct HistoryArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display the numbers of the revisions
    #[arg(short, long)]
    quiet: bool,
    /// Service name or ID
    service: String,
}

impl HistoryArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context.client.get(path(&self.service, "history"));
        let revisions: Vec<Revision> = request.decode().await?;

        let has_figures = revisions.iter().any(|one| one.comparison.is_some());
        let listing = if has_figures { WITH_REQUESTS } else { LISTING };
        let mut rows = Vec::new();
        for revision in revisions {
            let changes = revision.changes.iter().flatten();
            let changed = Vec::from_iter(changes.map(|change| self.describe(change))).join(", ");
            rows.push(row([
                ("Revision", revision.number.to_string()),
                (
                    "CreatedSince",
                    since(&revision.created_at, context.now()) + " ago",
                ),
                ("CreatedAt", revision.created_at),
                (
                    "Image",
                    self.shorten(self.image(revision.spec.task_template.image()), 60),
                ),
                ("Outcome", revision.outcome),
                (
                    "FailedRequests",
                    revision.comparison.map(failed_requests).unwrap_or_default(),
                ),
                ("Changes", self.shorten(&changed, 80)),
                ("Error", self.shorten(&revision.message, 30)),
                (
                    "Author",
                    shown_author(&revision.author, &revision.claimed_author),
                ),
                ("Message", self.shorten(&revision.change_message, 60)),
            ]));
        }
        listing.print(self.format.as_deref(), self.quiet, rows)
    }

    /// Scripts that name a format get the whole name of a sent image.
    fn image<'a>(&self, name: &'a str) -> &'a str {
        match self.no_trunc || self.format.is_some() {
            true => name,
            false => given_name(name),
        }
    }

    fn describe(&self, change: &SpecChange) -> String {
        match [&change.old, &change.new].map(|name| self.image(name)) {
            _ if change.field != "Image" => change.to_string(),
            [old, new] if old == new => "Image: another build".to_owned(),
            [old, new] => format!("Image: {old} -> {new}"),
        }
    }

    /// Cuts each digest in a text to its first digits, and then the text to `width`.
    fn shorten(&self, text: &str, width: usize) -> String {
        if self.no_trunc {
            return text.to_owned();
        }
        let mut parts = text.split("@sha256:");
        let mut short = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            short.push('@');
            short.extend(part.chars().take(7).chain(part.chars().skip(64)));
        }
        ellipsis(&short, width)
    }
}
