//! Replaces the placeholders in a task's specification by their values.

use super::bytes::Carrier;
use super::{Find, Part, Placeholder, Source, TemplateError};
use crate::id::NodeId;
use crate::object::Task;
use crate::spec::Labels;

/// Maximum length in bytes of a text whose placeholders have been replaced. This is also the
/// maximum size of an object that a user sends.
const LIMIT_BYTES: usize = 3 << 19;

/// Task and node from which the values of placeholders are taken.
#[derive(Debug, Clone)]
pub struct Values<'a> {
    pub task: &'a Task,
    pub node_id: NodeId,
    pub node_hostname: &'a str,
    pub architecture: &'a str,
    pub os: &'a str,
}

impl Values<'_> {
    /// Replaces the placeholders in `text`.
    pub fn expand(&self, text: &str) -> Result<String, TemplateError> {
        match super::parse(text) {
            Err(error) if error.needs_language() => self.render(text, None),
            parts => self.fill(parts?, |_, _| Ok(String::new())),
        }
    }

    /// Replaces the placeholders in a secret or config. `find` returns the values of placeholders
    /// that refer to environment variables, other secrets or other configs. Bytes that are not UTF-8 stay
    /// as they are.
    pub fn expand_payload(
        &self,
        payload: &[u8],
        find: impl Fn(Source, &str) -> Result<Vec<u8>, TemplateError>,
    ) -> Result<Vec<u8>, TemplateError> {
        let carrier = Carrier::default();
        let text = &carrier.text(payload);
        let find = |source, name: &str| find(source, name).map(|found| carrier.text(&found));
        let filled = match super::parse_payload(text) {
            Err(error) if error.needs_language() => self.render(text, Some(&find)),
            parts => self.fill(parts?, find),
        };
        filled.map(|filled| carrier.bytes(filled))
    }

    fn render(&self, text: &str, find: Option<Find<'_>>) -> Result<String, TemplateError> {
        let labels = self.task.service_labels.clone().unwrap_or_default();
        let filled = super::render(text, &labels, |field| self.value(field), find)?;
        if filled.len() > LIMIT_BYTES {
            return Err(TemplateError::TooLong { limit: LIMIT_BYTES });
        }
        Ok(filled)
    }

    fn fill(
        &self,
        parts: Vec<Part<'_>>,
        find: impl Fn(Source, &str) -> Result<String, TemplateError>,
    ) -> Result<String, TemplateError> {
        let mut filled = String::new();
        for part in parts {
            match part {
                Part::Text(text) => filled.push_str(text),
                Part::Value(Placeholder::Of { source, name }) => {
                    filled.push_str(&find(source, name)?)
                }
                Part::Value(placeholder) => filled.push_str(&self.value(placeholder)),
            }
            // Check the length after each part, because a short text with many placeholders can
            // become very long.
            if filled.len() > LIMIT_BYTES {
                return Err(TemplateError::TooLong { limit: LIMIT_BYTES });
            }
        }
        Ok(filled)
    }

    fn value(&self, placeholder: Placeholder<'_>) -> String {
        let task = self.task;
        match placeholder {
            Placeholder::ServiceId => task.service_id.to_string(),
            Placeholder::ServiceName => task.service_name.to_string(),
            Placeholder::ServiceLabels => as_go_prints(task.service_labels.as_deref()),
            // The manager has checked that every required label exists.
            Placeholder::ServiceLabel { name, .. } => task
                .service_labels
                .as_ref()
                .and_then(|labels| labels.get(name))
                .cloned()
                .unwrap_or_default(),
            Placeholder::NodeId => self.node_id.to_string(),
            Placeholder::NodeHostname => self.node_hostname.to_owned(),
            Placeholder::NodeArchitecture => self.architecture.to_owned(),
            Placeholder::NodeOs => self.os.to_owned(),
            Placeholder::TaskId => task.id.to_string(),
            Placeholder::TaskName => task.name(),
            // A global task has no slot number. The node's id replaces the number, as in the task's
            // name.
            Placeholder::TaskSlot if task.slot == 0 => self.node_id.to_string(),
            Placeholder::TaskSlot => task.slot.to_string(),
            // Never reached: `fill` itself replaces these placeholders, which only secrets and
            // configs may contain.
            Placeholder::Of { .. } => String::new(),
        }
    }
}

/// Formats labels as Go prints a map: `map[a:b c:d]`.
fn as_go_prints(labels: Option<&Labels>) -> String {
    let pairs: Vec<_> = labels
        .into_iter()
        .flatten()
        .map(|(name, value)| format!("{name}:{value}"))
        .collect();
    format!("map[{}]", pairs.join(" "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn placeholders_are_replaced_and_errors_name_unknown_ones() {
        let labels = Labels::from([
            ("a.b".to_owned(), "dotted".to_owned()),
            ("tier".to_owned(), "front".to_owned()),
        ]);
        let task = Task {
            service_name: "web".into(),
            slot: 3,
            service_labels: Some(Arc::new(labels)),
            ..Task::default()
        };
        let values = Values {
            task: &task,
            node_id: NodeId::from_bits(1),
            node_hostname: "m1",
            architecture: "x86_64",
            os: "linux",
        };
        let expand = |text| values.expand(text);
        assert_eq!(
            expand("{{.Service.Name}}-{{ .Task.Slot }}@{{.Node.Hostname}}!"),
            Ok("web-3@m1!".to_owned())
        );
        assert_eq!(expand("plain"), Ok("plain".to_owned()));
        assert_eq!(expand("x {{- .Task.Slot -}} y"), Ok("x3y".to_owned()));
        assert_eq!(expand("{{.Service.Labels.tier}}"), Ok("front".to_owned()));
        assert_eq!(
            expand("{{index .Service.Labels \"a.b\"}}"),
            Ok("dotted".to_owned())
        );
        assert_eq!(
            expand("<{{index .Service.Labels \"gone\"}}>"),
            Ok("<>".to_owned())
        );
        assert_eq!(
            expand("{{.Service.Labels}}"),
            Ok("map[a.b:dotted tier:front]".to_owned())
        );
        assert!(
            expand("{{.Nonsense}}").is_err_and(|error| error.to_string().contains("{{.Nonsense}}"))
        );
        assert!(expand("{{.Task.ID").is_err());

        let role = r#"{{if eq .Task.Slot "3"}}{{.Service.Labels.tier}}{{end}}"#;
        assert_eq!(expand(role), Ok("front".to_owned()));
        let payload = br#"{{or (env "A") (secret "key")}}"#;
        let missing = || TemplateError::NoSuchFileInIt { kind: "secret" };
        let find = |source, _: &str| match source {
            Source::Variable => Ok(Vec::new()),
            _ => Err(missing()),
        };
        assert_eq!(values.expand_payload(payload, find), Err(missing()));

        for latin in [
            &b"# Gr\xfc\xdfe\n{{.Task.Slot}}={{secret \"key\"}}"[..],
            b"# Gr\xfc\xdfe\n{{if .Task.Slot}}3={{secret \"key\"}}{{end}}",
        ] {
            let filled = values.expand_payload(latin, |_, _| Ok(b"\xe9\xc3\xa9".to_vec()));
            assert_eq!(filled.unwrap(), b"# Gr\xfc\xdfe\n3=\xe9\xc3\xa9");
        }
    }
}
