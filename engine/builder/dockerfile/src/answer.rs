//! Answers questions about a Dockerfile, which clients ask by the option `requestid` (`docker build --call`).
//!
//! Each answer has the fields `result.json` for programs and `result.txt` for people, in BuildKit's forms.

use std::collections::BTreeMap;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::{Value, json};
use shoal_buildkit::pb;

use crate::ast::{Dockerfile, Kind};
use crate::{Error, Request, Warning, range};

/// The answer's fields by name.
pub(crate) type Answer = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    /// The findings of the build checks.
    Lint,
    /// Arguments, secrets and SSH agents that the target can use.
    Outline,
    /// The stages.
    Targets,
    /// The questions that the frontend answers.
    Describe,
}

/// Names of the questions, with what they answer.
const QUESTIONS: [(Question, &str, &str); 4] = [
    (Question::Lint, "frontend.lint", "Lint a Dockerfile"),
    (
        Question::Outline,
        "frontend.outline",
        "List all parameters current build target supports",
    ),
    (
        Question::Targets,
        "frontend.targets",
        "List all targets current build supports",
    ),
    (
        Question::Describe,
        "frontend.subrequests.describe",
        "List available subrequest types",
    ),
];

impl Question {
    pub(crate) fn parse(name: &str) -> Result<Self, Error> {
        let found = QUESTIONS.iter().find(|(_, known, _)| *known == name);
        found.map(|(question, ..)| *question).ok_or_else(|| {
            let names = QUESTIONS.map(|(_, name, _)| name).join(", ");
            Error::new(format!(
                "unsupported request {name}: the frontend answers {names}"
            ))
        })
    }
}

/// Something that the target can use, with the line that declares it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Parameter {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) description: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) value: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) required: bool,
    #[serde(serialize_with = "location")]
    pub(crate) location: (u32, u32),
}

/// What a target can use.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Outline {
    /// Name of the target; empty if its stage has none.
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) arguments: Vec<Parameter>,
    pub(crate) secrets: Vec<Parameter>,
    pub(crate) agents: Vec<Parameter>,
}

fn location<S: serde::Serializer>(lines: &(u32, u32), serializer: S) -> Result<S::Ok, S::Error> {
    location_json(&[range(lines.0, lines.1)]).serialize(serializer)
}

fn location_json(ranges: &[pb::Range]) -> Value {
    let position = |position: Option<pb::Position>| {
        let position = position.unwrap_or_default();
        json!({ "line": position.line })
    };
    let ranges: Vec<_> = ranges
        .iter()
        .map(|range| json!({ "start": position(range.start), "end": position(range.end) }))
        .collect();
    json!({ "ranges": ranges })
}

/// Returns what a comment above an instruction says of a name: the rest of the line that begins with it.
pub(crate) fn description(comments: &[String], name: &str) -> String {
    let about = |comment: &String| {
        let rest = comment.trim().strip_prefix(name)?;
        rest.starts_with(' ').then(|| rest.trim().to_owned())
    };
    match name {
        "" => String::new(),
        _ => comments.iter().find_map(about).unwrap_or_default(),
    }
}

fn answer(result: &impl Serialize, text: String) -> Result<Answer, Error> {
    let result = serde_json::to_vec_pretty(result)
        .map_err(|error| Error::new(format!("cannot write the answer: {error}")))?;
    Ok(BTreeMap::from([
        ("result.json".to_owned(), result),
        ("result.txt".to_owned(), text.into_bytes()),
        ("version".to_owned(), b"1.0.0".to_vec()),
    ]))
}

pub(crate) fn describe() -> Result<Answer, Error> {
    let fields = ["result.json", "result.txt"];
    let fields = fields.map(|name| json!({ "name": name, "description": "" }));
    let questions: Vec<_> = QUESTIONS
        .iter()
        .map(|(question, name, description)| {
            let options = match question {
                Question::Outline | Question::Lint => {
                    json!([{ "name": "target", "description": "Target build stage" }])
                }
                _ => json!([]),
            };
            json!({
                "name": name,
                "version": "1.0.0",
                "type": "rpc",
                "description": description,
                "opts": options,
                "inputs": null,
                "metadata": fields,
                "refs": null,
            })
        })
        .collect();
    let rows = QUESTIONS.iter().map(|(_, name, description)| {
        let name = name.strip_prefix("frontend.").unwrap_or(name);
        vec![
            name.to_owned(),
            "1.0.0".to_owned(),
            (*description).to_owned(),
        ]
    });
    let text = table(&["NAME", "VERSION", "DESCRIPTION"], rows, 1);
    answer(&questions, text)
}

pub(crate) fn targets(file: &Dockerfile, request: &Request) -> Result<Answer, Error> {
    let stages = file.instructions.iter();
    let stages = stages.filter(|instruction| matches!(instruction.kind, Kind::From { .. }));
    let count = stages.clone().count();
    let mut targets = Vec::with_capacity(count);
    let mut rows = Vec::with_capacity(count);
    for (number, instruction) in stages.enumerate() {
        let Kind::From {
            image,
            name,
            platform,
        } = &instruction.kind
        else {
            continue;
        };
        let name = name.as_deref().unwrap_or_default();
        let description = description(&instruction.comments, name);
        let is_default = number + 1 == count;
        let mut target = serde_json::Map::new();
        let mut set = |key: &str, value: &str| {
            if !value.is_empty() {
                target.insert(key.to_owned(), value.into());
            }
        };
        set("name", name);
        set("description", &description);
        set("base", image);
        set("platform", platform.as_deref().unwrap_or_default());
        if is_default {
            target.insert("default".to_owned(), true.into());
        }
        let (first, last) = instruction.lines;
        target.insert("location".to_owned(), location_json(&[range(first, last)]));
        targets.push(target);

        let shown = match (name, is_default) {
            ("", true) => "(default)".to_owned(),
            (name, true) => format!("{name} (default)"),
            (name, false) => name.to_owned(),
        };
        if !shown.is_empty() {
            rows.push(vec![shown, description]);
        }
    }
    let text = table(&["TARGET", "DESCRIPTION"], rows, 1);
    let result = json!({ "targets": targets, "sources": [STANDARD.encode(&request.text)] });
    answer(&result, text)
}

pub(crate) fn outline(outline: &Outline, request: &Request) -> Result<Answer, Error> {
    let mut result = serde_json::Map::new();
    for (name, parameters) in [
        ("args", &outline.arguments),
        ("secrets", &outline.secrets),
        ("ssh", &outline.agents),
    ] {
        if !parameters.is_empty() {
            result.insert(name.to_owned(), json!(parameters));
        }
    }
    result.insert(
        "sources".to_owned(),
        json!([STANDARD.encode(&request.text)]),
    );

    for (key, value) in [
        ("name", &outline.name),
        ("description", &outline.description),
    ] {
        if !value.is_empty() {
            result.insert(key.to_owned(), json!(value));
        }
    }

    let mut text = match (outline.name.as_str(), outline.description.as_str()) {
        ("", _) => String::new(),
        (name, "") => format!("TARGET: {name}\n\n"),
        (name, about) => format!("TARGET:      {name}\nDESCRIPTION: {about}\n\n"),
    };
    if !outline.arguments.is_empty() {
        let rows = outline.arguments.iter().map(|argument| {
            let Parameter {
                name,
                value,
                description,
                ..
            } = argument.clone();
            vec![name, value, description]
        });
        text.push_str(&table(&["BUILD ARG", "VALUE", "DESCRIPTION"], rows, 3));
        text.push('\n');
    }
    for (title, parameters) in [("SECRET", &outline.secrets), ("SSH", &outline.agents)] {
        if parameters.is_empty() {
            continue;
        }
        let rows = parameters.iter().map(|parameter| {
            let required = if parameter.required { "true" } else { "" };
            vec![parameter.name.clone(), required.to_owned()]
        });
        text.push_str(&table(&[title, "REQUIRED"], rows, 3));
        text.push('\n');
    }
    answer(&result, text)
}

/// Answers with the findings of the checks, and with the error that would end the build.
pub(crate) fn lint(
    findings: &[Warning],
    error: Option<&Error>,
    request: &Request,
) -> Result<Answer, Error> {
    let warnings: Vec<_> = findings
        .iter()
        .map(|finding| {
            json!({
                "ruleName": finding.rule,
                "description": finding.description,
                "url": finding.url,
                "detail": finding.detail,
                "location": location_json(&finding.ranges),
            })
        })
        .collect();
    let mut result = json!({
        "warnings": warnings,
        "sources": [{
            "filename": request.file_name,
            "data": STANDARD.encode(&request.text),
            "language": "Dockerfile",
        }],
    });
    if let Some(error) = error {
        result["buildError"] = json!({
            "message": error.message,
            "location": location_json(&error.ranges),
        });
    }

    let mut text = String::new();
    for finding in findings {
        let _ = writeln!(
            text,
            "\nWARNING: {} - {}\n{}",
            finding.rule, finding.url, finding.detail
        );
        text.push_str(&excerpt(request, &finding.ranges));
    }
    if let Some(error) = error {
        let _ = writeln!(text, "\nERROR: {}", error.message);
        text.push_str(&excerpt(request, &error.ranges));
    }
    let mut answer = answer(&result, text)?;
    let status = usize::from(!findings.is_empty() || error.is_some());
    answer.insert("result.statuscode".to_owned(), status.to_string().into());
    Ok(answer)
}

/// Shows lines of the file with two lines around them.
fn excerpt(request: &Request, ranges: &[pb::Range]) -> String {
    const AROUND: usize = 2;
    let line = |position: Option<pb::Position>| {
        let line = position.map_or(1, |position| position.line);
        usize::try_from(line).unwrap_or(1)
    };
    let lines = ranges
        .iter()
        .map(|range| (line(range.start), line(range.end)));
    let (Some(first), Some(last)) = (
        lines.clone().map(|(first, _)| first).min(),
        lines.clone().map(|(_, last)| last).max(),
    ) else {
        return String::new();
    };
    let file = String::from_utf8_lossy(&request.text);
    let mut text = format!("{}:{first}\n--------------------\n", request.file_name);
    let shown = file
        .split('\n')
        .enumerate()
        .map(|(index, line)| (index + 1, line));
    for (number, content) in shown {
        if number + AROUND < first || number > last + AROUND {
            continue;
        }
        let is_meant = lines
            .clone()
            .any(|(first, last)| (first..=last).contains(&number));
        let mark = if is_meant { ">>>" } else { "   " };
        let _ = writeln!(
            text,
            "{number:4} | {mark} {}",
            content.trim_end_matches('\r')
        );
    }
    text + "--------------------\n"
}

/// Aligns columns. The last one has no blanks behind it.
fn table(titles: &[&str], rows: impl IntoIterator<Item = Vec<String>>, gap: usize) -> String {
    let titles = titles.iter().map(|title| (*title).to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(titles).chain(rows).collect();
    let mut text = String::new();
    for row in &rows {
        for (column, cell) in row.iter().enumerate() {
            text.push_str(cell);
            if column + 1 == row.len() {
                continue;
            }
            let widths = rows.iter().map(|row| row[column].chars().count());
            let width = widths.max().unwrap_or(0) + gap;
            text.extend(std::iter::repeat_n(' ', width - cell.chars().count()));
        }
        text.push('\n');
    }
    text
}
