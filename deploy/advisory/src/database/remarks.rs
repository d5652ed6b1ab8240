//! [`Remarks`], the records of an import that do not work as their authors meant.

use shoal_api_types::AdvisoryChange;

use crate::advisory::Advisory;
use crate::archive::Found;

/// Number of records that the warnings name of each kind.
const NAMED: usize = 10;
/// Reasons quote the input.
const TEXT_LIMIT_CHARS: usize = 300;

#[derive(Default)]
pub(super) struct Remarks {
    skipped: Examples,
    matching_nothing: Examples,
}

#[derive(Default)]
struct Examples {
    first: Vec<String>,
    others: u64,
}

impl Examples {
    fn add(&mut self, text: String) {
        if self.first.len() < NAMED {
            self.first.push(text);
        } else {
            self.others += 1;
        }
    }
}

impl Remarks {
    pub(super) fn add(&mut self, found: &Found) {
        match found {
            Found::Valid(advisory) if advisory.matches_nothing() => {
                self.matching_nothing.add(printable(&advisory.head.id));
            }
            Found::Valid(_) => {}
            Found::Invalid { reason, stand_in } => {
                let effect = effect_of(stand_in.as_ref());
                self.skipped
                    .add(format!("skipped {}; {effect}", printable(reason)));
            }
        }
    }

    pub(super) fn write_to(self, change: &mut AdvisoryChange) {
        let Examples { first, others } = self.skipped;
        change.skipped = first.len() as u64 + others;
        change.warnings.extend(first);
        if others > 0 {
            change.warnings.push(format!("skipped {others} more"));
        }

        let Examples { first, others } = self.matching_nothing;
        let mut ids = first.join(", ");
        if others > 0 {
            ids += &format!(" and {others} more");
        }
        if !ids.is_empty() {
            change.warnings.push(format!(
                "{ids} can match nothing: a record needs a package of a supported ecosystem, \
                 with versions or a range of versions"
            ));
        }
    }
}

fn effect_of(stand_in: Option<&Advisory>) -> &'static str {
    if stand_in.is_some_and(|one| !one.affected.is_empty()) {
        "scans of its packages have a gap"
    } else {
        "no scan shows a gap for it"
    }
}

fn printable(text: &str) -> String {
    let start = String::from_iter(text.chars().take(TEXT_LIMIT_CHARS));
    start.replace(char::is_control, "\u{fffd}")
}
