//! Runs the build checks with what the conversion has found out.

use super::Converter;
use super::stage::Stage;
use crate::Warning;
use crate::config::Image;
use crate::lint::{self, Facts, ImageFacts};

/// Checks of what instructions do. As in BuildKit, they do not count in stages that a build does not need, so that
/// these cannot fail it (`check=error=true`).
const OF_STEPS: [&str; 9] = [
    "CopyIgnoredFile",
    "ExposeInvalidFormat",
    "ExposeProtoCasing",
    "JSONArgsRecommended",
    "LegacyKeyValueFormat",
    "MultipleInstructionsDisallowed",
    "SecretsUsedInArgOrEnv",
    // The images of these stages are not loaded, either, so their variables are unknown.
    "UndefinedVar",
    "WorkdirRelativePath",
];

impl Converter<'_> {
    pub(super) fn check(&self) -> Vec<Warning> {
        let stages = &self.stages[..self.own_stages];
        let images = stages.iter().map(image).enumerate();
        let facts = Facts {
            images: images.collect(),
            predefined: self.predefined().values().clone(),
            ignore: self.context.ignore.as_ref(),
        };
        let mut findings = lint::check(self.source.file, &facts, &self.source.settings);

        let is_unused = |line: i32| {
            let mut unused = stages.iter().filter(|stage| !stage.is_done);
            unused.any(|stage| stage.has_line(line))
        };
        findings.retain(|finding| {
            let start = finding.ranges.first().and_then(|range| range.start);
            let line = start.map_or(0, |start| start.line);
            !OF_STEPS.contains(&finding.rule.as_str()) || !is_unused(line)
        });
        findings
    }
}

/// Returns what the checks need to know of the image that a stage starts from.
fn image(stage: &Stage) -> ImageFacts {
    let image = Image::parse(&stage.base_config).unwrap_or_default();
    let variables = image.config.env.iter().flatten();
    let names = variables.filter_map(|entry| entry.split('=').next());
    ImageFacts {
        variables: names.map(str::to_owned).collect(),
        has_shell: image.config.shell.is_some_and(|shell| !shell.is_empty()),
        wrong_platform: stage.wrong_platform.clone(),
    }
}
