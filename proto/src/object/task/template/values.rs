//! Replaces the placeholders in a task's specification by their values.

use super::bytes::Carrier;
use super::{Find, Source, TemplateError};
use crate::id::NodeId;
use crate::object::Task;

/// Maximum length in bytes of a text whose placeholders have been replaced. This is also the
/// maximum size of an object that a user sends.
const LIMIT_BYTES: usize = 3 << 19;

type ValueOf = fn(&Values<'_>) -> String;

/// The fields of templates, apart from the labels.
pub(super) const FIELDS: [(&str, ValueOf); 9] = [
    (".Service.ID", |of| of.task.service_id.to_string()),
    (".Service.Name", |of| of.task.service_name.to_string()),
    (".Node.ID", |of| of.node_id.to_string()),
    (".Node.Hostname", |of| of.node_hostname.into()),
    (".Node.Platform.Architecture", |of| of.architecture.into()),
    (".Node.Platform.OS", |of| of.os.into()),
    (".Task.ID", |of| of.task.id.to_string()),
    (".Task.Name", |of| of.task.name()),
    (".Task.Slot", |of| match of.task.slot {
        // A global task has no slot number. The node's id replaces the number, as in the task's name.
        0 => of.node_id.to_string(),
        slot => slot.to_string(),
    }),
];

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
        self.render(text, None)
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
        let filled = self.render(text, Some(&find));
        filled.map(|filled| carrier.bytes(filled))
    }

    fn render(&self, text: &str, find: Option<Find<'_>>) -> Result<String, TemplateError> {
        let labels = self.task.service_labels.clone().unwrap_or_default();
        let filled = super::render(text, &labels, Some(self), find)?;
        if filled.len() > LIMIT_BYTES {
            return Err(TemplateError::TooLong { limit: LIMIT_BYTES });
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::spec::Labels;

    fn task() -> Task {
        let labels = Labels::from([
            ("a.b".to_owned(), "dotted".to_owned()),
            ("tier".to_owned(), "front".to_owned()),
        ]);
        Task {
            service_name: "web".into(),
            slot: 3,
            service_labels: Some(Arc::new(labels)),
            ..Task::default()
        }
    }

    fn values(task: &Task) -> Values<'_> {
        Values {
            task,
            node_id: NodeId::from_bits(1),
            node_hostname: "m1",
            architecture: "x86_64",
            os: "linux",
        }
    }

    #[test]
    fn placeholders_are_replaced_and_errors_name_unknown_ones() {
        let task = task();
        let values = values(&task);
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
    }

    #[test]
    fn plain_templates_have_all_forms_of_actions() {
        let task = task();
        let values = values(&task);
        for (text, expected) in [
            ("", ""),
            ("a}b{c}}", "a}b{c}}"),
            ("a {{.Task.Slot -}} b", "a 3b"),
            ("{{index.Service.Labels`tier`}}", "front"),
            (
                "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
                "linux/x86_64",
            ),
        ] {
            assert_eq!(values.expand(text).as_deref(), Ok(expected), "{text}");
        }

        // Only a plain template may name a missing label.
        let name_itself = |_, name: &str| Ok(name.as_bytes().to_vec());
        let plain = br#"{{secret "a|b"}}:{{ config `page` }}<{{.Service.Labels.gone}}>"#;
        let filled = values.expand_payload(plain, name_itself);
        assert_eq!(filled.unwrap(), b"a|b:page<>");
        for text in [
            "{{or .Service.Labels.gone 1}}",
            "{{secret key}}",
            "{{secret}}",
            "{{file \"x\"}}",
            "{{env \"a\" \"b\"}}",
        ] {
            let filled = values.expand_payload(text.as_bytes(), name_itself);
            assert!(filled.is_err(), "{text}");
        }
    }

    #[test]
    fn templates_have_conditions_and_keep_all_bytes() {
        let task = task();
        let values = values(&task);
        let role = r#"{{if eq .Task.Slot "3"}}{{.Service.Labels.tier}}{{end}}"#;
        assert_eq!(values.expand(role), Ok("front".to_owned()));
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
