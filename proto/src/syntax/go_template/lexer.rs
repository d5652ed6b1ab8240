//! Splits a template into tokens.

use serde_json::Value;

/// Characters that Go's templates treat as white space.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// Token of a template. Every token except `Text` belongs to an action.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    Text(String),
    /// `{{`.
    Open,
    /// `}}`.
    Close,
    /// `.A.B`, or `.` without names. `joined` is true if no white space precedes the token, so that
    /// the fields belong to the previous token.
    Field {
        names: Vec<String>,
        joined: bool,
    },
    /// `$x`.
    Variable(String),
    Literal(Value),
    /// Keyword, function name, `true`, `false` or `nil`.
    Word(String),
    /// One of `|`, `(`, `)`, `,`, `:=` and `=`.
    Symbol(&'static str),
}

/// Part of a template: literal text, or an action between braces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Literal text. White space next to a trim marker (`{{-` or `-}}`) has been removed.
    Text(&'a str),
    Action {
        /// Text between the braces, without trim markers and surrounding white space.
        source: &'a str,
        /// Byte offset of the opening braces in the template.
        at: usize,
    },
}

/// Error: the template has `{{` without a closing `}}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unclosed action")]
pub struct Unclosed;

/// Splits a template into literal texts and actions. Empty texts are omitted.
pub fn pieces(text: &str) -> Result<Vec<Piece<'_>>, Unclosed> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut trims_next = false;
    while let Some((before, action)) = rest.split_once("{{") {
        let at = text.len() - rest.len() + before.len();
        // A trim marker is a minus sign followed by white space. In `{{-3}}` the minus sign belongs
        // to a number.
        let left = action
            .strip_prefix('-')
            .filter(|inner| inner.starts_with(SPACE));
        let action = left.unwrap_or(action);
        push_text(&mut pieces, before, trims_next, left.is_some());

        let end = action_end(action).ok_or(Unclosed)?;
        let (source, after) = action.split_at(end);
        let right = source
            .strip_suffix('-')
            .filter(|inner| inner.ends_with(SPACE));
        trims_next = right.is_some();
        pieces.push(Piece::Action {
            source: right.unwrap_or(source).trim(),
            at,
        });
        rest = after.get(2..).unwrap_or_default();
    }

    push_text(&mut pieces, rest, trims_next, false);
    Ok(pieces)
}

fn push_text<'a>(pieces: &mut Vec<Piece<'a>>, text: &'a str, trims_start: bool, trims_end: bool) {
    let text = if trims_start { text.trim_start() } else { text };
    let text = if trims_end { text.trim_end() } else { text };
    if !text.is_empty() {
        pieces.push(Piece::Text(text));
    }
}

pub(super) fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    for piece in pieces(text).map_err(|error| error.to_string())? {
        match piece {
            Piece::Text(text) => tokens.push(Token::Text(text.to_owned())),
            Piece::Action { source, .. } if is_comment(source) => {}
            Piece::Action { source, .. } => {
                tokens.push(Token::Open);
                action_tokens(source, &mut tokens)?;
                tokens.push(Token::Close);
            }
        }
    }
    Ok(tokens)
}

fn is_comment(action: &str) -> bool {
    action.starts_with("/*") && action.ends_with("*/")
}

/// Returns the position of the first `}}` that is not inside quotes.
fn action_end(action: &str) -> Option<usize> {
    let mut quote: Option<char> = None;
    let mut escaped = false;
    for (index, character) in action.char_indices() {
        match quote {
            Some(_) if escaped => escaped = false,
            Some('"') if character == '\\' => escaped = true,
            Some(open) if character == open => quote = None,
            Some(_) => {}
            None if character == '"' || character == '`' => quote = Some(character),
            None if action
                .get(index..)
                .is_some_and(|rest| rest.starts_with("}}")) =>
            {
                return Some(index);
            }
            None => {}
        }
    }

    None
}

fn is_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Splits `text` before the first character that does not satisfy `passes`.
fn take_while(text: &str, passes: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(
        text.find(|character| !passes(character))
            .unwrap_or(text.len()),
    )
}

fn action_tokens(body: &str, tokens: &mut Vec<Token>) -> Result<(), String> {
    let mut rest = body;
    let mut joined = false;
    while let Some(character) = rest.chars().next() {
        let mut now_joined = true;
        match character {
            ' ' | '\t' | '\n' | '\r' => {
                now_joined = false;
                rest = rest.trim_start();
            }
            '"' | '`' => {
                let (text, after) = quoted(rest, character)?;
                tokens.push(Token::Literal(Value::String(text)));
                rest = after;
            }
            '.' => {
                let (names, after) = field(rest);
                tokens.push(Token::Field { names, joined });
                rest = after;
            }
            '$' => {
                let (name, after) = take_while(rest.get(1..).unwrap_or_default(), is_name);
                tokens.push(Token::Variable(name.to_owned()));
                rest = after;
            }
            '0'..='9' | '-' | '+' => {
                let (number, after) = take_while(rest, |character| {
                    character.is_ascii_alphanumeric() || "+-.".contains(character)
                });
                tokens.push(Token::Literal(literal_number(number)?));
                rest = after;
            }
            _ if is_name(character) => {
                let (word, after) = take_while(rest, is_name);
                tokens.push(Token::Word(word.to_owned()));
                rest = after;
            }
            _ => {
                let symbol = ["|", "(", ")", ",", ":=", "="]
                    .into_iter()
                    .find(|symbol| rest.starts_with(symbol));
                let symbol = symbol.ok_or_else(|| format!("unexpected {character:?} in action"))?;
                tokens.push(Token::Symbol(symbol));
                rest = rest.get(symbol.len()..).unwrap_or_default();
            }
        }
        joined = now_joined;
    }

    Ok(())
}

fn literal_number(text: &str) -> Result<Value, String> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(Value::from(number));
    }
    text.parse::<f64>()
        .map(Value::from)
        .map_err(|_| format!("bad number syntax: {text:?}"))
}

fn field(text: &str) -> (Vec<String>, &str) {
    let mut names = Vec::new();
    let mut rest = text;
    while let Some(after) = rest.strip_prefix('.') {
        let (name, after_name) = take_while(after, is_name);
        rest = after_name;
        if name.is_empty() {
            break;
        }
        names.push(name.to_owned());
    }
    (names, rest)
}

fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut result = String::new();
    let mut characters = text.char_indices().skip(1);
    while let Some((index, character)) = characters.next() {
        match character {
            '\\' if quote == '"' => match characters.next() {
                Some((_, 'n')) => result.push('\n'),
                Some((_, 't')) => result.push('\t'),
                Some((_, 'r')) => result.push('\r'),
                Some((_, other)) => result.push(other),
                None => break,
            },
            _ if character == quote => {
                return Ok((result, text.get(index + 1..).unwrap_or_default()));
            }
            _ => result.push(character),
        }
    }

    Err("unterminated quoted string".to_owned())
}
