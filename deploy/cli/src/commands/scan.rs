//! The options, the output and the exit codes that `image scan` and `service scan` share.

mod exceptions;
pub(crate) mod sarif;
pub(crate) mod table;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use shoal_api_types::{GapKind, ScanReport, Vulnerability};
use shoal_cli_client::context::Context;
use shoal_proto::spec::vulnerability::Severity;
use shoal_proto::time::Timestamp;
use shoal_render::exit::fail;

pub(crate) use exceptions::Exceptions;

const EXIT_VULNERABLE: i32 = 2;
const EXIT_INCOMPLETE: i32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    #[default]
    Table,
    Json,
    Sarif,
}

#[derive(Debug, Default, Args)]
pub(crate) struct ScanOptions {
    /// File of accepted vulnerabilities, with lines of ID=YYYY-MM-DD (the last valid day)
    #[arg(long, value_name = "FILE")]
    exceptions: Option<PathBuf>,
    /// Exit with 2 from this severity on (negligible, unknown, low, medium, high, critical), and
    /// with 3 if the scan is incomplete
    #[arg(long, value_name = "SEVERITY")]
    fail_on: Option<Severity>,
    /// Format of the output
    #[arg(long, value_enum, default_value_t)]
    pub(crate) format: Format,
    /// Let these gaps pass --fail-on: missing-advisories, old-advisories, unknown-system, unreadable,
    /// not-checked
    #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = gap_kind)]
    pub(crate) ignore_gaps: Vec<GapKind>,
}

impl ScanOptions {
    /// Reads the file of `--exceptions`, and warns about the expired ones.
    pub(crate) fn exceptions(&self, context: &Context) -> anyhow::Result<Exceptions> {
        let now = Timestamp::from_seconds(context.now().as_second());
        match &self.exceptions {
            Some(file) => Exceptions::read(file, now),
            None => Ok(Exceptions::default()),
        }
    }

    /// Adds a note on the vulnerabilities that pass `--fail-on` only because nobody has rated them.
    pub(crate) fn note_unrated(&self, report: &mut ScanReport) {
        let Some(limit) = self.fail_on.filter(|limit| *limit > Severity::Unknown) else {
            return;
        };

        let is_unrated = |one: &&Vulnerability| {
            one.severity == Severity::Unknown && one.excepted_until.is_none()
        };
        let count = report.vulnerabilities.iter().filter(is_unrated).count();
        if count > 0 {
            report.notes.push(format!(
                "--fail-on {limit} has passed {} without a rating; --fail-on unknown stops these",
                counted(count)
            ));
        }
    }

    /// Fails with the exit code that `--fail-on` asks for.
    pub(crate) fn verdict(&self, reports: &[&ScanReport]) -> anyhow::Result<()> {
        let Some(limit) = self.fail_on else {
            return Ok(());
        };

        let fails = |one: &&Vulnerability| one.severity >= limit && one.excepted_until.is_none();
        let found = reports.iter().flat_map(|report| &report.vulnerabilities);
        let count = found.filter(fails).count();
        if count > 0 {
            let message = format!("found {} of severity {limit} or above", counted(count));
            return Err(fail(EXIT_VULNERABLE, message));
        }

        let mut gaps = reports.iter().flat_map(|report| &report.gaps);
        let Some(gap) = gaps.find(|gap| !self.ignore_gaps.contains(&gap.kind)) else {
            return Ok(());
        };
        let kind = serde_json::to_string(&gap.kind)?;
        let message = format!("the scan is incomplete; --ignore-gaps {kind} accepts that");
        Err(fail(EXIT_INCOMPLETE, message))
    }
}

fn gap_kind(text: &str) -> Result<GapKind, Error> {
    GapKind::deserialize(StrDeserializer::new(text))
}

fn counted(count: usize) -> String {
    match count {
        1 => "1 vulnerability".to_owned(),
        _ => format!("{count} vulnerabilities"),
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::Gap;

    use super::*;
    use shoal_render::exit::Exit;

    pub(super) fn report() -> ScanReport {
        ScanReport {
            vulnerabilities: vec![Vulnerability {
                id: "CVE-2030-1".into(),
                aliases: vec!["GHSA-1".into()],
                severity: Severity::High,
                package: "kelp".into(),
                version: "1.0".into(),
                path: "/my app/a.war!/kelp.jar".into(),
                fixed_version: Some("1.1".into()),
                ..Vulnerability::default()
            }],
            gaps: vec![Gap {
                kind: GapKind::OldAdvisories,
                message: "old".into(),
            }],
            notes: Vec::new(),
        }
    }

    fn code(report: &ScanReport, fail_on: &str, ignored: &str) -> i32 {
        let options = ScanOptions {
            fail_on: fail_on.parse().ok(),
            ignore_gaps: Vec::from_iter(gap_kind(ignored)),
            ..ScanOptions::default()
        };
        let error = options.verdict(&[report]).err();
        error.map_or(0, |error| error.downcast::<Exit>().unwrap().code)
    }

    #[test]
    fn a_note_counts_the_unrated_vulnerabilities_that_pass() {
        let notes = |fail_on: &str| {
            let mut report = report();
            report
                .vulnerabilities
                .extend(vec![Vulnerability::default(); 3]);
            report.vulnerabilities[1].excepted_until = Some("2031".into());
            let options = ScanOptions {
                fail_on: fail_on.parse().ok(),
                ..ScanOptions::default()
            };
            options.note_unrated(&mut report);
            report.notes.concat()
        };

        assert!(notes("low").starts_with("--fail-on low has passed 2 vulnerabilities without"));
        assert_eq!(notes("unknown"), "");
        assert_eq!(notes(""), "");
    }

    #[test]
    fn vulnerabilities_and_gaps_have_their_own_exit_codes() {
        let mut report = report();
        assert_eq!(code(&report, "", ""), 0);
        assert_eq!(code(&report, "high", ""), 2);
        assert_eq!(code(&report, "critical", "unreadable"), 3);
        assert_eq!(code(&report, "critical", "old-advisories"), 0);

        report.vulnerabilities[0].excepted_until = Some("2031".into());
        assert_eq!(code(&report, "high", "old-advisories"), 0);
    }
}
