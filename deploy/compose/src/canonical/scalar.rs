//! Converts single values. A variable always gives a text, so every type accepts one.

use shoal_proto::syntax::size;

use crate::diagnostic::suggestion;
use crate::node::Value;
use crate::paths::{self, Folders};
use crate::shape::Shape;
use crate::{short, units};

/// Converts `value`, which the file spells as `text`, to the type of `shape`.
pub(super) fn convert(
    text: &str,
    value: &Value,
    shape: &Shape,
    folders: Folders<'_>,
) -> Result<Value, String> {
    let converted = match shape {
        Shape::Context if paths::is_remote(text) => Some(text.into()),
        Shape::Path | Shape::Context => Some(Value::Text(folders.resolve(text)?)),
        Shape::Text | Shape::Variable => Some(text.into()),
        Shape::Choice(_) | Shape::Checked(_) if text.is_empty() => Some(text.into()),
        Shape::Choice(words) => words.contains(&text).then(|| text.into()),
        Shape::Checked(check) => Some(Value::Text(check(text)?)),
        Shape::Address => Some(Value::Text(short::address(text)?)),
        Shape::Flag => flag(text).map(Value::Flag),
        Shape::Number => number(text).map(Value::Float),
        _ => integer(text, value, shape).map(Value::Integer),
    };
    converted.ok_or_else(|| refusal(text, shape))
}

fn flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

fn number(text: &str) -> Option<f64> {
    let number: f64 = text.parse().ok()?;
    (number.is_finite() && number.is_sign_positive()).then_some(number)
}

fn integer(text: &str, value: &Value, shape: &Shape) -> Option<i64> {
    let whole = match (value, shape) {
        (Value::Integer(number), _) => Some(*number),
        (_, Shape::Mode) => i64::from_str_radix(text.trim_start_matches("0o"), 8).ok(),
        (Value::Float(number), _) => number.to_string().parse().ok(),
        _ => text.parse().ok(),
    };
    let or_unlimited = whole.filter(|number| *number >= -1);

    match shape {
        Shape::Integer(least, most) => whole.filter(|number| (least..=most).contains(&number)),
        Shape::Mode => whole.filter(|mode| (0..=0o7777).contains(mode)),
        Shape::Count => or_unlimited.or(text.eq_ignore_ascii_case("all").then_some(-1)),
        Shape::Bytes => or_unlimited.or_else(|| size::bytes(text)?.try_into().ok()),
        Shape::Microseconds => or_unlimited.or_else(|| Some(units::nanoseconds(text)? / 1000)),
        Shape::Duration => units::nanoseconds(text),
        _ => None,
    }
}

fn refusal(text: &str, shape: &Shape) -> String {
    let wanted = match shape {
        Shape::Choice(words) => {
            let hint = suggestion(text, words.iter().copied());
            return format!("expected one of {}, not {text:?}{hint}", words.join(", "));
        }
        Shape::Integer(i64::MIN, _) => "a whole number",
        Shape::Integer(least, i64::MAX) => &format!("a whole number of at least {least}"),
        Shape::Integer(least, most) => &format!("a whole number from {least} to {most}"),
        Shape::Flag => "true or false",
        Shape::Mode => "permissions such as 0440",
        Shape::Count => "a number or \"all\"",
        Shape::Bytes => "a size such as 512m or 2g",
        Shape::Duration | Shape::Microseconds => "a duration such as 10s or 1m30s",
        _ => "a number such as 0.5",
    };
    format!("expected {wanted}, not {text:?}")
}
