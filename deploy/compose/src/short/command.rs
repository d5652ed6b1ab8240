//! Splits a command into words as Compose does, which is not quite as a shell does.

/// Returns the words, and the operator of a shell at which the command ends early, if there is one.
///
/// A backslash escapes any character, also between double quotes. Text in backquotes or `$(…)` stays
/// one word with its delimiters.
pub(crate) fn words(line: &str) -> Result<(Vec<String>, Option<char>), String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut closer = None;
    let mut operator = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (character, closer) {
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number in `2>file` belongs to the operator.
                word.take_if(|word| character == '>' && word.parse::<u32>().is_ok());
                operator = Some(character);
                break;
            }
            ('\'' | '"', None) => {
                closer = Some(character);
                word.get_or_insert_default();
            }
            ('\'' | '"', Some(quote)) if quote == character => closer = None,
            ('\\', _) if closer != Some('\'') => {
                let escaped = characters
                    .next()
                    .ok_or("the command ends with a backslash")?;
                word.get_or_insert_default().push(escaped);
            }
            _ => {
                let word = word.get_or_insert_default();
                closer = match (character, closer) {
                    ('`', None) => Some('`'),
                    ('(', None) if word.ends_with('$') => Some(')'),
                    _ => closer.filter(|closer| *closer != character),
                };
                word.push(character);
            }
        }
    }

    if let Some(closer) = closer {
        return Err(format!("the command has no closing {closer}"));
    }
    words.extend(word);
    Ok((words, operator))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_substitutions_keep_words_together() {
        let (found, operator) = words(r#"a "b\n; c" 'd\e' f\ g "" $(x y) `p q` h#i"#).unwrap();
        assert_eq!(
            found,
            ["a", "bn; c", r"d\e", "f g", "", "$(x y)", "`p q`", "h#i"]
        );
        assert_eq!(operator, None);
        assert!(words("a 'b").is_err());
        assert!(words("a \\").is_err());
    }

    #[test]
    fn an_operator_ends_the_command() {
        assert_eq!(words("a&& b"), Ok((vec!["a".into()], Some('&'))));
        assert_eq!(words("a 2>b"), Ok((vec!["a".into()], Some('>'))));
    }
}
