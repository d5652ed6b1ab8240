//! The file of `--exceptions`.

use std::path::Path;

use anyhow::{Context, anyhow};
use shoal_api_types::ScanReport;
use shoal_proto::spec::vulnerability::Exception;
use shoal_proto::time::Timestamp;
use shoal_render::human::printable;
use shoal_render::output;

const LINE_ENDS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

#[derive(Debug, Default)]
pub(crate) struct Exceptions {
    list: Vec<Exception>,
    now: Timestamp,
}

impl Exceptions {
    pub(super) fn read(file: &Path, now: Timestamp) -> anyhow::Result<Self> {
        let failed = || format!("cannot read the exceptions in {}", file.display());
        let text = shoal_proto::syntax::text::read(file).with_context(failed)?;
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
    let text = text.replace("\r\n", "\n");

    let mut list = Vec::new();
    for (number, line) in (1..).zip(text.split(LINE_ENDS)) {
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
        let text = "# accepted\r\n\r\nghsa-1 = 2030-05-01 # not reachable\r\n";
        for (now, is_excepted) in [
            ("2030-05-01T23:59:59Z", true),
            ("2030-05-02T00:00:00Z", false),
        ] {
            let exceptions = Exceptions {
                list: parse(text).unwrap(),
                now: Timestamp::parse(now).unwrap(),
            };
            let mut report = crate::commands::scan::tests::report();
            exceptions.apply(&mut report);
            assert_eq!(
                report.vulnerabilities[0].excepted_until.is_some(),
                is_excepted
            );
        }
    }

    #[test]
    fn a_file_may_have_any_line_ending_and_be_in_utf16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}# café{end}A=2030-05-01 # unused{end}B=2030-05-01{end}");
                let little = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
                let big = Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));

                for bytes in [little, big, text.into_bytes()] {
                    std::fs::write(file.path(), &bytes).unwrap();
                    if mark.is_empty() && bytes.contains(&0) {
                        assert!(Exceptions::read(file.path(), Timestamp::ZERO).is_err());
                        continue;
                    }

                    let list = Exceptions::read(file.path(), Timestamp::ZERO).unwrap().list;
                    let ids = Vec::from_iter(list.iter().map(|one| one.id.as_str()));
                    assert_eq!(ids, ["A", "B"], "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn an_error_names_its_line() {
        let error = parse("# forever\r\nCVE-2030-1\n").unwrap_err().to_string();
        assert!(
            error.starts_with("line 2: \"CVE-2030-1\": expected ID="),
            "{error}"
        );
    }
}
