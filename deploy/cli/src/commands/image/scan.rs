//! The command `image scan`.

use anyhow::Context as _;
use clap::Args;
use shoal_api_types::ScanReport;
use shoal_cli_client::context::Context;
use shoal_render::human::printable;
use shoal_render::output;
use shoal_render::table::align;

use crate::commands::scan::{Format, ScanOptions, sarif, table};

/// List the known vulnerabilities of an image
#[derive(Debug, Args)]
#[command(after_help = "Needs advisories: see 'shoal advisory'.

Example:
  shoal image scan web:1
  shoal image scan --fail-on high --exceptions accepted.txt web:1")]
pub(super) struct ScanArgs {
    #[command(flatten)]
    options: ScanOptions,
    /// Name or ID of an image on this node
    image: String,
}

impl ScanArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let exceptions = self.options.exceptions(context)?;
        let path = format!("/shoal/v1/images/{}/scan", super::path(&self.image));
        let answer = context.client.get(path).bytes().await?;
        let mut report: ScanReport =
            serde_json::from_slice(&answer).context("cannot decode the report")?;
        exceptions.apply(&mut report);
        self.options.note_unrated(&mut report);

        let printed = output::exact_line(self.render(&report)?);
        for gap in &report.gaps {
            output::note(format!("WARNING: {}", printable(&gap.message)));
        }
        for note in &report.notes {
            output::note(format!("NOTE: {}", printable(note)));
        }
        self.options.verdict(&[&report]).and(printed)
    }

    fn render(&self, report: &ScanReport) -> anyhow::Result<String> {
        match self.options.format {
            Format::Json => output::indented(report),
            Format::Sarif => {
                let accepted = &self.options.ignore_gaps;
                output::indented(&sarif::document(&[(&self.image, report)], accepted))
            }
            Format::Table if report.vulnerabilities.is_empty() => Ok(table::summary(&[report])),
            Format::Table => {
                let rows = Vec::from_iter(report.vulnerabilities.iter().map(table::cells));
                let lines = align(&format!("{}\n{}", table::HEADER, rows.join("\n")));
                Ok(format!("{lines}\n{}", table::summary(&[report])))
            }
        }
    }
}
