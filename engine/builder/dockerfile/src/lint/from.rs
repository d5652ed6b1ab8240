//! Checks of `FROM`.

use std::collections::BTreeMap;

use super::{Facts, Report, base_stage, is_lower, is_upper, rules};
use crate::ast::{Dockerfile, Instruction, Kind};
use crate::expand;
use crate::parse::nearest;

const RESERVED: [&str; 2] = ["scratch", "context"];

pub(super) fn check(file: &Dockerfile, facts: &Facts<'_>, report: &mut Report) {
    let globals = globals(file, facts);
    let mut names: Vec<&str> = Vec::new();
    let mut stages = 0;
    for instruction in &file.instructions {
        let Kind::From {
            image,
            name,
            platform,
        } = &instruction.kind
        else {
            continue;
        };

        if let Some(name) = name {
            check_name(instruction, name, report);
            if names.contains(&name.as_str()) {
                let detail = format!("Duplicate stage name {name:?}, stage names should be unique");
                report.add(&rules::DUPLICATE_STAGE, instruction.lines, detail);
            }
            names.push(name);
        }
        if let Some(platform) = platform {
            check_platform(instruction, platform, name.as_deref(), report);
            undeclared(file, instruction, platform, &globals, report);
        }
        undeclared(file, instruction, image, &globals, report);

        let is_invalid = image.contains('$')
            && expand::expand(image, &globals, file.escape).is_ok_and(|expanded| {
                base_stage(file, &expanded.text, stages).is_none() && !is_reference(&expanded.text)
            });
        if is_invalid {
            let detail = format!(
                "Default value for ARG {image} results in empty or invalid base image name"
            );
            report.add(&rules::INVALID_DEFAULT, instruction.lines, detail);
        }
        let base = facts.images.get(&stages);
        if let Some((actual, wanted)) = base.and_then(|base| base.wrong_platform.as_ref()) {
            let detail = format!(
                "Base image {image} was pulled with platform {actual:?}, expected {wanted:?} for current build"
            );
            report.add(&rules::BASE_PLATFORM, instruction.lines, detail);
        }
        stages += 1;
    }
}

/// Arguments before the first `FROM` with their default values.
fn globals(file: &Dockerfile, facts: &Facts<'_>) -> BTreeMap<String, String> {
    let mut globals = facts.predefined.clone();
    for instruction in &file.instructions {
        let Kind::Arg(pairs) = &instruction.kind else {
            break;
        };
        for pair in pairs {
            let text = pair.value.as_deref().unwrap_or_default();
            let value = expand::expand(text, &globals, file.escape).unwrap_or_default();
            globals.insert(pair.name.clone(), value.text);
        }
    }
    globals
}

fn check_name(instruction: &Instruction, name: &str, report: &mut Report) {
    let words: Vec<&str> = instruction.original.split_whitespace().collect();
    let [.., keyword, written] = words.as_slice() else {
        return;
    };
    if *written != name {
        let detail = format!("Stage name '{written}' should be lowercase");
        report.add(&rules::STAGE_NAME_CASING, instruction.lines, detail);
    }

    let from = &instruction.word;
    let differs = (is_upper(from) && !is_upper(keyword)) || (is_lower(from) && !is_lower(keyword));
    if differs {
        let detail = format!("'{keyword}' and '{from}' keywords' casing do not match");
        report.add(&rules::FROM_AS_CASING, instruction.lines, detail);
    }

    if RESERVED.contains(&name) {
        let detail = format!("Stage name should not use the same name as reserved stage {name:?}");
        report.add(&rules::RESERVED_STAGE, instruction.lines, detail);
    }
}

fn check_platform(
    instruction: &Instruction,
    platform: &str,
    name: Option<&str>,
    report: &mut Report,
) {
    if ["$TARGETPLATFORM", "${TARGETPLATFORM}"].contains(&platform) {
        let detail = format!(
            "Setting platform to predefined {platform} in FROM is redundant as this is the default behavior"
        );
        report.add(&rules::REDUNDANT_PLATFORM, instruction.lines, detail);
    }

    // A stage may be for one platform if its name says so.
    let mut parts = platform.split('/').filter(|part| !part.is_empty());
    let is_named = name.is_some_and(|name| parts.any(|part| name.contains(part)));
    if !platform.contains('$') && !is_named {
        let detail = format!("FROM --platform flag should not use constant value {platform:?}");
        report.add(&rules::CONSTANT_PLATFORM, instruction.lines, detail);
    }
}

fn undeclared(
    file: &Dockerfile,
    instruction: &Instruction,
    text: &str,
    globals: &BTreeMap<String, String>,
    report: &mut Report,
) {
    let unset = expand::expand(text, globals, file.escape)
        .unwrap_or_default()
        .unset;
    for name in unset {
        let near = nearest(&name, globals.keys().map(String::as_str))
            .map(|near| format!(" (did you mean {near}?)"))
            .unwrap_or_default();
        let detail = format!("FROM argument '{name}' is not declared{near}");
        report.add(&rules::UNDEFINED_IN_FROM, instruction.lines, detail);
    }
}

/// Returns whether a text can name an image. The engine has the full rules; here, the mistakes that empty
/// variables make are enough.
fn is_reference(text: &str) -> bool {
    let name_end = text.rfind('/').map_or(0, |slash| slash + 1);
    let (name, tag) = match text[name_end..].split_once([':', '@']) {
        Some((name, tag)) => (name, Some(tag)),
        None => (&text[name_end..], None),
    };
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-/:@".contains(letter);
    text.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && text.chars().all(is_allowed)
        && !text.contains("//")
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.ends_with(|letter: char| letter.is_ascii_alphanumeric())
        && is_lower(name)
        && tag.is_none_or(|tag| !tag.is_empty())
}
