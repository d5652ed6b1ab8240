//! The command `service scan`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_api_types::{ClusterScan, ScanReport, ScannedImage};
use shoal_cli_client::context::Context;
use shoal_render::human::{printable, short_id};
use shoal_render::output;
use shoal_render::table::align;

use crate::commands::scan::{Format, ScanOptions, sarif, table};

const SHOWN_NAMES: usize = 5;

/// Find vulnerabilities and packages in the images that run in the cluster
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service scan --package log4j
  shoal service scan --id CVE-2021-44228
  shoal service scan --fail-on high web")]
pub(super) struct ScanArgs {
    #[command(flatten)]
    options: ScanOptions,
    /// Show only the vulnerabilities with these IDs or aliases
    #[arg(long, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    id: Vec<String>,
    /// Show the packages whose name or source contains this text; needs no advisories
    #[arg(long, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    package: Vec<String>,
    /// Service names or IDs (default: all)
    service: Vec<String>,
}

impl ScanArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let exceptions = self.options.exceptions(context)?;
        let mut request = context.client.get("/shoal/v1/scan");
        for (name, values) in [
            ("service", &self.service),
            ("id", &self.id),
            ("package", &self.package),
        ] {
            for value in values {
                request = request.query(name, value);
            }
        }

        let mut scan: ClusterScan = request.decode().await?;
        for image in &mut scan.images {
            exceptions.apply(&mut image.report);
            self.options.note_unrated(&mut image.report);
        }

        let reports = Vec::from_iter(scan.images.iter().map(|image| &image.report));
        let printed = output::exact_line(match self.options.format {
            Format::Table => tables(&scan.images) + &self.conclusion(&scan, &reports),
            Format::Json => output::indented(&scan)?,
            Format::Sarif => {
                let accepted = &self.options.ignore_gaps;
                output::indented(&sarif::document(&by_service(&scan), accepted))?
            }
        });
        print_remarks(&scan);
        if self.service.is_empty() && !scan.idle_services.is_empty() {
            let names = abridged(scan.idle_services.iter().map(String::as_str));
            output::note(format!("Not scanned, because no task runs: {names}"));
        }
        self.options.verdict(&reports).and(printed)
    }

    /// A search without a result must not sound as if the images had no vulnerabilities at all.
    fn conclusion(&self, scan: &ClusterScan, reports: &[&ScanReport]) -> String {
        let is_search = !self.id.is_empty() || !self.package.is_empty();
        let lacks_package = scan.images.iter().all(|image| image.packages.is_empty());
        let is_clean =
            |report: &&ScanReport| report.vulnerabilities.is_empty() && report.gaps.is_empty();

        if !self.package.is_empty() && lacks_package {
            match reports.iter().all(is_clean) {
                true => "No package matches.".to_owned(),
                false => "No package matches, but the scan is incomplete.".to_owned(),
            }
        } else if is_search && reports.iter().all(is_clean) {
            "No known vulnerability matches.".to_owned()
        } else {
            table::summary(reports)
        }
    }
}

fn by_service(scan: &ClusterScan) -> Vec<(&str, &ScanReport)> {
    let mut reports = Vec::new();
    for image in &scan.images {
        reports.extend(
            image
                .services
                .keys()
                .map(|name| (name.as_str(), &image.report)),
        );
    }
    reports
}

/// Prints each gap and each note once, with its services.
fn print_remarks(scan: &ClusterScan) {
    let mut remarks: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (service, report) in by_service(scan) {
        let gaps = report.gaps.iter().map(|gap| ("WARNING", &gap.message));
        let notes = report.notes.iter().map(|note| ("NOTE", note));
        for remark in gaps.chain(notes) {
            remarks.entry(remark).or_default().insert(service);
        }
    }
    for ((label, message), services) in remarks {
        output::note(format!(
            "{label}: {}: {}",
            abridged(services.into_iter()),
            printable(message)
        ));
    }
}

/// Returns the table of packages and that of vulnerabilities, unless they are empty.
fn tables(images: &[ScannedImage]) -> String {
    let mut packages = vec!["SERVICE\tIMAGE ID\tPACKAGE\tVERSION\tPATH\tNODES".to_owned()];
    let mut vulnerabilities = vec![format!("SERVICE\tIMAGE ID\t{}", table::HEADER)];
    for image in images {
        for (service, nodes) in &image.services {
            let place = [service, short_id(&image.id)].map(printable).join("\t");
            let nodes = abridged(nodes.iter().map(String::as_str));
            for found in &image.packages {
                let cells = [&found.name, &found.version, found.path.as_str()].map(printable);
                packages.push(format!("{place}\t{}\t{nodes}", cells.join("\t")));
            }
            for found in &image.report.vulnerabilities {
                vulnerabilities.push(format!("{place}\t{}", table::cells(found)));
            }
        }
    }

    let filled = [packages, vulnerabilities]
        .into_iter()
        .filter(|lines| lines.len() > 1);
    filled
        .map(|lines| align(&lines.join("\n")) + "\n")
        .collect()
}

fn abridged<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let others = names.len().saturating_sub(SHOWN_NAMES);
    let shown = Vec::from_iter(names.take(SHOWN_NAMES).map(printable)).join(", ");
    match others {
        0 => shown,
        _ => format!("{shown} and {others} more"),
    }
}
