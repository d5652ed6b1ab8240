//! The build checks: habits in a Dockerfile that lead to surprises.
//!
//! ## Design notes
//! The checks only read the file and [`Facts`]. They cover all stages, also those that a build does not need.

mod from;
mod rules;
mod settings;
mod stage;

use std::collections::{BTreeMap, BTreeSet};

use crate::ast::{Dockerfile, Kind};
use crate::{Error, Warning, range};
use rules::Rule;
pub use settings::Settings;
use shoal_syntax::ignore::Ignore;

/// What the checks need to know besides the file.
#[derive(Debug, Clone, Default)]
pub struct Facts<'a> {
    /// Base images by number of the stage. One that is missing sets no variables.
    pub images: BTreeMap<usize, ImageFacts>,
    /// Arguments that every file has, such as `TARGETPLATFORM`, with their values.
    pub predefined: BTreeMap<String, String>,
    pub ignore: Option<&'a Ignore>,
}

/// What the base image of a stage sets.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ImageFacts {
    /// Names of environment variables.
    pub variables: BTreeSet<String>,
    /// Whether the image has a shell of its own (`SHELL`).
    pub has_shell: bool,
    /// The platform of the image and the wanted one; `None` if they fit.
    pub wrong_platform: Option<(String, String)>,
}

/// Runs the checks that the settings allow. The findings are in the order of the file.
#[must_use]
pub fn check(file: &Dockerfile, facts: &Facts<'_>, settings: &Settings) -> Vec<Warning> {
    let mut report = Report {
        settings,
        findings: Vec::new(),
    };
    letter_case(file, &mut report);
    for instruction in &file.instructions {
        if instruction.has_empty_line {
            let line = instruction.lines.1;
            report.add(
                &rules::EMPTY_CONTINUATION,
                (line, line),
                "Empty continuation line".to_owned(),
            );
        }
    }
    from::check(file, facts, &mut report);
    stage::check(file, facts, &mut report);

    report.findings.sort_by_key(|(line, _)| *line);
    report
        .findings
        .into_iter()
        .map(|(_, warning)| warning)
        .collect()
}

/// Returns the error that findings are with `error=true`.
#[must_use]
pub fn error(findings: &[Warning], settings: &Settings) -> Option<Error> {
    if !settings.is_error || findings.is_empty() {
        return None;
    }
    let mut names: Vec<&str> = Vec::new();
    for finding in findings {
        if !names.contains(&finding.rule.as_str()) {
            names.push(&finding.rule);
        }
    }
    let message = format!("lint violation found for rules: {}", names.join(", "));
    Some(Error {
        message,
        ranges: findings
            .iter()
            .flat_map(|finding| finding.ranges.clone())
            .collect(),
    })
}

struct Report<'a> {
    settings: &'a Settings,
    /// With their first lines.
    findings: Vec<(u32, Warning)>,
}

impl Report<'_> {
    fn add(&mut self, rule: &Rule, (first, last): (u32, u32), detail: String) {
        if !self.settings.allows(rule) {
            return;
        }
        let warning = Warning {
            rule: rule.name.to_owned(),
            description: rule.description.to_owned(),
            url: match rule.page {
                "" => String::new(),
                page => format!("https://docs.docker.com/go/dockerfile/rule/{page}/"),
            },
            detail,
            ranges: vec![range(first, last)],
        };
        self.findings.push((first, warning));
    }
}

/// Finds instructions whose letter case differs from that of most others.
fn letter_case(file: &Dockerfile, report: &mut Report) {
    let words = || file.instructions.iter().map(|found| found.word.as_str());
    let upper = words().filter(|word| is_upper(word)).count();
    let lower = words().filter(|word| is_lower(word)).count();
    let (is_right, majority): (fn(&str) -> bool, _) = if lower > upper {
        (is_lower, "lowercase")
    } else {
        (is_upper, "uppercase")
    };

    for instruction in &file.instructions {
        let word = &instruction.word;
        if !is_right(word) {
            let detail = format!(
                "Command '{word}' should match the case of the command majority ({majority})"
            );
            report.add(&rules::INSTRUCTION_CASING, instruction.lines, detail);
        }
    }
}

fn is_upper(word: &str) -> bool {
    !word.contains(|letter: char| letter.is_ascii_lowercase())
}

fn is_lower(word: &str) -> bool {
    !word.contains(|letter: char| letter.is_ascii_uppercase())
}

/// Number of the stage that a `FROM` continues, if the image is a stage above it.
fn base_stage(file: &Dockerfile, image: &str, before: usize) -> Option<usize> {
    let names = file
        .instructions
        .iter()
        .filter_map(|found| match &found.kind {
            Kind::From { name, .. } => Some(name.as_deref()),
            _ => None,
        });
    let stages: Vec<_> = names.take(before).collect();
    stages
        .iter()
        .rposition(|name| name.is_some_and(|name| name.eq_ignore_ascii_case(image)))
}

#[cfg(test)]
mod tests;
