//! Replaces `$NAME` and `${NAME}`, with the modifiers `:-`, `-`, `:+`, `+`, `:?` and `?`.

use std::fmt::Write as _;

use crate::VariableUse;
use crate::budget::check_depth;
use crate::diagnostic::{Diagnostic, Position, Result};
use crate::node::{Node, Value};
use crate::report::Report;

/// Returns the value of a variable.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces the variables in all values below `node`, and records their uses. Without `lookup`, it
/// only records them. `key` is the path of `node`.
pub(crate) fn tree(
    node: &mut Node,
    key: &mut String,
    lookup: Option<Lookup<'_>>,
    report: &mut Report,
) -> Result<()> {
    if let Value::Text(text) = &mut node.value
        && text.contains('$')
    {
        let mut expansion = Expansion {
            key: Some(key.trim_start_matches('.')),
            position: node.position.as_ref(),
            report,
        };
        let expanded = expansion.text(text, lookup, 0)?;
        if lookup.is_some() {
            *text = expanded;
        }
    }

    let length = key.len();
    for (index, item) in node.items_mut().iter_mut().enumerate() {
        let _ = write!(key, ".{index}");
        tree(item, key, lookup, report)?;
        key.truncate(length);
    }
    for (name, child) in node.entries_mut() {
        key.extend([".", name]);
        tree(child, key, lookup, report)?;
        key.truncate(length);
    }
    Ok(())
}

/// Replaces the variables in one text, without recording their uses.
pub(crate) fn text(
    text: &str,
    position: Option<&Position>,
    lookup: Lookup<'_>,
    report: &mut Report,
) -> Result<String> {
    let mut expansion = Expansion {
        key: None,
        position,
        report,
    };
    expansion.text(text, Some(lookup), 0)
}

/// One use of a variable.
#[derive(Default)]
struct Reference<'a> {
    name: &'a str,
    /// The modifier has a colon.
    empty_is_unset: bool,
    modifier: Option<char>,
    argument: &'a str,
}

struct Expansion<'a> {
    key: Option<&'a str>,
    position: Option<&'a Position>,
    report: &'a mut Report,
}

impl Expansion<'_> {
    fn text(&mut self, text: &str, lookup: Option<Lookup<'_>>, depth: usize) -> Result<String> {
        check_depth(depth, "variables", self.position)?;
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            let (reference, tail) = match after.strip_prefix('{') {
                Some(inner) => braced(inner).ok_or_else(|| self.malformed())?,
                None => bare(after),
            };

            if reference.name.is_empty() {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            } else {
                expanded.push_str(&self.value(&reference, lookup, depth)?);
                rest = tail;
            }
        }
        Ok(expanded + rest)
    }

    fn malformed(&self) -> Diagnostic {
        let message =
            "invalid variable: write ${NAME} or ${NAME:-DEFAULT}, or $$ for a dollar sign";
        Diagnostic::at(self.position, message)
    }

    fn value(
        &mut self,
        reference: &Reference<'_>,
        lookup: Option<Lookup<'_>>,
        depth: usize,
    ) -> Result<String> {
        let name = reference.name;
        let value = lookup
            .and_then(|lookup| lookup(name))
            .filter(|value| !(reference.empty_is_unset && value.is_empty()));
        self.record(reference, value.as_ref().map_or(0, String::len))?;

        // An argument that is not used may name variables that are not set.
        let uses_argument = value.is_some() == (reference.modifier == Some('+'));
        let argument = self.text(
            reference.argument,
            lookup.filter(|_| uses_argument),
            depth + 1,
        )?;
        match (reference.modifier, value) {
            _ if lookup.is_none() => Ok(String::new()),
            (Some('+'), Some(_)) | (Some('-'), None) => Ok(argument),
            (_, Some(value)) => Ok(value),
            (Some('?'), None) => {
                let message = format!("the required variable {name} has no value: {argument}");
                Err(Diagnostic::at(
                    self.position,
                    message.trim_end_matches(": "),
                ))
            }
            (modifier, None) => {
                if modifier.is_none() && self.report.unset.insert(name.to_owned()) {
                    let message = format!("the variable {name} is not set, so it is left empty");
                    self.report
                        .warnings
                        .insert(Diagnostic::at(self.position, message));
                }
                Ok(String::new())
            }
        }
    }

    fn record(&mut self, reference: &Reference<'_>, value_bytes: usize) -> Result<()> {
        let bytes = value_bytes + reference.argument.len() + self.key.map_or(0, str::len);
        self.report.budget.spend(1, bytes, self.position)?;

        let Some(key) = self.key else { return Ok(()) };
        let argument = |sign| (reference.modifier == Some(sign)).then(|| reference.argument.into());
        self.report.variables.push(VariableUse {
            name: reference.name.to_owned(),
            key: key.to_owned(),
            position: self.position.cloned(),
            default: argument('-'),
            alternative: argument('+'),
            is_required: reference.modifier == Some('?'),
        });
        Ok(())
    }
}

/// Splits a text after the name at its beginning, which may be empty.
fn bare(text: &str) -> (Reference<'_>, &str) {
    let end = if text.starts_with(|first: char| first.is_ascii_digit()) {
        Some(0)
    } else {
        text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
    };
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    (
        Reference {
            name,
            ..Reference::default()
        },
        rest,
    )
}

/// Splits the text that follows `${` after the closing brace.
fn braced(text: &str) -> Option<(Reference<'_>, &str)> {
    let (mut reference, rest) = bare(text);
    if reference.name.is_empty() {
        return None;
    }
    if let Some(rest) = rest.strip_prefix('}') {
        return Some((reference, rest));
    }

    reference.empty_is_unset = rest.starts_with(':');
    let rest = rest.strip_prefix(':').unwrap_or(rest);
    reference.modifier = rest.chars().next();
    let rest = rest.strip_prefix(['-', '+', '?'])?;
    let end = closing_brace(rest)?;
    reference.argument = &rest[..end];
    Some((reference, &rest[end + 1..]))
}

/// Finds the brace that closes an open one. If the braces are not balanced, the last one counts.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1;
    for (index, brace) in text.match_indices(['{', '}']) {
        open += if brace == "{" { 1 } else { -1 };
        if open == 0 {
            return Some(index);
        }
    }
    text.rfind('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(template: &str, report: &mut Report) -> Result<String> {
        let lookup = |name: &str| match name {
            "A" => Some("$a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        text(template, None, &lookup, report)
    }

    #[test]
    fn modifiers_work_as_in_a_shell() {
        let mut report = Report::default();
        for (template, wanted) in [
            ("$A/${A}b", "$a/$ab"),
            ("$$A $$$A $ $1 $(x) $", "$A $$a $ $1 $(x) $"),
            ("${EMPTY:-d},${EMPTY-d},${NO-d}", "d,,d"),
            ("${EMPTY:+d},${EMPTY+d},${NO+d}", ",d,"),
            ("${NO:-x${NO:-$A}}y", "x$ay"),
            ("${A:-${NO?}$NO}${EMPTY?}", "$a"),
            ("${NO:-{{.Node}}} ${NO:-{}", "{{.Node}} {"),
        ] {
            assert_eq!(expand(template, &mut report).unwrap(), wanted);
        }
        assert!(report.warnings.is_empty());
    }

    #[test]
    fn missing_and_malformed_variables_are_reported() {
        let mut report = Report::default();
        assert_eq!(expand("a$NO${NO}", &mut report).unwrap(), "a");
        assert_eq!(report.warnings.len(), 1);

        let mut error = |template: &str| expand(template, &mut report).unwrap_err().message;
        assert_eq!(
            error("${EMPTY:?set it}"),
            "the required variable EMPTY has no value: set it"
        );
        for template in ["${", "${}", "${A", "${A:}", "${A/b/c}", "${1}", "${A:-"] {
            assert!(
                error(template).starts_with("invalid variable"),
                "{template}"
            );
        }
        assert!(error(&("${NO:-".repeat(99) + &"}".repeat(99))).contains("50 levels"));
    }
}
