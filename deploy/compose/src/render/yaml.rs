//! Writes a tree as YAML in block style, with the known keys in the order of the model.

use std::fmt::Write as _;

use crate::node::{Node, Value};
use crate::shape::Shape;

pub(super) fn write(tree: &Node, shape: &Shape, doubles_dollars: bool) -> String {
    let mut writer = Writer {
        out: String::new(),
        doubles_dollars,
    };
    writer.node(tree, Some(shape), 0);
    writer.out + "\n"
}

struct Writer {
    out: String,
    doubles_dollars: bool,
}

impl Writer {
    fn new_line(&mut self, depth: usize) {
        self.out.push('\n');
        self.out.push_str(&"  ".repeat(depth));
    }

    /// Continues the current line with a node. Further lines are indented to `depth`.
    fn node(&mut self, node: &Node, shape: Option<&Shape>, depth: usize) {
        match &node.value {
            Value::Null => self.out.push_str("null"),
            Value::Flag(flag) => self.out.push_str(&flag.to_string()),
            Value::Integer(number) => self.out.push_str(&number.to_string()),
            Value::Float(number) => {
                self.out
                    .push_str(node.spelling.as_deref().unwrap_or(&number.to_string()));
            }
            Value::Text(text) if self.doubles_dollars => self.text(&text.replace('$', "$$"), depth),
            Value::Text(text) => self.text(text, depth),
            Value::List(items) if items.is_empty() => self.out.push_str("[]"),
            Value::Map(entries) if entries.is_empty() => self.out.push_str("{}"),
            Value::List(items) => {
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        self.new_line(depth);
                    }
                    self.out.push_str("- ");
                    self.node(item, shape.and_then(Shape::element), depth + 1);
                }
            }
            Value::Map(_) => self.map(node, shape, depth),
        }
    }

    fn map(&mut self, node: &Node, shape: Option<&Shape>, depth: usize) {
        let known = shape.into_iter().flat_map(Shape::keys);
        let known = known.filter_map(|(key, _)| Some((key, node.get(key)?)));
        let others = node.entries().map(|(key, child)| (key.as_str(), child));
        let others = others.filter(|(key, _)| shape.is_none_or(|shape| shape.key(key).is_none()));

        for (index, (key, child)) in known.chain(others).enumerate() {
            if index > 0 {
                self.new_line(depth);
            }
            self.one_line(key);
            self.out.push(':');
            if matches!(child.value, Value::List(_) | Value::Map(_)) && !child.is_empty() {
                self.new_line(depth + 1);
            } else {
                self.out.push(' ');
            }
            self.node(child, shape.and_then(|shape| shape.child(key)), depth + 1);
        }
    }

    /// Writes a text with several lines as a block, unless the block would lose white space.
    fn text(&mut self, text: &str, depth: usize) {
        let body = text.strip_suffix('\n').unwrap_or(text);
        let is_printable = body
            .chars()
            .all(|character| character == '\n' || !needs_escape(character));
        if !body.contains('\n') || body.trim() != body || !is_printable {
            return self.one_line(text);
        }

        self.out.push_str(if body == text { "|-" } else { "|" });
        for line in body.split('\n') {
            self.new_line(if line.is_empty() { 0 } else { depth });
            self.out.push_str(line);
        }
    }

    fn one_line(&mut self, text: &str) {
        if is_plain(text) {
            return self.out.push_str(text);
        }

        self.out.push('"');
        for character in text.chars() {
            match character {
                '"' | '\\' | '\n' | '\t' => self.out.extend(character.escape_default()),
                _ if needs_escape(character) => {
                    let _ = write!(self.out, "\\u{:04x}", u32::from(character));
                }
                _ => self.out.push(character),
            }
        }
        self.out.push('"');
    }
}

fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}

/// Returns whether YAML 1.1 and 1.2 both read the text without quotes as the same text.
fn is_plain(text: &str) -> bool {
    const WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

    let start = text.trim_start_matches('-');
    let begins_well = start
        .starts_with(|first: char| first.is_ascii_alphabetic() || "/$".contains(first))
        || start.starts_with("./")
        || (text.ends_with('s') && crate::units::nanoseconds(text).is_some());
    begins_well
        && !WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && !text.contains(needs_escape)
}
