//! Matches texts with the values of filters, which may be regular expressions.

use std::cell::RefCell;
use std::collections::BTreeMap;

use regex::bytes::{Regex, RegexBuilder};

use crate::go_regex;

const MOST_COMPILED: usize = 16;

thread_local! {
    /// Recent expressions, because a list asks once for each object. `None` stands for an invalid
    /// one.
    static COMPILED: RefCell<BTreeMap<String, Option<Regex>>> = RefCell::default();
}

/// Returns whether `text` equals `value` or matches `value` as a regular expression.
pub(super) fn matches_value(text: &str, value: &str) -> bool {
    if text == value {
        return true;
    }

    let without_start = value.strip_prefix('^');
    let anchored_start = without_start.is_some();
    let pattern = without_start.unwrap_or(value);

    let without_end = pattern.strip_suffix('$');
    let anchored_end = without_end.is_some();
    let pattern = without_end.unwrap_or(pattern);

    if !is_literal(pattern) {
        return matches_expression(text, value);
    }

    // Literal text with optional anchors is the usual filter. Comparing strings is faster than
    // compiling a regular expression.
    match (anchored_start, anchored_end) {
        (true, true) => text == pattern,
        (true, false) => text.starts_with(pattern),
        (false, true) => text.ends_with(pattern),
        (false, false) => text.contains(pattern),
    }
}

/// Returns whether `pattern` contains only characters without a special meaning in regular
/// expressions.
fn is_literal(pattern: &str) -> bool {
    pattern
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-/:@%= ".contains(&byte))
}

fn matches_expression(text: &str, value: &str) -> bool {
    COMPILED.with_borrow_mut(|compiled| {
        if compiled.len() >= MOST_COMPILED && !compiled.contains_key(value) {
            compiled.clear();
        }
        let expression = compiled
            .entry(value.to_owned())
            .or_insert_with(|| compile(value));
        expression
            .as_ref()
            .is_some_and(|expression| expression.is_match(text.as_bytes()))
    })
}

fn compile(value: &str) -> Option<Regex> {
    RegexBuilder::new(&go_regex::translate(value))
        .unicode(false)
        .size_limit(1 << 20)
        .build()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_expressions_stay_compiled() {
        COMPILED.take();
        for slot in 0..3 * MOST_COMPILED {
            let value = format!("^web.{slot}$");
            assert!(matches_value(&format!("web.{slot}"), &value));
            assert!(!matches_value(&format!("web.{slot}0"), &value));
            assert_eq!(
                COMPILED.with_borrow(BTreeMap::len),
                slot % MOST_COMPILED + 1
            );
        }
    }
}
