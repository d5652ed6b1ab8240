//! The commands for the links to the dashboard, and for the sessions of browsers.

use clap::Args;
use shoal_api_types::{DashboardLink, DashboardSession};
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::listing::{Listing, row};
use shoal_render::{human, output};

use super::ROUTE;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("User", "USER"),
        ("From", "FROM"),
        ("CreatedSince", "CREATED"),
        ("Expires", "EXPIRES"),
        ("CreatedAt", "CREATED AT"),
        ("ExpiresAt", "EXPIRES AT"),
    ],
    table: "{{.ID}}\t{{.User}}\t{{.From}}\t{{.CreatedSince}}\t{{.Expires}}",
    quiet: "{{.ID}}",
};

/// Print a link with which one browser signs in to the cluster's dashboard
#[derive(Debug, Args)]
#[command(
    after_help = "The link works once, and for ten minutes. Its session can only read, and lasts 30 days.

Example:
  shoal swarm update --dashboard shoal.example.com
  shoal user create ann --role viewer --dashboard-only
  shoal user link ann"
)]
pub(super) struct LinkArgs {
    /// Name of the user
    name: String,
}

impl LinkArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = format!("{ROUTE}/{}/link", escape(&self.name));
        let link: DashboardLink = context.client.post(path).decode().await?;
        output::note("This link works once, and for ten minutes:");
        output::line(link.url)
    }
}

/// List the browsers that have signed in to the dashboard, and the unused links
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  shoal user sessions")]
pub(super) struct ListArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

impl ListArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context.client.get("/shoal/v1/dashboard/sessions");
        let now = context.now();
        let mut rows = Vec::new();
        for session in request.list::<DashboardSession>().await? {
            let from = match session.is_link {
                true => "unused link".to_owned(),
                false => session.visitor,
            };
            rows.push(row([
                ("ID", session.id),
                ("User", session.user),
                ("From", from),
                (
                    "CreatedSince",
                    human::since(&session.created_at, now) + " ago",
                ),
                ("Expires", human::expiry(session.expires_at.parse()?, now)),
                ("CreatedAt", session.created_at),
                ("ExpiresAt", session.expires_at),
            ]));
        }
        LISTING.print(self.format.as_deref(), self.quiet, rows)
    }
}

/// End a user's sessions of the dashboard
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  shoal user sign-out ann\n  shoal user sign-out ann 3f9a1c0b7e2d"
)]
pub(super) struct SignOutArgs {
    /// Name of the user
    name: String,
    /// ID from 'shoal user sessions' (default: all sessions and links of the user)
    session: Option<String>,
}

impl SignOutArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = format!("{ROUTE}/{}/sessions", escape(&self.name));
        let request = context.client.delete(path);
        request
            .query_some("id", self.session.as_ref())
            .done()
            .await?;
        output::line(self.session.unwrap_or(self.name))
    }
}
