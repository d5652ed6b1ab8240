//! Escapes the characters with which a name, a label or an error could command the terminal or forge a line.
//!
//! Backslashes stay as they are, so a text can be escaped twice, and a printed command still works.

use serde_json::Value;
use shoal_proto::syntax::go_template::LABELS;

/// Escapes a text that must stay within its line or cell.
pub fn printable(text: &str) -> String {
    escaped(text, &[])
}

/// Escapes a text whose line ends and tabs are its layout.
pub fn printable_lines(text: &str) -> String {
    escaped(&text.replace("\r\n", "\n"), &['\n', '\t'])
}

/// Applies `escape` to all texts and keys of a value.
pub fn printable_json(value: &Value, escape: fn(&str) -> String) -> Value {
    let inner = |value: &Value| printable_json(value, escape);
    let key = |name: &str| match name {
        LABELS => name.to_owned(),
        _ => escape(name),
    };
    match value {
        Value::String(text) => Value::String(escape(text)),
        Value::Array(items) => Value::Array(items.iter().map(inner).collect()),
        Value::Object(members) => {
            let members = members.iter();
            Value::Object(members.map(|(name, one)| (key(name), inner(one))).collect())
        }
        other => other.clone(),
    }
}

fn escaped(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !kept.contains(&character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Joiners and combining marks do not count, because ordinary words of many scripts have them.
fn is_control(character: char) -> bool {
    let reorders = matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let ends_line = matches!(character, '\u{2028}' | '\u{2029}');
    let is_invisible = matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}');
    character.is_control() || reorders || ends_line || is_invisible
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn controls_are_escaped_and_words_are_not() {
        assert_eq!(
            printable("\t\n\r\0\x1b[2J\x7f\u{9b}\u{202e}\u{2066}"),
            r"\t\n\r\u{0}\u{1b}[2J\u{7f}\u{9b}\u{202e}\u{2066}"
        );
        let words = "\"e\u{301}\" 'a\\b' 日本 می\u{200c}روم";
        assert_eq!(printable(words), words);
    }

    #[test]
    fn lines_keep_their_layout() {
        assert_eq!(
            printable_lines("a:\tb\r\nc\rd\x07\n"),
            "a:\tb\nc\\rd\\u{7}\n"
        );
    }

    #[test]
    fn keys_and_texts_are_escaped_at_every_depth() {
        let value = json!({"a\n": [{"b": "\x1b"}, 1, null]});
        let expected = json!({"a\\n": [{"b": "\\u{1b}"}, 1, null]});
        assert_eq!(printable_json(&value, printable), expected);
    }

    proptest! {
        #[test]
        fn no_control_remains_and_a_second_pass_changes_nothing(characters in any::<Vec<char>>()) {
            let once = printable(&String::from_iter(characters));
            prop_assert!(!once.contains(char::is_control));
            prop_assert_eq!(printable_lines(&printable(&once)), once);
        }
    }
}
