//! Templates in the host name, environment and mounts of a service, such as `{{.Node.Hostname}}`,
//! as in Swarm. Secrets and configs can be templates, too.
//!
//! ## Design notes
//! Release 485eb5d knows only fields, `index .Service.Labels "name"` and trim markers. These `Part`s have
//! messages that list what exists. Other templates go to [`go_template`], and nodes of that release refuse them.
//! These nodes also refuse files that are not UTF-8 (see [`bytes`]).
//! A manager checks such a template with example values, so an error in another branch shows only in the task.

mod bytes;
mod values;

use std::cell::Cell;

use serde_json::{Value, json};

use crate::go_template::{self, Include, Piece};
use crate::spec::{ContainerSpec, Labels};

pub use values::Values;

/// The value that replaces an action in a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placeholder<'a> {
    ServiceId,
    ServiceName,
    /// All labels of the service, in the format in which Go prints a map.
    ServiceLabels,
    /// One label of the service.
    ServiceLabel {
        name: &'a str,
        /// Whether the label must exist. `.Service.Labels.name` requires it; `index` returns an
        /// empty text without it.
        required: bool,
    },
    NodeId,
    NodeHostname,
    NodeArchitecture,
    NodeOs,
    TaskId,
    TaskName,
    /// Slot of the task; for global services the id of the node.
    TaskSlot,
    /// A secret, config or variable of the container. Allowed only in secrets and configs.
    Of {
        source: Source,
        /// Name of the variable, or target file of the secret or config in the container.
        name: &'a str,
    },
}

/// The kind of a value that only secrets and configs can include.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Contents of a secret.
    Secret,
    /// Contents of a config.
    Config,
    /// Value of an environment variable.
    Variable,
}

/// A part of a parsed template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part<'a> {
    /// Literal text.
    Text(&'a str),
    Value(Placeholder<'a>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// `{{` without `}}`.
    #[error("unclosed action")]
    Unclosed,
    /// `{{}}`.
    #[error("missing value for command")]
    Empty,
    /// An unknown action.
    #[error(
        "cannot evaluate {{{{{action}}}}}: known are .Service.ID, .Service.Name, \
         .Service.Labels.<name>, index .Service.Labels \"<name>\", .Node.ID, .Node.Hostname, \
         .Node.Platform.Architecture, .Node.Platform.OS, .Task.ID, .Task.Name and .Task.Slot"
    )]
    Unknown {
        /// Text between the braces.
        action: String,
        /// Position of the opening braces in bytes.
        at: usize,
    },
    /// An unknown action in a secret; the message contains no part of the secret.
    #[error("the action at byte {at} is not known")]
    UnknownAt {
        /// Position of the opening braces in bytes.
        at: usize,
    },
    /// A template with conditions, loops or functions is wrong.
    #[error("{reason}")]
    Failed { reason: String },
    /// The same in a secret; the message contains no part of the secret.
    #[error("the template is wrong: try it as a config to see why")]
    FailedInIt,
    /// The service does not have this label.
    #[error("the service has no label {name:?}")]
    NoSuchLabel { name: String },
    /// The container does not have this secret or config.
    #[error("the container has no {kind} {name:?}")]
    NoSuchFile {
        /// `secret` or `config`.
        kind: &'static str,
        name: String,
    },
    /// A secret or config refers to another secret or config that the container does not have. The
    /// message does not contain the name, because it may be secret.
    #[error("the container has no {kind} of a name in it")]
    NoSuchFileInIt {
        /// `secret` or `config`.
        kind: &'static str,
    },
    /// The expanded contents are larger than the limit for files of a container.
    #[error("it would be longer than {limit} bytes")]
    TooLong {
        /// Limit in bytes.
        limit: usize,
    },
}

/// Largest number of characters that a message quotes from a template.
const QUOTED_CHARACTERS: usize = 64;

impl TemplateError {
    /// Returns whether the template may be right for [`render`]. A single unknown word is not.
    fn needs_language(&self) -> bool {
        let is_word = |action: &str| {
            let mut letters = action.chars();
            letters.all(|letter| letter.is_alphanumeric() || letter == '.')
        };
        matches!(self, Self::Unknown { action, .. } if !is_word(action))
    }

    /// Removes the text of the template from the error, because the text may be secret.
    #[must_use]
    pub fn without_text(self) -> Self {
        match self {
            Self::Unknown { at, .. } => Self::UnknownAt { at },
            Self::NoSuchFile { kind, .. } => Self::NoSuchFileInIt { kind },
            Self::Failed { .. } => Self::FailedInIt,
            other => other,
        }
    }

    /// Shortens the text of the template that the error quotes.
    #[must_use]
    pub fn shortened(self) -> Self {
        let short = |text: String| match text.char_indices().nth(QUOTED_CHARACTERS) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        };
        match self {
            Self::Unknown { action, at } => Self::Unknown {
                action: short(action),
                at,
            },
            Self::NoSuchFile { kind, name } => Self::NoSuchFile {
                kind,
                name: short(name),
            },
            Self::Failed { reason } => Self::Failed {
                reason: short(reason),
            },
            other => other,
        }
    }
}

/// Parses a template.
fn parse(text: &str) -> Result<Vec<Part<'_>>, TemplateError> {
    take_apart(text, placeholder)
}

/// Parses the contents of a secret or config. They can include others: `{{secret "key"}}`,
/// `{{config "page"}}`, `{{env "HOME"}}`.
fn parse_payload(text: &str) -> Result<Vec<Part<'_>>, TemplateError> {
    take_apart(text, |action| {
        of_another(action).or_else(|| placeholder(action))
    })
}

fn take_apart<'a>(
    text: &'a str,
    placeholder: impl Fn(&'a str) -> Option<Placeholder<'a>>,
) -> Result<Vec<Part<'a>>, TemplateError> {
    let part = |piece| match piece {
        Piece::Text(text) => Ok(Part::Text(text)),
        Piece::Action { source: "", .. } => Err(TemplateError::Empty),
        Piece::Action { source, at } => {
            placeholder(source)
                .map(Part::Value)
                .ok_or_else(|| TemplateError::Unknown {
                    action: source.to_owned(),
                    at,
                })
        }
    };
    let pieces = go_template::pieces(text).map_err(|_| TemplateError::Unclosed)?;
    pieces.into_iter().map(part).collect()
}

fn placeholder(action: &str) -> Option<Placeholder<'_>> {
    Some(match action {
        ".Service.ID" => Placeholder::ServiceId,
        ".Service.Name" => Placeholder::ServiceName,
        ".Service.Labels" => Placeholder::ServiceLabels,
        ".Node.ID" => Placeholder::NodeId,
        ".Node.Hostname" => Placeholder::NodeHostname,
        ".Node.Platform.Architecture" => Placeholder::NodeArchitecture,
        ".Node.Platform.OS" => Placeholder::NodeOs,
        ".Task.ID" => Placeholder::TaskId,
        ".Task.Name" => Placeholder::TaskName,
        ".Task.Slot" => Placeholder::TaskSlot,
        other => return label(other),
    })
}

fn label(action: &str) -> Option<Placeholder<'_>> {
    if let Some(name) = action.strip_prefix(".Service.Labels.") {
        let is_name = !name.is_empty()
            && name
                .chars()
                .all(|letter| letter.is_alphanumeric() || letter == '_');
        return is_name.then_some(Placeholder::ServiceLabel {
            name,
            required: true,
        });
    }

    let arguments = action
        .strip_prefix("index")?
        .trim_start()
        .strip_prefix(".Service.Labels")?
        .trim_start();
    quoted(arguments).map(|name| Placeholder::ServiceLabel {
        name,
        required: false,
    })
}

fn source_of(function: &str) -> Option<Source> {
    match function {
        "secret" => Some(Source::Secret),
        "config" => Some(Source::Config),
        "env" => Some(Source::Variable),
        _ => None,
    }
}

fn of_another(action: &str) -> Option<Placeholder<'_>> {
    let (function, argument) = action.split_once(char::is_whitespace)?;
    let source = source_of(function)?;
    quoted(argument.trim_start()).map(|name| Placeholder::Of { source, name })
}

/// Removes the quotes around a text. Escapes are not supported, because no name needs them.
fn quoted(text: &str) -> Option<&str> {
    let between = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    between('"')
        .or_else(|| between('`'))
        .filter(|name| !name.contains(['"', '`', '\\']) && !name.contains("}}"))
}

/// Returns a secret, a config or a variable of the container by its name.
type Find<'a> = &'a dyn Fn(Source, &str) -> Result<String, TemplateError>;

/// Renders a template with conditions, loops or functions. `value` returns the fields. `find` is given for
/// secrets and configs.
fn render(
    text: &str,
    labels: &Labels,
    value: impl Fn(Placeholder<'_>) -> String,
    find: Option<Find<'_>>,
) -> Result<String, TemplateError> {
    let mut data = json!({
        "Service": {"ID": value(Placeholder::ServiceId), "Name": value(Placeholder::ServiceName)},
        "Node": {
            "ID": value(Placeholder::NodeId),
            "Hostname": value(Placeholder::NodeHostname),
            "Platform": {
                "Architecture": value(Placeholder::NodeArchitecture),
                "OS": value(Placeholder::NodeOs),
            },
        },
        "Task": {
            "ID": value(Placeholder::TaskId),
            "Name": value(Placeholder::TaskName),
            "Slot": value(Placeholder::TaskSlot),
        },
    });
    if find.is_some() || names_service_labels(text) {
        data["Service"]["Labels"] = Value::from_iter(labels.clone());
    }

    let missing = Cell::new(None);
    let include = find.map(|find| {
        let missing = &missing;
        move |function: &str, name: &str| {
            let found = find(source_of(function).unwrap_or(Source::Variable), name);
            found.map_err(|error| {
                missing.set(Some(error));
                String::new()
            })
        }
    });
    let include = include.as_ref().map(|include| include as Include<'_>);
    go_template::render_for_service(text, &data, include)
        .map_err(|reason| missing.take().unwrap_or(TemplateError::Failed { reason }))
}

/// Checks whether a template can be expanded for a service with these labels.
pub fn check(text: &str, labels: &Labels) -> Result<(), TemplateError> {
    let parts = match parse(text) {
        // The example is as long as an id, which a template may slice.
        Err(error) if error.needs_language() => {
            return render(text, labels, |_| "1".repeat(25), None).map(drop);
        }
        parts => parts?,
    };
    let missing = parts.into_iter().find_map(|part| match part {
        Part::Value(Placeholder::ServiceLabel {
            name,
            required: true,
        }) if !labels.contains_key(name) => Some(name),
        _ => None,
    });
    missing.map_or(Ok(()), |name| {
        Err(TemplateError::NoSuchLabel {
            name: name.to_owned(),
        })
    })
}

/// Returns the hostname, the environment variables and the mount settings of a container, which can
/// contain templates.
pub fn texts(container: &ContainerSpec) -> impl Iterator<Item = &String> {
    let mounts = container.mounts.iter().flat_map(|mount| {
        let volume = mount
            .volume_labels
            .values()
            .chain(mount.volume_options.values());
        [&mount.source, &mount.target].into_iter().chain(volume)
    });
    std::iter::once(&container.hostname)
        .chain(&container.env)
        .chain(mounts)
}

/// Returns whether a template has conditions, loops or functions, which nodes of the first level refuse.
pub fn uses_language(text: &str) -> bool {
    parse_payload(text).is_err_and(|error| error.needs_language())
}

/// Returns whether a template of the container uses labels of its service.
pub fn uses_service_labels(container: &ContainerSpec) -> bool {
    texts(container).any(|text| names_service_labels(text))
}

/// Returns whether the tasks of a service get its labels because of this template.
fn names_service_labels(text: &str) -> bool {
    text.contains(".Service.Labels")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_taken_apart() {
        let text = |text| Part::Text(text);
        let value = Part::Value;
        for (given, expected) in [
            ("", vec![]),
            ("plain", vec![text("plain")]),
            ("a}b{c}}", vec![text("a}b{c}}")]),
            (
                "{{.Service.Name}}-{{ .Task.Slot }}!",
                vec![
                    value(Placeholder::ServiceName),
                    text("-"),
                    value(Placeholder::TaskSlot),
                    text("!"),
                ],
            ),
            (
                "a {{- .Task.ID -}} b",
                vec![text("a"), value(Placeholder::TaskId), text("b")],
            ),
            (
                "a {{.Task.ID -}} b",
                vec![text("a "), value(Placeholder::TaskId), text("b")],
            ),
            (
                "{{index .Service.Labels \"a.b\"}}",
                vec![value(Placeholder::ServiceLabel {
                    name: "a.b",
                    required: false,
                })],
            ),
            (
                "{{.Service.Labels.a}}",
                vec![value(Placeholder::ServiceLabel {
                    name: "a",
                    required: true,
                })],
            ),
        ] {
            assert_eq!(parse(given), Ok(expected), "{given}");
        }
    }

    #[test]
    fn payloads_name_other_payloads() {
        let of = |source, name| Part::Value(Placeholder::Of { source, name });
        let text = "{{secret \"key\"}}:{{ config `page` }}{{env \"HOME\"}}{{.Task.ID}}";
        let expected = [
            of(Source::Secret, "key"),
            Part::Text(":"),
            of(Source::Config, "page"),
            of(Source::Variable, "HOME"),
            Part::Value(Placeholder::TaskId),
        ];
        assert_eq!(parse_payload(text).as_deref(), Ok(&expected[..]));
        for text in [
            "{{secret key}}",
            "{{secret}}",
            "{{file \"x\"}}",
            "{{env \"a\" \"b\"}}",
        ] {
            assert!(parse_payload(text).is_err(), "{text}");
        }

        assert!(
            parse("{{secret \"key\"}}").is_err(),
            "elsewhere nobody sees secrets"
        );
    }

    #[test]
    fn what_has_no_meaning_is_refused() {
        for text in [
            "{{",
            "{{}}",
            "{{.Nothing}}",
            "{{.Task.ID",
            "{{ {{.Task.ID}}",
            "{{index .Task \"x\"}}",
            "{{index .Service.Labels}}",
            "{{index .Service.Labels \"a\" \"b\"}}",
            "{{.Task.ID .Task.Name}}",
            "{{Task.ID}}",
            "{{-.Task.ID-}}",
            "{{.Service.Labels.a.b}}",
            "{{.Service.Labels.}}",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn messages_have_little_of_a_text_and_nothing_of_a_secret() {
        let error = parse_payload("ab {{.Task.ID}} {{ hunter2 }}").expect_err("accepted");
        assert_eq!(
            error,
            TemplateError::Unknown {
                action: "hunter2".to_owned(),
                at: 16
            }
        );
        assert_eq!(
            error.without_text().to_string(),
            "the action at byte 16 is not known"
        );
        let file = |name: &str| TemplateError::NoSuchFile {
            kind: "secret",
            name: name.to_owned(),
        };
        assert!(
            !file("hunter2")
                .without_text()
                .to_string()
                .contains("hunter2")
        );
        assert_eq!(file(&"ä".repeat(64)).shortened(), file(&"ä".repeat(64)));
        assert_eq!(
            file(&"ä".repeat(65)).shortened(),
            file(&format!("{}…", "ä".repeat(64)))
        );
        let long = parse(&format!("{{{{{}}}}}", "x".repeat(100_000))).expect_err("accepted");
        assert!(long.shortened().to_string().len() < 500);
    }

    #[test]
    fn a_label_that_is_named_has_to_be_there() {
        let labels = Labels::from([("tier".to_owned(), "front".to_owned())]);
        assert_eq!(check("{{.Service.Labels.tier}}", &labels), Ok(()));
        assert_eq!(check("{{index .Service.Labels \"zone\"}}", &labels), Ok(()));
        assert_eq!(check("{{or .Service.Labels.tier 1}}", &labels), Ok(()));
        assert!(check("{{or .Service.Labels.zone 1}}", &labels).is_err());
        let missing = check("{{.Service.Labels.zone}}", &labels).expect_err("accepted");
        assert_eq!(missing.to_string(), "the service has no label \"zone\"");
    }
}
