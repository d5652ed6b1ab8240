//! The file of `--exceptions`.

use std::path::Path;

use anyhow::{Context, anyhow};
use shoal_api_types::ScanReport;
use shoal_proto::time::Timestamp;
use shoal_proto::vulnerability::Exception;

use crate::human::printable;
use crate::output;

#[derive(Debug, Default)]
pub(crate) struct Exceptions {
    list: Vec<Exception>,
    now: Timestamp,
}

impl Exceptions {
    pub(super) fn read(file: &Path, now: Timestamp) -> anyhow::Result<Self> {
        let failed = || format!("cannot read the exceptions in {}", file.display());
        let text = std::fs::read_to_string(file).with_context(failed)?;
        let list = parse(&text).with_context(failed)?;

        for expired in list.iter().filter(|one| one.expires <= now) {
            let id = printable(&expired.id);
            let end = expired.expires;
            output::note(format!("WARNING: the exception for {id} expired at {end}"));
        }
        Ok(Self { list, now })
    }

    pub(crate) fn apply(&self, report: &mut ScanReport) {
        report.except(&self.list, self.now);
    }
}

fn parse(text: &str) -> anyhow::Result<Vec<Exception>> {
    let mut list = Vec::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.split_once('#').map_or(line, |(rule, _)| rule).trim();
        if !line.is_empty() {
            let invalid = |reason| anyhow!("line {number}: {line:?}: {reason}");
            list.push(line.parse().map_err(invalid)?);
        }
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_covers_aliases_until_its_day_ends() {
        let text = "\u{feff}# accepted\r\n\r\nghsa-1 = 2030-05-01 # not reachable\r\n";
        for (now, is_excepted) in [
            ("2030-05-01T23:59:59Z", true),
            ("2030-05-02T00:00:00Z", false),
        ] {
            let exceptions = Exceptions {
                list: parse(text).unwrap(),
                now: Timestamp::parse(now).unwrap(),
            };
            let mut report = crate::scan::tests::report();
            exceptions.apply(&mut report);
            assert_eq!(
                report.vulnerabilities[0].excepted_until.is_some(),
                is_excepted
            );
        }
    }

    #[test]
    fn an_error_names_its_line() {
        let error = parse("# forever\nCVE-2030-1\n").unwrap_err().to_string();
        assert!(
            error.starts_with("line 2: \"CVE-2030-1\": expected ID="),
            "{error}"
        );
    }
}
