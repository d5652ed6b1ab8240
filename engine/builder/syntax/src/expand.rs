//! Variables, quotes and escapes in the texts of a Dockerfile: `$x`, `${x:-else}`, `${x#begin}`, `${x/a/b}`.

mod pattern;

use std::collections::{BTreeMap, BTreeSet};

use crate::Error;

/// A text with the values of its variables.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Expanded {
    /// Without quotes and escapes.
    pub text: String,
    /// The text split at blanks outside of quotes. Blanks in values of variables without quotes split, too.
    pub words: Vec<String>,
    /// Variables that had a value.
    pub used: BTreeSet<String>,
    /// Variables without a value.
    pub unset: BTreeSet<String>,
}

/// What happens to quotes.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Quotes {
    /// They group, and disappear.
    Remove,
    /// They group, and stay.
    Keep,
    /// They are letters like others.
    Ignore,
}

/// Replaces the variables of an argument, and removes its quotes. `escape` is the file's escape character.
///
/// # Errors
/// Fails with a message without a place if the text is malformed, or if `${x:?message}` has no value.
pub fn expand(
    text: &str,
    variables: &BTreeMap<String, String>,
    escape: char,
) -> Result<Expanded, Error> {
    Expander::new(variables, escape, Quotes::Remove).run(text)
}

/// Replaces the variables of a here-document that `COPY` or `ADD` writes. Its quotes stay.
///
/// # Errors
/// As [`expand`].
pub fn expand_heredoc(text: &str, variables: &BTreeMap<String, String>) -> Result<Expanded, Error> {
    Expander::new(variables, '\\', Quotes::Ignore).run(text)
}

/// Replaces the variables of a command for a title. Quotes, and variables without a value, stay.
///
/// # Errors
/// As [`expand`].
pub fn expand_command(
    text: &str,
    variables: &BTreeMap<String, String>,
    escape: char,
) -> Result<Expanded, Error> {
    let mut expander = Expander::new(variables, escape, Quotes::Keep);
    expander.keeps_variables = true;
    expander.run(text)
}

/// Splits a line into words as the shell does. Variables, quotes and escapes stay.
pub(crate) fn shell_words(text: &str) -> Result<Vec<String>, Error> {
    let nothing = BTreeMap::new();
    let mut expander = Expander::new(&nothing, '\\', Quotes::Keep);
    expander.keeps_variables = true;
    expander.run(text).map(|expanded| expanded.words)
}

/// Returns the text without quotes and escapes if it is one word.
pub(crate) fn plain_word(text: &str) -> Option<String> {
    let nothing = BTreeMap::new();
    let mut expander = Expander::new(&nothing, '\\', Quotes::Remove);
    expander.keeps_variables = true;
    let mut words = expander.run(text).ok()?.words;
    let word = words.pop()?;
    words.is_empty().then_some(word)
}

struct Expander<'a> {
    variables: &'a BTreeMap<String, String>,
    escape: char,
    quotes: Quotes,
    /// Whether variables without a value stay in the text.
    keeps_variables: bool,
    letters: Vec<char>,
    next: usize,
    used: BTreeSet<String>,
    unset: BTreeSet<String>,
}

/// A part of the text up to its end or to a closing letter.
#[derive(Default)]
struct Part {
    text: String,
    words: Words,
}

impl<'a> Expander<'a> {
    fn new(variables: &'a BTreeMap<String, String>, escape: char, quotes: Quotes) -> Self {
        Self {
            variables,
            escape,
            quotes,
            keeps_variables: false,
            letters: Vec::new(),
            next: 0,
            used: BTreeSet::new(),
            unset: BTreeSet::new(),
        }
    }

    fn run(mut self, text: &str) -> Result<Expanded, Error> {
        self.letters = text.chars().collect();
        let part = self
            .part(None, self.quotes == Quotes::Keep, 0)
            .map_err(|reason| Error::new(format!("failed to process {text:?}: {reason}")))?;
        Ok(Expanded {
            text: part.text,
            words: part.words.finish(),
            used: self.used,
            unset: self.unset,
        })
    }

    fn peek(&self) -> Option<char> {
        self.letters.get(self.next).copied()
    }

    fn take(&mut self) -> Option<char> {
        let letter = self.peek();
        self.next += usize::from(letter.is_some());
        letter
    }

    /// Reads up to `end`, or to the end of the text. `keeps_escapes` leaves the escapes in, for patterns.
    fn part(
        &mut self,
        end: Option<char>,
        keeps_escapes: bool,
        depth: usize,
    ) -> Result<Part, String> {
        if depth > MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} nested substitutions"));
        }

        let mut part = Part::default();
        while let Some(letter) = self.peek() {
            if Some(letter) == end {
                self.next += 1;
                return Ok(part);
            }

            match letter {
                '\'' if self.quotes != Quotes::Ignore => part.push_quoted(&self.single_quotes()?),
                '"' if self.quotes != Quotes::Ignore => {
                    part.push_quoted(&self.double_quotes(keeps_escapes, depth)?);
                }
                '$' => {
                    let value = self.variable(depth)?;
                    part.text.push_str(&value);
                    value.chars().for_each(|letter| part.words.push(letter));
                }
                _ if letter == self.escape => {
                    self.next += 1;
                    if keeps_escapes {
                        part.push_raw(letter);
                    }
                    if let Some(letter) = self.take() {
                        part.push_raw(letter);
                    }
                }
                _ => {
                    self.next += 1;
                    part.text.push(letter);
                    part.words.push(letter);
                }
            }
        }

        match end {
            None => Ok(part),
            Some('}') => Err("syntax error: missing '}'".to_owned()),
            Some(end) => Err(format!("syntax error: missing '{end}' in ${{}}")),
        }
    }

    fn single_quotes(&mut self) -> Result<String, String> {
        self.next += 1;
        let length = self.letters[self.next..]
            .iter()
            .position(|letter| *letter == '\'')
            .ok_or("unexpected end of statement while looking for matching single-quote")?;
        let text: String = self.letters[self.next..self.next + length].iter().collect();
        self.next += length + 1;

        Ok(match self.quotes {
            Quotes::Keep => format!("'{text}'"),
            _ => text,
        })
    }

    fn double_quotes(&mut self, keeps_escapes: bool, depth: usize) -> Result<String, String> {
        self.next += 1;
        let mut text = String::new();
        loop {
            let letter = self
                .peek()
                .ok_or("unexpected end of statement while looking for matching double-quote")?;
            match letter {
                '"' => break,
                '$' => text.push_str(&self.variable(depth)?),
                _ if letter == self.escape => {
                    self.next += 1;
                    let is_escape = self
                        .peek()
                        .is_some_and(|next| next == '"' || next == '$' || next == self.escape);
                    // Before other letters, the escape character is a letter itself.
                    if keeps_escapes || !is_escape {
                        text.push(letter);
                    }
                    if is_escape {
                        text.extend(self.take());
                    }
                }
                _ => {
                    self.next += 1;
                    text.push(letter);
                }
            }
        }
        self.next += 1;

        Ok(match self.quotes {
            Quotes::Keep => format!("\"{text}\""),
            _ => text,
        })
    }

    /// Reads a name after `$`: letters, digits and `_`, only digits, or one special letter.
    fn name(&mut self) -> String {
        let start = self.next;
        let is_number = self.peek().is_some_and(|letter| letter.is_ascii_digit());
        if !is_number && self.peek().is_some_and(|letter| "@*#?-$!".contains(letter)) {
            self.next += 1;
        } else {
            while self.peek().is_some_and(|letter| {
                if is_number {
                    letter.is_ascii_digit()
                } else {
                    letter.is_alphanumeric() || letter == '_'
                }
            }) {
                self.next += 1;
            }
        }
        self.letters[start..self.next].iter().collect()
    }

    fn value(&mut self, name: &str) -> Option<&'a str> {
        let value = self.variables.get(name);
        let names = match value {
            Some(_) => &mut self.used,
            None => &mut self.unset,
        };
        names.insert(name.to_owned());
        value.map(String::as_str)
    }

    fn variable(&mut self, depth: usize) -> Result<String, String> {
        let start = self.next;
        self.next += 1;
        if self.peek() != Some('{') {
            let name = self.name();
            if name.is_empty() {
                return Ok("$".to_owned());
            }
            return Ok(match self.value(&name) {
                Some(value) => value.to_owned(),
                None if self.keeps_variables => format!("${name}"),
                None => String::new(),
            });
        }

        self.next += 1;
        match self.peek() {
            None => return Err("syntax error: missing '}'".to_owned()),
            Some('{' | '}' | ':') => return Err("syntax error: bad substitution".to_owned()),
            Some(_) => {}
        }
        let name = self.name();
        let value = self.substitution(&name, depth + 1)?;

        if self.keeps_variables && !self.variables.contains_key(&name) {
            return Ok(self.letters[start..self.next].iter().collect());
        }
        Ok(value)
    }

    /// Reads the rest of `${name…}`, and returns the value.
    fn substitution(&mut self, name: &str, depth: usize) -> Result<String, String> {
        let mut operator = self.take().ok_or("syntax error: missing '}'")?;
        let mut shown = operator.to_string();
        let is_empty_unset = operator == ':';
        if is_empty_unset {
            operator = self.take().ok_or("syntax error: missing '}'")?;
            shown.push(operator);
        }

        match operator {
            '}' if !is_empty_unset => Ok(self.value(name).unwrap_or_default().to_owned()),
            '-' | '+' | '?' => {
                let word = self.part(Some('}'), false, depth)?.text;
                let value = self.value(name);
                let set = value.filter(|value| !(is_empty_unset && value.is_empty()));
                match (operator, set) {
                    ('-', None) | ('+', Some(_)) => Ok(word),
                    ('+', None) => Ok(String::new()),
                    (_, Some(value)) => Ok(value.to_owned()),
                    (_, None) if !word.is_empty() => Err(format!("{name}: {word}")),
                    (_, None) if value.is_some() => {
                        Err(format!("{name}: is not allowed to be empty"))
                    }
                    (_, None) => Err(format!("{name}: is not allowed to be unset")),
                }
            }
            '#' | '%' if !is_empty_unset => {
                let is_longest = self.peek() == Some(operator);
                self.next += usize::from(is_longest);
                let pattern = pattern::Pattern::new(&self.part(Some('}'), true, depth)?.text)?;
                let value = self.value(name).unwrap_or_default();
                Ok(match operator {
                    '#' => pattern.without_begin(value, is_longest),
                    _ => pattern.without_end(value, is_longest),
                }
                .to_owned())
            }
            '/' if !is_empty_unset => {
                let is_everywhere = self.peek() == Some('/');
                self.next += usize::from(is_everywhere);
                let pattern = pattern::Pattern::new(&self.part(Some('/'), true, depth)?.text)?;
                // As in dockerd, escapes stay in the replacement.
                let replacement = self.part(Some('}'), true, depth)?.text;
                let value = self.value(name).unwrap_or_default();
                Ok(pattern.replace(value, &replacement, is_everywhere))
            }
            _ => Err(format!("unsupported modifier ({shown}) in substitution")),
        }
    }
}

/// Deepest nesting of `${a:-${b:-…}}`, so that a file cannot exhaust the stack.
const MAX_DEPTH: usize = 100;

impl Part {
    fn push_raw(&mut self, letter: char) {
        self.text.push(letter);
        self.words.push_raw(letter);
    }

    fn push_quoted(&mut self, text: &str) {
        self.text.push_str(text);
        self.words.is_quoted = true;
        text.chars().for_each(|letter| self.words.push_raw(letter));
    }
}

/// Words that blanks separate.
#[derive(Default)]
struct Words {
    done: Vec<String>,
    word: String,
    /// Whether the word has quotes, so that it counts though it is empty.
    is_quoted: bool,
}

impl Words {
    fn push(&mut self, letter: char) {
        if letter.is_whitespace() {
            self.end();
        } else {
            self.word.push(letter);
        }
    }

    fn push_raw(&mut self, letter: char) {
        self.word.push(letter);
    }

    fn end(&mut self) {
        if !self.word.is_empty() || self.is_quoted {
            self.done.push(std::mem::take(&mut self.word));
        }
        self.is_quoted = false;
    }

    fn finish(mut self) -> Vec<String> {
        self.end();
        self.done
    }
}

#[cfg(test)]
mod tests;
