//! The Go template of a `--format` that is no table.

use serde_json::Value;
use shoal_proto::syntax::go_template::Template;

use crate::human::{printable_json, printable_lines};
use crate::terminal;

/// Gives scripts the exact values. On a terminal, the values are escaped, while the colours that the template
/// itself contains stay.
#[derive(Debug)]
pub struct UserTemplate {
    template: Template,
    escapes: bool,
}

impl UserTemplate {
    /// Parses a template for standard output.
    pub fn parse(format: &str) -> Result<Self, String> {
        Self::parse_for(format, terminal::stdout_is_terminal())
    }

    fn parse_for(format: &str, is_terminal: bool) -> Result<Self, String> {
        Ok(Self {
            template: Template::parse_format(format)?,
            escapes: is_terminal && !is_json(format),
        })
    }

    /// Makes a field that the data lacks an error.
    pub fn strict(mut self) -> Self {
        self.template = self.template.strict();
        self
    }

    pub fn render(&self, data: &Value) -> Result<String, String> {
        match self.escapes {
            true => self.template.render(&printable_json(data, printable_lines)),
            false => self.template.render(data),
        }
    }
}

/// Returns whether the template is a single call of `json`, such as `{{json .Config}}`.
fn is_json(format: &str) -> bool {
    let action = format.trim().strip_prefix("{{");
    action.is_some_and(|action| {
        !action.contains("{{") && action.split([' ', '|', '}']).any(|word| word == "json")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(format: &str, is_terminal: bool) -> String {
        let template = UserTemplate::parse_for(format, is_terminal).unwrap();
        template.render(&json!({"A": "\x1b[2J\n\u{202e}"})).unwrap()
    }

    #[test]
    fn only_values_on_a_terminal_are_escaped() {
        assert_eq!(render("{{.A}}", false), "\x1b[2J\n\u{202e}");
        assert_eq!(
            render("\x1b[1m{{.A}}", true),
            "\x1b[1m\\u{1b}[2J\n\\u{202e}"
        );
        assert!(!render("{{json 1}} {{.A}}", true).contains('\x1b'));
    }

    #[test]
    fn json_is_exact_on_a_terminal() {
        for format in ["{{json .A}}", "{{ .A | json }}"] {
            assert_eq!(render(format, true), "\"\\u001b[2J\\n\u{202e}\"");
        }
    }
}
