//! The template functions of Go and docker.

use std::cmp::Ordering;
use std::fmt::Write as _;

use serde_json::Value;

use super::eval::{show, truth};

const NAMES: [&str; 27] = [
    "and", "or", "not", "len", "index", "slice", "print", "println", "printf", "eq", "ne", "lt",
    "le", "gt", "ge", "html", "js", "urlquery", "json", "join", "split", "lower", "upper", "title",
    "pad", "truncate", "call",
];

pub(super) fn exists(name: &str) -> bool {
    NAMES.contains(&name)
}

pub(super) fn call(name: &str, arguments: Vec<Value>) -> Result<Value, String> {
    let arguments = Arguments {
        function: name,
        values: &arguments,
    };

    match name {
        "and" => Ok(arguments.first_or_last(|value| !truth(value))),
        "or" => Ok(arguments.first_or_last(truth)),
        "not" => Ok(Value::Bool(!truth(arguments.get(0)?))),
        "len" => length(arguments.get(0)?).map(Value::from),
        "index" => index(arguments.values),
        "slice" => slice(arguments.values),
        "print" => Ok(Value::from(joined(arguments.values, ""))),
        "println" => Ok(Value::from(joined(arguments.values, " ") + "\n")),
        "printf" => {
            let format = arguments.text(0)?;
            Ok(Value::from(printf(&format, &arguments.values[1..])))
        }
        "eq" => equals_any(&arguments).map(Value::Bool),
        "ne" | "lt" | "le" | "gt" | "ge" => holds(&arguments).map(Value::Bool),
        "json" => serde_json::to_string(&without_hidden(arguments.get(0)?))
            .map(Value::from)
            .map_err(|error| error.to_string()),
        "join" => {
            let items = arguments.get(0)?.as_array().map_or(&[][..], Vec::as_slice);
            Ok(Value::from(joined(items, &arguments.text(1)?)))
        }
        "split" => {
            let text = arguments.text(0)?;
            let separator = arguments.text(1)?;
            Ok(text.split(separator.as_str()).collect())
        }
        "lower" => Ok(Value::from(arguments.text(0)?.to_lowercase())),
        "upper" => Ok(Value::from(arguments.text(0)?.to_uppercase())),
        "title" => Ok(Value::from(title(&arguments.text(0)?))),
        "pad" => pad(&arguments).map(Value::from),
        "truncate" => {
            let width = arguments.width(1)?;
            let text = arguments.text(0)?;
            Ok(Value::from(text.chars().take(width).collect::<String>()))
        }
        _ => Err(format!("function {name:?} is not supported")),
    }
}

/// Arguments of a call of a template function.
struct Arguments<'a> {
    function: &'a str,
    values: &'a [Value],
}

impl Arguments<'_> {
    fn get(&self, index: usize) -> Result<&Value, String> {
        self.values
            .get(index)
            .ok_or_else(|| format!("wrong number of args for {}", self.function))
    }

    fn text(&self, index: usize) -> Result<String, String> {
        let value = self.get(index)?;
        Ok(value.as_str().map_or_else(|| show(value), str::to_owned))
    }

    /// Returns an argument as a number of characters. Negative numbers and values of other types
    /// count as 0.
    fn width(&self, index: usize) -> Result<usize, String> {
        let width = self.get(index)?.as_i64().unwrap_or_default();
        Ok(usize::try_from(width).unwrap_or_default())
    }

    /// Returns the first argument that `matches` accepts, or else the last argument.
    fn first_or_last(&self, matches: impl Fn(&Value) -> bool) -> Value {
        let first = self.values.iter().find(|value| matches(value));
        first.or(self.values.last()).cloned().unwrap_or_default()
    }
}

fn joined(values: &[Value], separator: &str) -> String {
    let texts: Vec<String> = values.iter().map(show).collect();
    texts.join(separator)
}

/// Returns whether the first argument equals one of the others.
fn equals_any(arguments: &Arguments<'_>) -> Result<bool, String> {
    let first = arguments.get(0)?;
    arguments.get(1)?;

    let mut others = arguments.values.iter().skip(1);
    Ok(others.any(|other| compare(first, other) == Some(Ordering::Equal)))
}

/// Returns whether the comparison `ne`, `lt`, `le`, `gt` or `ge` holds for the first two arguments.
fn holds(arguments: &Arguments<'_>) -> Result<bool, String> {
    let order = compare(arguments.get(0)?, arguments.get(1)?);
    if arguments.function == "ne" {
        return Ok(order != Some(Ordering::Equal));
    }

    let order = order.ok_or("incompatible types for comparison")?;
    Ok(match arguments.function {
        "lt" => order.is_lt(),
        "le" => order.is_le(),
        "gt" => order.is_gt(),
        _ => order.is_ge(),
    })
}

/// Adds spaces before and after a text that is not empty, at most 1000 on each side.
fn pad(arguments: &Arguments<'_>) -> Result<String, String> {
    let text = arguments.text(0)?;
    if text.is_empty() {
        return Ok(text);
    }

    let before = " ".repeat(arguments.width(1)?.min(1000));
    let after = " ".repeat(arguments.width(2)?.min(1000));
    Ok(format!("{before}{text}{after}"))
}

/// Removes the hidden entry [`LABELS`](super::LABELS), which `{{json .}}` must not show.
fn without_hidden(value: &Value) -> Value {
    let mut value = value.clone();
    if let Value::Object(map) = &mut value {
        map.remove(super::LABELS);
    }
    value
}

fn title(text: &str) -> String {
    let mut start = true;
    let raise = |character: char| {
        let raised = if start {
            character.to_uppercase().next().unwrap_or(character)
        } else {
            character
        };
        start = !character.is_alphanumeric();
        raised
    };
    text.chars().map(raise).collect()
}

fn length(value: &Value) -> Result<usize, String> {
    match value {
        Value::String(text) => Ok(text.len()),
        Value::Array(items) => Ok(items.len()),
        Value::Object(map) => Ok(map.len()),
        Value::Null => Ok(0),
        other => Err(format!("len of type {}", show(other))),
    }
}

fn index(arguments: &[Value]) -> Result<Value, String> {
    let (first, keys) = arguments
        .split_first()
        .ok_or("wrong number of args for index")?;
    if keys.is_empty() {
        return Err("wrong number of args for index".to_owned());
    }

    let mut value = first;
    for key in keys {
        value = match (value, key) {
            (Value::Object(map), Value::String(key)) => match map.get(key) {
                Some(value) => value,
                None => return Ok(Value::from("")),
            },
            (Value::Array(items), Value::Number(number)) => {
                let place = number
                    .as_u64()
                    .and_then(|place| usize::try_from(place).ok());
                place
                    .and_then(|place| items.get(place))
                    .ok_or_else(|| format!("error calling index: index out of range: {number}"))?
            }
            // The API has `null` for an empty map, or leaves it out.
            (Value::Null, Value::String(_)) => return Ok(Value::from("")),
            (Value::Null, _) => return Err("error calling index: index of untyped nil".to_owned()),
            (value, key) => {
                return Err(format!(
                    "error calling index: cannot index {} with {}",
                    show(value),
                    show(key)
                ));
            }
        };
    }

    Ok(value.clone())
}

fn slice(arguments: &[Value]) -> Result<Value, String> {
    let bound = |index: usize| {
        arguments
            .get(index)
            .and_then(Value::as_u64)
            .and_then(|bound| usize::try_from(bound).ok())
    };

    let out_of_range = || "error calling slice: index out of range".to_owned();
    match arguments.first() {
        Some(Value::String(text)) => {
            let part = text.get(bound(1).unwrap_or_default()..bound(2).unwrap_or(text.len()));
            part.map(Value::from).ok_or_else(out_of_range)
        }
        Some(Value::Array(items)) => {
            let part = items.get(bound(1).unwrap_or_default()..bound(2).unwrap_or(items.len()));
            part.map(|part| Value::Array(part.to_vec()))
                .ok_or_else(out_of_range)
        }
        _ => Err("error calling slice: can't slice item".to_owned()),
    }
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => left.as_f64()?.partial_cmp(&right.as_f64()?),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => (left == right).then_some(Ordering::Equal),
    }
}

/// Formats arguments like Go's `printf`. Supports the verbs `%s %v %d %q %t %f %x %%` with width,
/// precision and the flags `-` and `0`.
fn printf(format: &str, arguments: &[Value]) -> String {
    let mut output = String::new();
    let mut arguments = arguments.iter();
    let mut characters = format.chars().peekable();
    while let Some(character) = characters.next() {
        if character != '%' {
            output.push(character);
            continue;
        }
        let mut flags = String::new();
        while let Some(flag) = characters.next_if(|next| "-+#0. 123456789".contains(*next)) {
            flags.push(flag);
        }
        match characters.next() {
            None => output.push_str("%!(NOVERB)"),
            Some('%') => output.push('%'),
            Some(verb) => match arguments.next() {
                Some(value) => {
                    let text = converted(verb, &flags, value);
                    output.push_str(&padded(&flags, &text, value.is_number()));
                }
                None => {
                    let _ = write!(output, "%!{verb}(MISSING)");
                }
            },
        }
    }

    output
}

fn converted(verb: char, flags: &str, value: &Value) -> String {
    let precision = flags
        .split_once('.')
        .and_then(|(_, digits)| digits.parse::<usize>().ok())
        .map(|digits| digits.min(100));
    match (verb, value) {
        ('s', Value::String(text)) => precision.map_or_else(
            || text.clone(),
            |digits| text.chars().take(digits).collect(),
        ),
        ('v' | 's', value) => show(value),
        (_, Value::Array(items)) => {
            let items = items.iter().map(|item| converted(verb, flags, item));
            format!("[{}]", Vec::from_iter(items).join(" "))
        }
        (_, Value::Object(members)) => {
            let member = |(key, item): (&String, &Value)| {
                let key = converted(verb, flags, &key.as_str().into());
                format!("{key}:{}", converted(verb, flags, item))
            };
            format!(
                "map[{}]",
                Vec::from_iter(members.iter().map(member)).join(" ")
            )
        }
        ('q', Value::String(text)) => format!("{text:?}"),
        ('t', Value::Bool(truth)) => truth.to_string(),
        ('d', Value::Number(number)) if number.is_i64() || number.is_u64() => {
            match flags.contains('+') {
                true if number.is_u64() => format!("+{number}"),
                _ => number.to_string(),
            }
        }
        ('x', Value::String(text)) => text.bytes().fold(String::new(), |mut digits, byte| {
            let _ = write!(digits, "{byte:02x}");
            digits
        }),
        ('X', Value::String(_)) => converted('x', flags, value).to_uppercase(),
        ('X', Value::Number(number)) if number.is_i64() => {
            converted('x', flags, value).to_uppercase()
        }
        ('x', Value::Number(number)) if number.is_i64() => {
            format!("{:x}", number.as_i64().unwrap_or_default())
        }
        ('f', Value::Number(number)) => format!(
            "{:.*}",
            precision.unwrap_or(6),
            number.as_f64().unwrap_or_default()
        ),
        (verb, value) => {
            let kind = match value {
                Value::String(_) => "string",
                Value::Bool(_) => "bool",
                Value::Number(number) if number.is_f64() => "float64",
                Value::Number(_) => "int",
                _ => "interface {}",
            };
            format!("%!{verb}({kind}={})", show(value))
        }
    }
}

fn padded(flags: &str, text: &str, is_number: bool) -> String {
    let left = flags.contains('-');
    let width = flags
        .split('.')
        .next()
        .unwrap_or_default()
        .trim_start_matches(['-', '+', '#', ' ']);
    let zeros = width.starts_with('0') && !left;
    let width = width.parse::<usize>().unwrap_or_default().min(1000);
    match (left, zeros) {
        (true, _) => format!("{text:<width$}"),
        (false, true) => {
            let has_sign = is_number && text.starts_with(['+', '-']);
            let (sign, digits) = text.split_at(usize::from(has_sign));
            format!(
                "{sign}{digits:0>width$}",
                width = width.saturating_sub(sign.len())
            )
        }
        (false, false) => format!("{text:>width$}"),
    }
}
