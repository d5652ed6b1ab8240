//! Functions that print a command's output. They escape control characters, unless their name has `exact`.
//!
//! JSON and other data for programs therefore need `exact_line` or `exact_text`.

use std::io::Write as _;

use serde_json::Value;

use crate::human::printable_lines;
use crate::user_template::UserTemplate;

/// Prints a text for people on standard output, and a line end. JSON needs [`exact_line`].
pub fn line(text: impl AsRef<str>) -> anyhow::Result<()> {
    exact_line(printable_lines(text.as_ref()))
}

/// Prints a text for people on standard output without adding a line end.
pub fn text(text: impl AsRef<str>) -> anyhow::Result<()> {
    exact_text(printable_lines(text.as_ref()))
}

/// Prints data for programs, or a text with colours whose values are escaped already, and a line end.
pub fn exact_line(text: impl AsRef<str>) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout().lock(), "{}", text.as_ref())?)
}

/// Prints as [`exact_line`] does, without adding a line end.
pub fn exact_text(text: impl AsRef<str>) -> anyhow::Result<()> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(text.as_ref().as_bytes())?;
    Ok(stdout.flush()?)
}

/// Prints a line on standard error.
pub fn note(text: impl AsRef<str>) {
    let _ = writeln!(
        std::io::stderr().lock(),
        "{}",
        printable_lines(text.as_ref())
    );
}

/// Prints the warnings that are not empty on standard error.
pub fn warnings(warnings: &[String]) {
    for warning in warnings.iter().filter(|warning| !warning.is_empty()) {
        note(format!("WARNING: {warning}"));
    }
}

/// Prints objects as docker's `inspect` commands do: as an indented JSON list, or each object
/// through the template `format`.
pub fn inspected(format: Option<&str>, objects: &[Value]) -> anyhow::Result<()> {
    match format.filter(|format| !format.is_empty()) {
        None | Some("json") if format == Some("json") => {
            exact_line(serde_json::to_string(objects)?)
        }
        None => exact_line(indented(objects)?),
        Some(format) => {
            let template = UserTemplate::parse(format).map_err(anyhow::Error::msg)?;
            for object in objects {
                exact_line(template.render(object).map_err(anyhow::Error::msg)?)?;
            }
            Ok(())
        }
    }
}

/// Prints one object as JSON if `format` is `json`, and otherwise through that template.
pub fn formatted(format: &str, object: &Value) -> anyhow::Result<()> {
    if format == "json" {
        return exact_line(object.to_string());
    }
    inspected(Some(format), std::slice::from_ref(object))
}

/// Formats JSON with an indentation of four spaces, as docker does.
pub fn indented(value: &(impl serde::Serialize + ?Sized)) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(
        &mut bytes, formatter,
    ))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn four_spaces() {
        assert_eq!(
            indented(&[json!({"A": []})]).unwrap(),
            "[\n    {\n        \"A\": []\n    }\n]"
        );
    }
}
