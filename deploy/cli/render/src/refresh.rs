//! Tables that are printed again and again, for the `stats` commands.

use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use crate::listing::{Listing, Row};
use crate::{output, terminal};

/// Shortest time from one sample to the next.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct RefreshFlags {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Disable streaming stats and only pull the first result
    #[arg(long)]
    no_stream: bool,
}

impl RefreshFlags {
    /// Prints the rows and the warnings of each sample.
    pub async fn show<F>(&self, listing: &Listing, sample: impl Fn() -> F) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<(Vec<Row>, Vec<String>)>>,
    {
        let text = || async {
            let (rows, warnings) = sample().await?;
            Ok((self.render(listing, rows)?, warnings))
        };
        self.show_text(text).await
    }

    pub fn render(&self, listing: &Listing, rows: Vec<Row>) -> anyhow::Result<String> {
        let text = listing.render(self.format.as_deref(), false, rows);
        text.map_err(anyhow::Error::msg)
    }

    /// Returns whether the user has chosen no format of their own.
    pub fn is_default_table(&self) -> bool {
        matches!(self.format.as_deref(), None | Some("" | "table"))
    }

    /// Prints the text and the warnings of each sample.
    pub async fn show_text<F>(&self, sample: impl Fn() -> F) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<(String, Vec<String>)>>,
    {
        loop {
            let next = Instant::now() + PERIOD;
            let (text, warnings) = sample().await?;

            if !self.no_stream && terminal::stdout_is_terminal() {
                output::exact_text("\x1b[H\x1b[J")?;
            }
            output::exact_text(text)?;
            for warning in warnings {
                output::note(format!("WARNING: {warning}"));
            }

            if self.no_stream {
                return Ok(());
            }
            tokio::time::sleep_until(next).await;
        }
    }
}
