//! Splits the text of an instruction.

/// Splits off the first word.
pub(super) fn first(text: &str) -> (&str, &str) {
    let text = text.trim();
    match text.split_once(char::is_whitespace) {
        Some((word, rest)) => (word, rest.trim_start()),
        None => (text, ""),
    }
}

/// Splits off the options in front: words that begin with `--`, without quotes and backslashes. `--` alone
/// ends them.
pub(super) fn flags(text: &str) -> (Vec<String>, &str) {
    let mut flags = Vec::new();
    let mut rest = text.trim_start();
    while rest.starts_with("--") {
        let (flag, after) = flag(rest);
        rest = after.trim_start();
        if flag == "--" {
            break;
        }
        flags.push(flag);
    }
    (flags, rest.trim_end())
}

fn flag(text: &str) -> (String, &str) {
    let mut word = String::new();
    let mut quote = None;
    let mut letters = text.char_indices();
    while let Some((index, letter)) = letters.next() {
        match letter {
            '\\' => word.extend(letters.next().map(|(_, letter)| letter)),
            _ if quote == Some(letter) => quote = None,
            '\'' | '"' if quote.is_none() => quote = Some(letter),
            _ if quote.is_none() && letter.is_whitespace() => return (word, &text[index..]),
            _ => word.push(letter),
        }
    }
    (word, "")
}

/// Splits at blanks outside of quotes. Quotes and escapes stay.
pub(super) fn quoted(text: &str, escape: char) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        if quote.is_none() && letter.is_whitespace() {
            if !word.is_empty() {
                words.push(std::mem::take(&mut word));
            }
            continue;
        }

        if letter == escape && quote != Some('\'') {
            // The escape character at the end of the text counts for nothing.
            if let Some(next) = letters.next() {
                word.extend([letter, next]);
            }
            continue;
        }

        word.push(letter);
        if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && matches!(letter, '\'' | '"') {
            quote = Some(letter);
        }
    }

    if !word.is_empty() {
        words.push(word);
    }
    words
}

/// Parses a JSON list of texts. Returns `None` if the text is no JSON list, and an error if the list holds
/// other values.
pub(super) fn list(text: &str) -> Option<Result<Vec<String>, String>> {
    let text = text.trim_start();
    if !text.starts_with('[') {
        return None;
    }
    let values: Vec<serde_json::Value> = serde_json::from_str(text).ok()?;
    let words = values.into_iter().map(|value| match value {
        serde_json::Value::String(text) => Ok(text),
        other => Err(format!(
            "when using JSON array syntax, arrays must be comprised of strings only: put {other} into \
             double quotes"
        )),
    });
    Some(words.collect())
}

/// Parses a list of paths: in JSON, or separated by blanks.
pub(super) fn paths(text: &str) -> Result<Vec<String>, String> {
    if let Some(words) = list(text) {
        return words;
    }
    let begin = text.strip_prefix('[').map(str::trim_start);
    if begin.is_some_and(|begin| begin.starts_with(['"', '\''])) {
        return Err(list_error(text));
    }
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

/// Explains why a text that looks like a JSON list is none.
pub(super) fn list_error(text: &str) -> String {
    let quoted = text.split('"').collect::<Vec<_>>();
    // Texts between quotes are at odd places. Only blanks between two of them mean a missing comma.
    let inner = quoted.iter().skip(2).step_by(2);
    let reason = if text[1..].trim_start().starts_with('\'') {
        "it needs double quotes".to_owned()
    } else if inner.clone().any(|between| between.trim().is_empty()) {
        "a comma is missing".to_owned()
    } else {
        let error = serde_json::from_str::<Vec<String>>(text).err();
        error.map_or_else(String::new, |error| error.to_string())
    };
    format!("{text} is not a JSON list: {reason}")
}
