//! Describes syntax errors with the words of Go's decoder.

/// Beginnings of the messages of `serde_json`, and Go's names of the same places.
const PLACES: [(&str, &str); 8] = [
    ("expected value", VALUE),
    ("key must be a string", KEY),
    ("expected `:`", "after object key"),
    ("expected `,` or `}`", "after object key:value pair"),
    ("expected `,` or `]`", "after array element"),
    ("invalid escape", "in string escape code"),
    ("control character", "in string literal"),
    ("invalid number", "in numeric literal"),
];
const VALUE: &str = "looking for beginning of value";
const KEY: &str = "looking for beginning of object key string";

pub(super) fn describe(text: &str, error: &serde_json::Error) -> String {
    let message = error.to_string();
    if error.is_eof() {
        return "unexpected EOF".to_owned();
    }
    if message.starts_with("trailing characters") {
        return "unexpected content after JSON".to_owned();
    }
    invalid_character(text, error, &message).unwrap_or(message)
}

fn invalid_character(text: &str, error: &serde_json::Error, message: &str) -> Option<String> {
    let lines = text
        .split_inclusive('\n')
        .take(error.line().checked_sub(1)?);
    let end = lines.map(str::len).sum::<usize>() + error.column();
    let (before, rest) = text.split_at_checked(end.checked_sub(1)?)?;
    let letter = rest.chars().next()?;

    let place = if message.starts_with("expected ident") {
        in_literal(before)?
    } else if message.starts_with("trailing comma") {
        if letter == '}' { KEY } else { VALUE }.to_owned()
    } else {
        let (_, place) = PLACES
            .into_iter()
            .find(|(start, _)| message.starts_with(start))?;
        place.to_owned()
    };
    Some(format!("invalid character {letter:?} {place}"))
}

/// Names the unfinished word at the end of a text, and its next letter.
fn in_literal(text: &str) -> Option<String> {
    let begun = text
        .rsplit(|letter: char| !letter.is_ascii_lowercase())
        .next()?;
    let word = ["true", "false", "null"]
        .into_iter()
        .find(|word| word.starts_with(begun))?;
    let next = word.chars().nth(begun.len())?;
    Some(format!("in literal {word} (expecting {next:?})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str) -> String {
        describe(
            text,
            &serde_json::from_str::<serde_json::Value>(text).unwrap_err(),
        )
    }

    #[test]
    fn syntax_errors_have_the_words_of_go() {
        assert_eq!(message("{\"Image\":"), "unexpected EOF");
        assert_eq!(message("{\"a\":1}{}"), "unexpected content after JSON");
        for (text, expected) in [
            ("x", "'x' looking for beginning of value"),
            ("{\n\"a\": y}", "'y' looking for beginning of value"),
            ("[1,]", "']' looking for beginning of value"),
            ("{]", "']' looking for beginning of object key string"),
            (
                "{'a':1}",
                r"'\'' looking for beginning of object key string",
            ),
            (
                r#"{"a":1,}"#,
                "'}' looking for beginning of object key string",
            ),
            (r#"{"a":tru}"#, "'}' in literal true (expecting 'e')"),
            (r#"{"a" 1}"#, "'1' after object key"),
            (r#"{"a":1 "b":2}"#, "'\"' after object key:value pair"),
            ("[1 2]", "'2' after array element"),
            (r#"["C:\data"]"#, "'d' in string escape code"),
            ("[\"a\nb\"]", r"'\n' in string literal"),
            ("[-x]", "'x' in numeric literal"),
        ] {
            assert_eq!(message(text), format!("invalid character {expected}"));
        }
    }
}
