//! Builds trees from the events of the YAML parser: aliases, merge keys, tags and numbers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, StrInput};

use crate::budget::{Budget, check_depth};
use crate::diagnostic::{Diagnostic, Position, Result};
use crate::node::{Node, Tag, Value};
use crate::report::Report;

/// YAML's own limit for a key on one line.
const MAX_KEY_BYTES: usize = 1024;

/// Each comment without a space before it costs another pass over the file. After this many bytes,
/// the next such comment is an error.
const MAX_REPEATED_BYTES: usize = 16 << 20;

/// Returns the documents of a file that are not empty.
pub(crate) fn parse(file: &Arc<Path>, text: &str, report: &mut Report) -> Result<Vec<Node>> {
    let text = separate_comments(file, text, report);
    let mut builder = Builder {
        parser: parser(&text),
        file,
        anchors: BTreeMap::new(),
        budget: &mut report.budget,
    };

    let mut documents = Vec::new();
    while let Some(document) = builder.node(0)? {
        documents.push(document);
    }
    documents.retain(|document| !document.is_null());
    Ok(documents)
}

fn parser(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = granit_parser::Options::default();
    options.set_emit_comments(false);
    options.block_scalar_eof_without_line_feed = true;
    Parser::new_from_str_with_options(text, options)
}

fn position(file: &Arc<Path>, marker: &Marker) -> Position {
    Position {
        file: Arc::clone(file),
        line: marker.line(),
        column: marker.col() + 1,
    }
}

/// Puts a space before each comment that directly follows a quote, a bracket or the like. YAML
/// demands the space, but Go's library does not. Only the parser can tell such a comment from a `#`
/// within a value.
fn separate_comments<'t>(file: &Arc<Path>, text: &'t str, report: &mut Report) -> Cow<'t, str> {
    let mut text = Cow::Borrowed(text);
    let mut repeated_bytes = 0;
    while repeated_bytes < MAX_REPEATED_BYTES {
        let Some((offset, marker)) = first_tight_comment(&text) else {
            break;
        };
        let message = "this # begins a comment; put a space before it, or quote it with the value";
        let warning = Diagnostic::at(Some(&position(file, &marker)), message);
        report.warnings.insert(warning);

        text.to_mut().insert(offset, ' ');
        repeated_bytes += text.len();
    }
    text
}

/// Returns the place of the first error, in bytes and as a marker, if it is a comment without a space.
fn first_tight_comment(text: &str) -> Option<(usize, Marker)> {
    let error = parser(text).find_map(|event| event.err())?;
    let marker = *error.marker();
    let offset = marker.byte_offset()?;
    let is_tight = *error.kind() == ErrorKind::CommentNotSeparated
        && text.get(offset..)?.starts_with('#')
        && !text[..offset].ends_with(' ');
    is_tight.then_some((offset, marker))
}

struct Builder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    file: &'a Arc<Path>,
    anchors: BTreeMap<usize, Node>,
    budget: &'a mut Budget,
}

impl<'a> Builder<'a> {
    /// Returns the event that begins the next node, or `None` at the end of a collection or file.
    fn event(&mut self) -> Result<Option<(Event<'a>, Position)>> {
        loop {
            match self.parser.next() {
                None | Some(Ok((Event::SequenceEnd | Event::MappingEnd, _))) => return Ok(None),
                Some(Ok((event, span))) if event.is_node() => {
                    return Ok(Some((event, position(self.file, &span.start))));
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    let message = format!("invalid YAML: {}", error.info());
                    return Err(Diagnostic::at(
                        Some(&position(self.file, error.marker())),
                        message,
                    ));
                }
            }
        }
    }

    fn node(&mut self, depth: usize) -> Result<Option<Node>> {
        let Some((event, position)) = self.event()? else {
            return Ok(None);
        };
        let at = Some(&position);
        check_depth(depth, "values", at)?;
        self.budget.spend(1, 0, at)?;

        let is_text = event
            .tag()
            .is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
        let mut node = match &event {
            Event::Alias(anchor) => self.alias(*anchor, depth, at)?,
            Event::Scalar(text, ScalarStyle::Plain, ..) if !is_text => plain(text),
            Event::Scalar(text, ..) => Value::Text(text.to_string()).into(),
            Event::SequenceStart(..) => self.list(depth)?.into(),
            _ => self.map(depth)?.into(),
        };
        node.position = Some(position.clone());
        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema()) {
            apply_tag(&mut node, &tag.original())?;
        }

        if let Some(anchor) = event.anchor_id() {
            self.budget.spend_on(&node, 0, at)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn alias(&mut self, anchor: usize, depth: usize, at: Option<&Position>) -> Result<Node> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(Diagnostic::at(
                at,
                "the alias refers to a value that contains it",
            ));
        };
        self.budget.spend_on(node, depth, at)?;
        Ok(node.clone())
    }

    fn list(&mut self, depth: usize) -> Result<Value> {
        let mut items = Vec::new();
        while let Some(item) = self.node(depth + 1)? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn map(&mut self, depth: usize) -> Result<Value> {
        let mut entries = BTreeMap::new();
        let mut bases = Vec::new();
        while let Some(key) = self.node(depth + 1)? {
            let Some(name) = key.scalar().filter(|name| name.len() <= MAX_KEY_BYTES) else {
                return Err(key.error("a key must be a short text; a value with {{ needs quotes"));
            };
            let mut node = self.node(depth + 1)?.unwrap_or_default();
            node.position.clone_from(&key.position);

            if key.spelling.as_deref() == Some("<<") {
                match node.value {
                    Value::List(items) => bases.extend(items),
                    _ => bases.push(node),
                }
            } else if let Some(first) = entries.insert(name.clone(), node) {
                let line = first.position.map_or(0, |position| position.line);
                return Err(key.error(format!("the key {name:?} is already set in line {line}")));
            }
        }

        for base in bases {
            if !base.is_map() {
                return Err(base.error("<< needs a mapping or a list of mappings"));
            }
            for (name, node) in base.into_entries() {
                entries.entry(name).or_insert(node);
            }
        }
        Ok(Value::Map(entries))
    }
}

fn apply_tag(node: &mut Node, tag: &str) -> Result<()> {
    match tag {
        "!override" => node.tag = Some(Tag::Override),
        "!reset" => {
            node.tag = Some(Tag::Reset);
            node.value = Value::Null;
        }
        // The "tag" may be a password without quotes, so the message does not repeat it.
        _ => {
            let message =
                "unknown tag: use !reset or !override, or quote a text that begins with !";
            return Err(node.error(message));
        }
    }
    Ok(())
}

/// Returns the value of a scalar without quotes.
fn plain(text: &str) -> Node {
    let value = match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Flag(true),
        "false" | "False" | "FALSE" => Value::Flag(false),
        _ => number(text).unwrap_or_else(|| text.into()),
    };
    let keeps_spelling = text == "<<" || matches!(value, Value::Integer(_) | Value::Float(_));
    Node {
        spelling: keeps_spelling.then(|| text.into()),
        ..value.into()
    }
}

/// Parses a number as Go's YAML library does, in which `0440` is octal and `1_000` is a thousand.
fn number(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }

    let unsigned = unsigned.replace('_', "").to_ascii_lowercase();
    let sign = if text.starts_with('-') { "-" } else { "+" };
    let (digits, radix) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (&unsigned[2..], 16),
        [b'0', b'o', ..] => (&unsigned[2..], 8),
        [b'0', b'b', ..] => (&unsigned[2..], 2),
        [b'0', ..] => (unsigned.as_str(), 8),
        _ => (unsigned.as_str(), 10),
    };
    if let Ok(number) = i64::from_str_radix(&format!("{sign}{digits}"), radix) {
        return Some(Value::Integer(number));
    }
    // Go keeps all digits up to 2^64, which a floating-point number would lose.
    if radix == 10 && text.parse::<u64>().is_ok() {
        return None;
    }

    let number: f64 = format!("{sign}{unsigned}").parse().ok()?;
    number.is_finite().then_some(Value::Float(number))
}
