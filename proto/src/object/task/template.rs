//! Templates in the host name, environment and mounts of a service, such as `{{.Node.Hostname}}`,
//! as in Swarm. Secrets and configs can be templates, too.
//!
//! ## Design notes
//! [`go_template`] renders all templates. Most are *plain*: their actions only name values. These get errors that
//! list what exists, and a missing label is empty in them, because no manager checks secrets and configs.
//! A manager checks other templates with example values, so an error in another branch shows only in the task.

mod bytes;
mod values;

use std::cell::Cell;

use serde_json::Value;

use crate::spec::{ContainerSpec, Labels};
use crate::syntax::go_template::{self, Include, Missing, Piece};

use values::FIELDS;
pub use values::Values;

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

const LABELS: &str = ".Service.Labels";

/// Largest number of characters that a message quotes from a template.
const QUOTED_CHARACTERS: usize = 64;

impl TemplateError {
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

/// Returns the labels that a plain template names as `.Service.Labels.NAME`; `None` if the template is not plain.
/// Fails if a mistake precedes the first condition, loop or function.
fn labels_if_plain(text: &str) -> Result<Option<Vec<&str>>, TemplateError> {
    let is_in_field = |letter: char| letter.is_alphanumeric() || letter == '.';
    let mut labels = Vec::new();
    for piece in go_template::pieces(text).map_err(|_| TemplateError::Unclosed)? {
        let Piece::Action { source, at } = piece else {
            continue;
        };

        if let Some(name) = label(source) {
            labels.push(name);
        } else if source.is_empty() {
            return Err(TemplateError::Empty);
        } else if !names_value(source) {
            let action = source.to_owned();
            return match source.chars().all(is_in_field) {
                true => Err(TemplateError::Unknown { action, at }),
                false => Ok(None),
            };
        }
    }
    Ok(Some(labels))
}

fn label(action: &str) -> Option<&str> {
    let is_in_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    let name = action.strip_prefix(".Service.Labels.")?;
    (!name.is_empty() && name.chars().all(is_in_name)).then_some(name)
}

/// Returns whether an action is a field, or looks up one name, as `secret "key"` does.
fn names_value(action: &str) -> bool {
    match Vec::from_iter(action.split_terminator(['"', '`']))[..] {
        [field] => field == LABELS || FIELDS.iter().any(|(path, _)| *path == field),
        [call, _name] => match call.strip_prefix("index") {
            Some(map) => map.trim() == LABELS,
            None => source_of(call.trim_end()).is_some(),
        },
        _ => false,
    }
}

fn source_of(function: &str) -> Option<Source> {
    match function {
        "secret" => Some(Source::Secret),
        "config" => Some(Source::Config),
        "env" => Some(Source::Variable),
        _ => None,
    }
}

/// Returns a secret, a config or a variable of the container by its name.
type Find<'a> = &'a dyn Fn(Source, &str) -> Result<String, TemplateError>;

/// Renders a template. Without `values`, the fields have examples. `find` is given for secrets and configs.
fn render(
    text: &str,
    labels: &Labels,
    values: Option<&Values<'_>>,
    find: Option<Find<'_>>,
) -> Result<String, TemplateError> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let when_missing = match labels_if_plain(text)? {
        Some(_) => Missing::Empty,
        None => Missing::Error,
    };

    let mut data = Value::Null;
    for (path, value_of) in FIELDS {
        let names = path.split('.').skip(1);
        let field = names.fold(&mut data, |object, name| &mut object[name]);
        // The example is as long as an id, which a template may slice.
        *field = values.map_or_else(|| "1".repeat(25), value_of).into();
    }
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
    go_template::render_for_service(text, &data, include, when_missing)
        .map_err(|reason| missing.take().unwrap_or(TemplateError::Failed { reason }))
}

/// Checks whether a template can be expanded for a service with these labels.
pub fn check(text: &str, labels: &Labels) -> Result<(), TemplateError> {
    let named = labels_if_plain(text)?.unwrap_or_default();
    if let Some(name) = named.into_iter().find(|name| !labels.contains_key(*name)) {
        let name = name.to_owned();
        return Err(TemplateError::NoSuchLabel { name });
    }
    render(text, labels, None, None).map(drop)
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

/// Returns whether a template of the container uses labels of its service.
pub fn uses_service_labels(container: &ContainerSpec) -> bool {
    texts(container).any(|text| names_service_labels(text))
}

/// Returns whether the tasks of a service get its labels because of this template.
fn names_service_labels(text: &str) -> bool {
    text.contains(LABELS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str) -> Result<(), TemplateError> {
        check(text, &Labels::new())
    }

    #[test]
    fn what_has_no_meaning_is_refused() {
        for text in [
            "{{",
            "{{}}",
            "{{.Nothing}}",
            "{{.Task.ID",
            "{{ {{.Task.ID}}",
            "{{.Node}}",
            "{{secret \"key\"}}",
            "{{index .Service.Labels}}",
            "{{.Task.ID .Task.Name}}",
            "{{Task.ID}}",
            "{{-.Task.ID-}}",
            "{{.Service.Labels.a.b}}",
            "{{.Service.Labels.}}",
        ] {
            assert!(checked(text).is_err(), "{text}");
        }
    }

    #[test]
    fn messages_have_little_of_a_text_and_nothing_of_a_secret() {
        let error = checked("ab {{.Task.ID}} {{ hunter2 }}").expect_err("accepted");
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
        let long = checked(&format!("{{{{{}}}}}", "x".repeat(100_000))).expect_err("accepted");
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
