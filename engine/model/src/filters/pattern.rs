//! Matches texts with the values of filters, which may be regular expressions.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use regex::bytes::{Regex, RegexBuilder};
use serde::Serialize;

use crate::go_regex;

/// Bytes that one compiled expression may take, and that all those of a filter share. A larger
/// expression matches nothing, like an invalid one.
const SIZE_OF_ONE: usize = 1 << 20;
const SIZE_OF_ALL: usize = 16 << 20;

/// The values of one filter.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Patterns {
    values: BTreeSet<String>,
    /// The values that need a regular expression. A list asks once for each object.
    #[serde(skip)]
    compiled: OnceLock<Vec<Regex>>,
}

impl PartialEq for Patterns {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl Eq for Patterns {}

impl Patterns {
    pub(super) fn new(values: BTreeSet<String>) -> Self {
        Self {
            values,
            compiled: OnceLock::new(),
        }
    }

    pub(super) fn insert(&mut self, value: String) {
        self.values.insert(value);
        self.compiled.take();
    }

    pub(super) fn values(&self) -> &BTreeSet<String> {
        &self.values
    }

    /// Returns whether `text` equals a value or matches one as a regular expression.
    pub(super) fn matches(&self, text: &str) -> bool {
        let fits = |value: &String| value == text || matches_literal(text, value) == Some(true);
        let fits_expression = |expression: &Regex| expression.is_match(text.as_bytes());
        self.values.iter().any(fits) || self.compiled().iter().any(fits_expression)
    }

    fn compiled(&self) -> &[Regex] {
        let values = self.values.iter();
        let needed = values.filter(|value| matches_literal("", value).is_none());
        self.compiled.get_or_init(|| {
            let size = SIZE_OF_ONE.min(SIZE_OF_ALL / needed.clone().count().max(1));
            needed.filter_map(|value| compile(value, size)).collect()
        })
    }
}

/// Returns whether `text` matches `value`, or `None` if this takes a regular expression.
fn matches_literal(text: &str, value: &str) -> Option<bool> {
    let without_start = value.strip_prefix('^');
    let anchored_start = without_start.is_some();
    let pattern = without_start.unwrap_or(value);

    let without_end = pattern.strip_suffix('$');
    let anchored_end = without_end.is_some();
    let pattern = without_end.unwrap_or(pattern);

    // Literal text with optional anchors is the usual filter. Comparing strings is faster than
    // compiling a regular expression.
    is_literal(pattern).then(|| match (anchored_start, anchored_end) {
        (true, true) => text == pattern,
        (true, false) => text.starts_with(pattern),
        (false, true) => text.ends_with(pattern),
        (false, false) => text.contains(pattern),
    })
}

/// Returns whether `pattern` contains only characters without a special meaning in regular
/// expressions.
fn is_literal(pattern: &str) -> bool {
    pattern
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-/:@%= ".contains(&byte))
}

fn compile(value: &str, size: usize) -> Option<Regex> {
    RegexBuilder::new(&go_regex::translate(value))
        .unicode(false)
        .size_limit(size)
        .dfa_size_limit(size)
        .build()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_expressions_share_their_memory() {
        let text = "a".repeat(5000);
        let mut patterns = Patterns::new(["(a{1000}){5}".to_owned()].into());
        assert!(patterns.matches(&text));

        (0..1000).for_each(|number| patterns.insert(format!("^web.{number}$")));
        assert!(patterns.matches("web-999"));
        assert!(!patterns.matches(&text));
    }

    #[test]
    fn a_value_counts_if_it_is_added_after_a_match() {
        let mut patterns = Patterns::new(["^web.1$".to_owned(), "db".to_owned()].into());
        assert!(!patterns.matches("web-2"));
        assert_eq!(patterns.compiled().len(), 1);

        patterns.insert("^web.2$".to_owned());
        assert!(patterns.matches("web-1") && patterns.matches("web-2"));
    }
}
