//! The commands `stack history` and `stack rollback`.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::StackRevision;
use shoal_cli_client::context::Context;
use shoal_proto::object::rollout::note::shown_author;
use shoal_render::human::{ellipsis, since};
use shoal_render::listing::{Listing, Row, row};

use super::progress::WaitFlags;
use crate::parse::message::MessageFlag;

const LISTING: Listing = Listing {
    headers: &[
        ("Revision", "REVISION"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("State", "STATE"),
        ("Changes", "CHANGES"),
        ("Error", "ERROR"),
        ("Author", "AUTHOR"),
        ("Message", "MESSAGE"),
    ],
    table: "{{.Revision}}\t{{.CreatedSince}}\t{{.State}}\t{{.Changes}}\t{{.Error}}\t{{.Author}}\t{{.Message}}",
    quiet: "{{.Revision}}",
};

/// List the kept revisions of a stack, with their changes and outcomes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack history shop")]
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
    /// Name of the stack
    stack: String,
}

impl HistoryArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let call = context.client.get(super::path(&self.stack) + "/history");
        let revisions: Vec<StackRevision> = super::explained(context, call.decode().await).await?;
        let rows = revisions.iter().map(|one| self.row(one, context.now()));
        LISTING.print(self.format.as_deref(), self.quiet, rows.collect())
    }

    fn row(&self, revision: &StackRevision, now: Timestamp) -> Row {
        let width = if self.no_trunc { usize::MAX } else { 60 };
        let rollback = revision
            .rollback_to
            .map(|number| format!("rollback to {number}"));
        let changes = [rollback.as_slice(), &revision.changed_services].concat();
        row([
            ("Revision", revision.number.to_string()),
            ("CreatedSince", since(&revision.created_at, now) + " ago"),
            ("CreatedAt", revision.created_at.clone()),
            ("State", revision.state.into_str().to_owned()),
            ("Changes", ellipsis(&changes.join(", "), width)),
            ("Error", ellipsis(&revision.message, width)),
            (
                "Author",
                shown_author(&revision.author, &revision.claimed_author),
            ),
            ("Message", ellipsis(&revision.change_message, width)),
        ])
    }
}

/// Return all services and configs of a stack to an earlier revision
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack rollback shop
  shoal stack rollback --to 3 shop")]
pub(super) struct RollbackArgs {
    /// Revision from "stack history" (default: the last one that was deployed before the newest)
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Also restore the old contents of secrets
    #[arg(long)]
    with_secrets: bool,
    #[command(flatten)]
    message: MessageFlag,
    #[command(flatten)]
    wait: WaitFlags,
    /// Name of the stack
    stack: String,
}

impl RollbackArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let call = context.client.post(super::path(&self.stack) + "/rollback");
        let call = call.query_some("message", self.message.message);
        let call = call.query_if("with-secrets", self.with_secrets);
        self.wait
            .submit(context, &self.stack, call.query_some("to", self.to))
            .await
    }
}
