//! Reports for people. The cells of a line are separated by tabs, for [`shoal_render::table::align`].

use shoal_api_types::{ScanReport, Vulnerability};
use shoal_proto::spec::vulnerability::Severity;
use shoal_render::human::printable;
use strum::IntoEnumIterator;

use super::counted;

pub(crate) const HEADER: &str = "ID\tSEVERITY\tPACKAGE\tVERSION\tFIX\tPATH\tNOTE";

/// Returns the cells below [`HEADER`].
pub(crate) fn cells(found: &Vulnerability) -> String {
    let note = match &found.excepted_until {
        Some(end) => format!("excepted until {end}"),
        None => found.note.clone(),
    };
    let cells = [
        &found.id,
        found.severity.into_str(),
        &found.package,
        &found.version,
        found.fixed_version.as_deref().unwrap_or("none"),
        &found.path,
        &note,
    ];
    cells.map(printable).join("\t")
}

/// Returns the sentence below the table.
pub(crate) fn summary(reports: &[&ScanReport]) -> String {
    let found = reports.iter().flat_map(|report| &report.vulnerabilities);
    let label = |one: &Vulnerability| match one.excepted_until {
        Some(_) => "excepted",
        None => one.severity.into_str(),
    };
    let labels = Vec::from_iter(found.map(label));

    let mut parts = Vec::new();
    let severities = Severity::iter().rev().map(<&str>::from);
    for name in severities.chain(["excepted"]) {
        let count = labels.iter().filter(|label| **label == name).count();
        if count > 0 {
            parts.push(format!("{count} {name}"));
        }
    }

    let counts = format!("{}: {}.", counted(labels.len()), parts.join(", "));
    let is_complete = reports.iter().all(|report| report.gaps.is_empty());
    match (labels.is_empty(), is_complete) {
        (true, true) => "No known vulnerabilities.".to_owned(),
        (true, false) => "The scan is incomplete, so there may be vulnerabilities.".to_owned(),
        (false, true) => counts,
        (false, false) => format!("{counts} The scan is incomplete."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::scan::tests::report;

    #[test]
    fn texts_of_images_cannot_forge_cells_or_command_the_terminal() {
        let mut found = report().vulnerabilities.remove(0);
        found.package = "a\tb\n\x1b[2J".into();
        assert_eq!(cells(&found).split('\t').nth(2), Some(r"a\tb\n\u{1b}[2J"));
    }

    #[test]
    fn only_a_complete_scan_is_called_clean() {
        let mut report = report();
        assert_eq!(
            summary(&[&report]),
            "1 vulnerability: 1 high. The scan is incomplete."
        );

        report.vulnerabilities.clear();
        assert!(summary(&[&report]).starts_with("The scan is incomplete"));

        report.gaps.clear();
        assert_eq!(summary(&[&report]), "No known vulnerabilities.");
    }
}
