//! The command `search`.

use clap::Args;
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::image_name::Name;
use shoal_cli_client::look::Look as _;
use shoal_render::human;
use shoal_render::listing::{Listing, row};

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("StarCount", "STARS"),
        ("IsOfficial", "OFFICIAL"),
    ],
    table: "{{.Name}}\t{{.Description}}\t{{.StarCount}}\t{{.IsOfficial}}",
    quiet: "{{.Name}}",
};

/// Widest description in the table, in characters.
const DESCRIPTION: usize = 45;

/// Search Docker Hub for images
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal search --filter is-official=true busybox")]
pub(crate) struct SearchArgs {
    /// Filter output (e.g., stars=3)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Max number of search results
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    limit: u32,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Text in the names and descriptions of the images
    #[arg(value_name = "TERM")]
    term: String,
}

impl SearchArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let login = context.logins.for_image(Name::parse(&self.term).repository);
        let results = context
            .client
            .get("/images/search")
            .query("term", &self.term)
            .query("limit", self.limit.to_string())
            .filters(&Filters::parse(&self.filter)?)
            .header(AUTH_HEADER, login.await.header())
            .json()
            .await?;
        let rows = results.items("").iter().map(|result| {
            let description = result.text("description").replace(['\n', '\r'], " ");
            let description = human::listed_text(&description, DESCRIPTION, self.no_trunc);
            let is_official = result.truth("is_official");
            row([
                ("Name", result.text("name").to_owned()),
                ("Description", description),
                ("StarCount", result.number("star_count").to_string()),
                (
                    "IsOfficial",
                    if is_official { "[OK]" } else { "" }.to_owned(),
                ),
            ])
        });
        LISTING.print(self.format.as_deref(), false, rows.collect())
    }
}
