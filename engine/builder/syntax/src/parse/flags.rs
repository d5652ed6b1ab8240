//! Options of an instruction, such as `--from=build`.

use super::near::nearest;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Value {
    Text,
    Switch,
    /// May occur several times.
    List,
}

/// Options that the file has, checked against the known ones.
#[derive(Debug, Default)]
pub(super) struct Flags(Vec<(&'static str, String)>);

impl Flags {
    pub(super) fn new(given: Vec<String>, known: &[(&'static str, Value)]) -> Result<Self, String> {
        let mut flags = Self::default();
        for flag in given {
            let body = flag.strip_prefix("--").unwrap_or(&flag);
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };
            let Some((name, kind)) = known.iter().find(|(known, _)| *known == name) else {
                let near = nearest(name, known.iter().map(|(name, _)| *name))
                    .map(|near| format!(" (did you mean --{near}?)"));
                return Err(format!(
                    "unknown flag: --{name}{}",
                    near.unwrap_or_default()
                ));
            };
            if *kind != Value::List && flags.0.iter().any(|(earlier, _)| earlier == name) {
                return Err(format!("duplicate flag specified: --{name}"));
            }
            let value = match (value, kind) {
                (None, Value::Switch) => "true".to_owned(),
                (None, _) => return Err(format!("missing a value on flag: --{name}")),
                (Some(value), Value::Switch)
                    if !["true", "false"].contains(&value.to_lowercase().as_str()) =>
                {
                    return Err(format!(
                        "expecting boolean value for flag --{name}, not: {value}"
                    ));
                }
                (Some(value), _) => value.to_owned(),
            };
            flags.0.push((name, value));
        }
        Ok(flags)
    }

    pub(super) fn all(&self, name: &str) -> Vec<String> {
        let flags = self.0.iter().filter(|(flag, _)| *flag == name);
        flags.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the value. An empty one counts as none.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.all(name).pop().filter(|value| !value.is_empty())
    }

    pub(super) fn switch(&self, name: &str) -> Option<bool> {
        self.text(name)
            .map(|value| value.eq_ignore_ascii_case("true"))
    }
}
