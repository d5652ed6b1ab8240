//! Files of variables: `.env`, `env_file` and `label_file`. They hold passwords, so no error repeats
//! a part of a line.

use std::path::Path;
use std::sync::Arc;

use crate::diagnostic::{Diagnostic, Position, Result};
use crate::interpolate::{self, Lookup};
use crate::model::Pairs;
use crate::report::Report;

const BLANKS: [char; 3] = [' ', '\t', '\u{a0}'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// Values may have quotes, comments and variables.
    Compose,
    /// The value is the rest of the line, as with `docker run --env-file`.
    Raw,
}

/// Adds the variables of a file to `pairs`. A name without a value takes its value from `outer`.
/// Within values, `outer` wins over `pairs`.
pub(crate) fn parse(
    file: &Arc<Path>,
    bytes: &[u8],
    syntax: Syntax,
    outer: Lookup<'_>,
    pairs: &mut Pairs,
    report: &mut Report,
) -> Result<()> {
    // As with Compose, a variable gets U+FFFD for invalid bytes.
    let text = crate::text::of(file, shoal_proto::syntax::text::decode(bytes))?;
    let mut position = Position::start(file);
    let mut rest = text.as_str();
    loop {
        let start = skip_comments(rest);
        if start.is_empty() {
            return Ok(());
        }
        position.advance(&rest[..rest.len() - start.len()]);
        let at = Some(&position);

        let statement = match syntax {
            Syntax::Compose => statement(start),
            Syntax::Raw => raw_statement(start),
        };
        let statement = statement.map_err(|message| Diagnostic::at(at, message))?;
        rest = statement.rest;
        let written = &start[..start.len() - rest.len()];
        if let Some(doubt) = statement.doubt(written) {
            report.budget.spend(1, 0, at)?;
            report.warnings.insert(Diagnostic::at(at, doubt));
        }

        let lookup = |name: &str| outer(name).or_else(|| pairs.get(name).cloned());
        let value = match &statement.template {
            _ if !statement.has_name() => None,
            Some(template) => Some(interpolate::text(template, at, &lookup, report)?),
            None => outer(statement.name),
        };
        if let Some(value) = value {
            report.budget.spend(1, value.len(), at)?;
            pairs.insert(statement.name.to_owned(), value);
        }
        position.advance(written);
    }
}

struct Statement<'a> {
    name: &'a str,
    /// The value, with `$$` for a literal dollar sign. `None` if the line has only a name.
    template: Option<String>,
    rest: &'a str,
}

impl Statement<'_> {
    /// Returns false for an ornament such as `=== mail ===`, of which Compose makes a variable
    /// that no program can use.
    fn has_name(&self) -> bool {
        !self.name.is_empty() && !self.name.contains(BLANKS)
    }

    /// Returns a warning if the statement, whose text is `written`, may not do what its author meant.
    fn doubt(&self, written: &str) -> Option<&'static str> {
        if !self.has_name() {
            let has_words = written.contains(char::is_alphanumeric);
            return has_words.then_some("the text sets no variable; begin a comment with #");
        }

        let mut texts = self.template.as_deref().into_iter().chain([self.name]);
        let is_damaged = texts.any(|text| text.contains(char::REPLACEMENT_CHARACTER));
        is_damaged.then_some(
            "the variable has bytes that are not UTF-8, which become U+FFFD; save the file as UTF-8",
        )
    }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn skip_comments(text: &str) -> &str {
    let mut rest = text.trim_start();
    while rest.starts_with('#') {
        rest = split_line(rest).1.trim_start();
    }
    rest
}

fn raw_statement(text: &str) -> Result<Statement<'_>, &'static str> {
    let (line, rest) = split_line(text);
    let (name, value) = line.split_once('=').unzip();
    let name = name.unwrap_or(line);
    if name.is_empty() || name.contains(BLANKS) {
        return Err("expected NAME=VALUE, without spaces in the name");
    }
    let template = value.map(|value| value.replace('$', "$$"));
    Ok(Statement {
        name,
        template,
        rest,
    })
}

fn statement(text: &str) -> Result<Statement<'_>, &'static str> {
    let exported = text
        .strip_prefix("export")
        .filter(|rest| rest.starts_with(BLANKS));
    let text = exported.unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    let is_allowed = |character: char| {
        character.is_alphanumeric() || "_.-[]".contains(character) || BLANKS.contains(&character)
    };
    // Compose passes several words only on a last line that has no line end.
    if !name.chars().all(is_allowed) || (name.contains(' ') && !rest.is_empty()) {
        return Err("expected NAME=VALUE, with a name of letters, digits, \"_\", \".\" and \"-\"");
    }

    let Some(value) = rest.strip_prefix(['=', ':']) else {
        return Ok(Statement {
            name,
            template: None,
            rest,
        });
    };
    let (template, rest) = split_value(value, "$$")?;
    Ok(Statement {
        name,
        template: Some(template),
        rest,
    })
}

/// Returns the value at the start of a text, and the rest. `dollar` replaces each quoted or escaped dollar sign.
fn split_value<'a>(text: &'a str, dollar: &str) -> Result<(String, &'a str), &'static str> {
    let value = text.trim_start_matches(BLANKS);
    Ok(if let Some(inner) = value.strip_prefix('\'') {
        let (inner, rest) = until_quote(inner, '\'')?;
        (inner.replace("\\'", "'").replace('$', dollar), rest)
    } else if let Some(inner) = value.strip_prefix('"') {
        let (inner, rest) = until_quote(inner, '"')?;
        (unescape(inner, dollar), rest)
    } else {
        let (line, rest) = split_line(value);
        let value = line.split_once(" #").map_or(line, |(value, _)| value);
        (value.trim_end().to_owned(), rest)
    })
}

/// Reads the text after `=` in one line of an env file, with its quotes and its comment. Replaces no variables.
pub fn env_value(text: &str) -> Result<String, &'static str> {
    match split_value(text, "$")? {
        (value, rest) if skip_comments(rest).is_empty() => Ok(value),
        _ => Err("the value goes on after its closing quote"),
    }
}

/// Splits a text at the first quote that no backslash escapes.
fn until_quote(text: &str, quote: char) -> Result<(&str, &str), &'static str> {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if character == quote && !is_escaped {
            return Ok((&text[..index], &text[index + 1..]));
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    Err("the value has no closing quote")
}

/// Replaces the escape sequences between double quotes. Unknown sequences stay.
fn unescape(text: &str, dollar: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        let octal = after
            .get(1..4)
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        let (character, length) = match (after.chars().next(), octal) {
            (Some('a'), _) => ('\x07', 1),
            (Some('b'), _) => ('\x08', 1),
            (Some('f'), _) => ('\x0c', 1),
            (Some('n'), _) => ('\n', 1),
            (Some('r'), _) => ('\r', 1),
            (Some('t'), _) => ('\t', 1),
            (Some('v'), _) => ('\x0b', 1),
            (Some(character @ ('"' | '\\' | '$')), _) => (character, 1),
            (Some('0'), Some(code)) => (code.into(), 4),
            _ => ('\\', 0),
        };
        plain.push_str(before);
        match character {
            '$' => plain.push_str(dollar),
            _ => plain.push(character),
        }
        rest = &after[length..];
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, syntax: Syntax) -> Result<Pairs> {
        let outer = |name: &str| (name == "OUTER").then(|| "outer".to_owned());
        let mut pairs = Pairs::new();
        parse(
            &Path::new(".env").into(),
            text.as_bytes(),
            syntax,
            &outer,
            &mut pairs,
            &mut Report::default(),
        )?;
        Ok(pairs)
    }

    #[test]
    fn values_are_read_as_compose_reads_them() {
        for (text, wanted) in [
            ("# note\n\n export A = b c  # note", "b c"),
            ("A: b#c", "b#c"),
            ("A=", ""),
            ("A=\"two\nlines\" # note", "two\nlines"),
            (r#"A="\t\"\$B $OUTER \\ \x \0101""#, "\t\"$B outer \\ \\x A"),
            (r"A='it\'s \n $OUTER $$'", r"it's \n $OUTER $$"),
            ("B=1\nOUTER=2\nA=$B ${OUTER} $$", "1 outer $"),
        ] {
            assert_eq!(read(text, Syntax::Compose).unwrap()["A"], wanted);
        }
    }

    /// Returns the variables, and the lines that have a warning.
    fn read_with_warnings(bytes: &[u8]) -> (Pairs, Vec<usize>) {
        let file: Arc<Path> = Path::new(".env").into();
        let outer = |_: &str| None::<String>;
        let mut pairs = Pairs::new();
        let mut report = Report::default();
        parse(
            &file,
            bytes,
            Syntax::Compose,
            &outer,
            &mut pairs,
            &mut report,
        )
        .unwrap();

        let positions = report.warnings.iter().flat_map(|one| &one.position);
        (pairs, positions.map(|one| one.line).collect())
    }

    #[test]
    fn ornaments_set_nothing_and_those_with_words_get_a_warning() {
        let text = "=====\n== $MAIL ==\n-----\n[mail]\n::::\nA=1\nexport \nB='2'=3\nthe end";
        let (pairs, lines) = read_with_warnings(text.as_bytes());
        let wanted = [("A".into(), "1".into()), ("B".into(), "2".into())];
        assert_eq!(pairs, Pairs::from(wanted));
        assert_eq!(lines, [2, 7, 8, 9]);
    }

    #[test]
    fn other_encodings_get_a_warning_only_in_a_value() {
        let (pairs, lines) = read_with_warnings(b"# Gr\xf6\xdfe\r\nA=1 # \xf6\r\nB=\xe9\x80!\r\n");
        assert_eq!(pairs["A"], "1");
        assert_eq!(pairs["B"], "\u{fffd}!");
        assert_eq!(lines, [3]);

        let (pairs, lines) = read_with_warnings(b"\xff\xfeA\0=\0\xf6\0");
        assert_eq!(pairs["A"], "ö");
        assert!(lines.is_empty());
    }

    #[test]
    fn raw_values_keep_everything() {
        assert_eq!(
            read("A=\"$B\" # c ", Syntax::Raw).unwrap()["A"],
            "\"$B\" # c "
        );
    }

    #[test]
    fn a_name_alone_takes_the_callers_value() {
        for syntax in [Syntax::Compose, Syntax::Raw] {
            let wanted = Pairs::from([("OUTER".into(), "outer".into())]);
            assert_eq!(read("UNSET\nOUTER", syntax).unwrap(), wanted);
        }
    }

    #[test]
    fn errors_have_a_position_and_no_value() {
        let error = |text: &str| read(text, Syntax::Compose).unwrap_err().to_string();
        assert_eq!(
            error("A='1\n2'\n  B=\"secret"),
            ".env:3:3: the value has no closing quote"
        );
        assert!(error("A=1\nB C=2").starts_with(".env:2:1: expected NAME=VALUE"));
        assert!(error(&format!("A=1\n{}", "A=$A$A\n".repeat(60))).ends_with("32 MiB of text"));
    }
}
