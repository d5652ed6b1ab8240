//! Translates regular expressions from Go's syntax, which Docker's users write, to that of the crate `regex`.
//!
//! Go has `\Q…\E`, and takes more signs as plain text: `{` outside of a count, `\<`, `\>`, and in a class `[`, `&&`,
//! `~~` and any `-` that forms no range.

/// Returns the pattern in the syntax of `regex`. Errors in the pattern are left for that crate to report.
pub fn translate(pattern: &str) -> String {
    let mut output = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while !rest.is_empty() {
        match take(&mut rest) {
            r"\Q" => {
                let (text, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                output.push_str(&regex::escape(text));
                rest = after;
            }
            "[" => class(&mut rest, &mut output),
            "{" if !begins_with_count(rest) => output.push_str(r"\{"),
            other => output.push_str(other),
        }
    }
    output
}

/// Takes the next character or escape sequence.
fn take<'a>(rest: &mut &'a str) -> &'a str {
    let characters = |count| rest.chars().take(count).map(char::len_utf8).sum();
    let length = match rest.as_bytes() {
        [b'\\', b'p' | b'P' | b'x', b'{', ..] => rest.find('}').map_or(rest.len(), |at| at + 1),
        [b'\\', b'x', ..] => characters(4),
        [b'\\', b'p' | b'P', ..] => characters(3),
        [b'\\', ..] => characters(2),
        _ => characters(1),
    };
    let (taken, after) = rest.split_at(length);
    *rest = after;
    match taken {
        r"\<" | r"\>" => &taken[1..],
        _ => taken,
    }
}

/// Returns whether a text begins with the rest of a count, such as `2}` or `2,5}`.
fn begins_with_count(text: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let rest = text.trim_start_matches(is_digit);
    let rest = rest.strip_prefix(',').unwrap_or(rest);
    text.starts_with(is_digit) && rest.trim_start_matches(is_digit).starts_with('}')
}

/// Translates a class whose `[` was taken. Its `]` stays in `rest`.
fn class(rest: &mut &str, output: &mut String) {
    output.push('[');
    if rest.starts_with('^') {
        output.push_str(take(rest));
    }
    // A `]` in the first place is a member.
    loop {
        member(rest, output);
        if rest.is_empty() || rest.starts_with(']') {
            return;
        }
    }
}

/// Translates one character, range or named class within a class.
fn member(rest: &mut &str, output: &mut String) {
    let named = rest.strip_prefix("[:").and_then(|name| {
        let is_of_name = |letter: char| letter.is_ascii_lowercase() || letter == '^';
        name.trim_start_matches(is_of_name).strip_prefix(":]")
    });
    if let Some(after) = named {
        output.push_str(&rest[..rest.len() - after.len()]);
        *rest = after;
        return;
    }

    let first = take(rest);
    push_literal(first, output);
    let is_class = matches!(first.as_bytes(), [b'\\', kind, ..] if b"dDsSwWpP".contains(kind));
    if !is_class && rest.starts_with('-') && !rest.starts_with("-]") {
        output.push_str(take(rest));
        push_literal(take(rest), output);
    }
}

fn push_literal(text: &str, output: &mut String) {
    if matches!(text, "-" | "[" | "]" | "&" | "~") {
        output.push('\\');
    }
    output.push_str(text);
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matched, unmatched) in [
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^[a-c-_]+$", "b-_", "d"),
            (r"^[+--]$", ",", "."),
            (r"^[^]a-]$", "b", "-"),
            (r"^[[a&&b]+$", "[&a", "c"),
            (r"^[[:digit:]-x]+$", "1-x", "a"),
            (r"^[\x41-\x{43}]\p{Greek}é$", "Bαé", "-αé"),
            (r"\Qa.[\E\d", "a.[1", "ax[1"),
            (r"^a{2,}{b}\<$", "aa{b}<", "a{b}<"),
        ] {
            let regex = Regex::new(&translate(pattern)).unwrap();
            assert!(regex.is_match(matched), "{pattern}");
            assert!(!regex.is_match(unmatched), "{pattern}");
        }
    }

    #[test]
    fn broken_patterns_stay_broken() {
        for pattern in ["[", "[^", "[a-", "[z-a]", "\\", r"\xé", r"\p{", "("] {
            assert!(Regex::new(&translate(pattern)).is_err(), "{pattern}");
        }
    }
}
