//! Go templates as Swarm has them in services, secrets and configs. Nodes render what users have written, so
//! the work is limited.

use std::cell::Cell;

use serde_json::Value;

use super::{eval, functions, lexer, parser};

/// Number of bytes that a template may read and write in all.
const WORK: usize = 16 << 20;
/// Work of a step, whatever its bytes.
const STEP: usize = 32;

const OF_GO: [&str; 15] = [
    "and", "or", "not", "len", "index", "slice", "print", "println", "printf", "eq", "ne", "lt",
    "le", "gt", "ge",
];
const INCLUDES: [&str; 3] = ["secret", "config", "env"];

/// Returns the value of a call such as `secret "key"`, given the function and its argument.
pub type Include<'a> = &'a dyn Fn(&str, &str) -> Result<String, String>;

/// The result of a field that the data lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    Error,
    Empty,
}

/// Renders the template of a service. It has Go's functions and `join SEPARATOR TEXT…`; with `include` also
/// `secret`, `config` and `env`.
pub fn render_for_service(
    text: &str,
    data: &Value,
    include: Option<Include<'_>>,
    missing: Missing,
) -> Result<String, String> {
    let is_function: fn(&str) -> bool = match include {
        Some(_) => |name| is_plain(name) || INCLUDES.contains(&name),
        None => is_plain,
    };
    let nodes = parser::parse(&lexer::tokens(text)?, is_function)?;
    let rules = Rules {
        include,
        missing,
        left: Cell::new(WORK),
    };
    eval::render(&nodes, data, true, Some(&rules))
}

fn is_plain(name: &str) -> bool {
    name == "join" || OF_GO.contains(&name)
}

pub(super) struct Rules<'a> {
    include: Option<Include<'a>>,
    pub(super) missing: Missing,
    left: Cell<usize>,
}

impl Rules<'_> {
    pub(super) fn spend(&self, bytes: usize) -> Result<(), String> {
        let left = self.left.get().checked_sub(bytes.saturating_add(STEP));
        self.left.set(left.ok_or("it needs too many steps")?);
        Ok(())
    }

    pub(super) fn spend_on(&self, value: &Value) -> Result<(), String> {
        match value {
            Value::String(text) => self.spend(text.len()),
            Value::Object(map) => map.iter().try_for_each(|(key, value)| {
                self.spend(key.len())?;
                self.spend_on(value)
            }),
            _ => self.spend(0),
        }
    }

    pub(super) fn call(&self, name: &str, arguments: Vec<Value>) -> Result<Value, String> {
        let value = match (name, self.include, arguments.as_slice()) {
            ("join", _, [separator, texts @ ..]) => {
                let separator = eval::show(separator);
                self.spend(separator.len().saturating_mul(texts.len()))?;
                let texts: Vec<_> = texts.iter().map(eval::show).collect();
                Value::from(texts.join(&separator))
            }
            (_, Some(include), [Value::String(argument)]) if INCLUDES.contains(&name) => {
                Value::from(include(name, argument)?)
            }
            _ if OF_GO.contains(&name) => functions::call(name, arguments)?,
            _ => return Err(format!("wrong arguments for {name}")),
        };
        self.spend_on(&value)?;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(text: &str) -> Result<String, String> {
        let data = json!({"Task": {"Slot": "1"}, "Labels": {"a": "x", "b": "y"}});
        let include = |_: &str, name: &str| Ok(if name == "A" { "set" } else { "" }.to_owned());
        render_for_service(text, &data, Some(&include), Missing::Error)
    }

    #[test]
    fn what_people_write_for_swarm() {
        for (text, expected) in [
            (r#"{{if eq .Task.Slot "1"}}main{{else}}copy{{end}}"#, "main"),
            (r#"{{or (env "B") "usual"}} {{env "A"}}"#, "usual set"),
            (r#"{{with $x := env "A"}}{{.}}{{$x}}{{end}}"#, "setset"),
            (
                "{{range $k, $v := .Labels}}{{$k}}={{$v}};{{end}}",
                "a=x;b=y;",
            ),
            (r#"{{join "-" .Task.Slot "b"}}{{/* no */}}"#, "1-b"),
            (r#"{{"{{"}} {{`{{ $labels.x }}`}}"#, "{{ {{ $labels.x }}"),
        ] {
            assert_eq!(render(text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["{{.Task.slot}}", "{{upper .Task.Slot}}", "{{env 1}}"] {
            assert!(render(text).is_err(), "{text}");
        }
        assert!(
            render_for_service(r#"{{secret "key"}}"#, &json!({}), None, Missing::Error).is_err()
        );
    }

    #[test]
    fn a_short_template_cannot_take_all_time_or_memory() {
        let loops = "{{range $.Labels}}".repeat(60) + &"{{end}}".repeat(60);
        let doubling = r#"{{$x := "x"}}"#.to_owned() + &"{{$x = print $x $x}}".repeat(60);
        for text in [loops, doubling] {
            assert_eq!(render(&text), Err("it needs too many steps".to_owned()));
        }
    }
}
