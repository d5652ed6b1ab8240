//! Splits a command line such as `sh -c "echo hi"` into words, as a shell does.

/// Splits a text into words. Quotes, backslashes and comments work as in a shell; variables and
/// patterns are not expanded.
pub(crate) fn words(text: &str) -> Result<Vec<String>, String> {
    shlex::split(text).ok_or_else(|| format!("missing closing quote in '{text}'"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn shell_words() {
        assert_eq!(words("sh -c 'echo  hi'").unwrap(), ["sh", "-c", "echo  hi"]);
        assert_eq!(
            words(r#"a "b \"c\"" d\ e """#).unwrap(),
            ["a", "b \"c\"", "d e", ""]
        );
        assert_eq!(words("  ").unwrap(), Vec::<String>::new());
        assert!(words("'open").is_err());
        assert!(words("\"open").is_err());
    }

    proptest! {
        #[test]
        fn quoted_words_survive(want in proptest::collection::vec("[a-z $\"\\\\]{0,6}", 0..5)) {
            let line: Vec<String> = want.iter().map(|word| format!("'{word}'")).collect();
            prop_assert_eq!(words(&line.join(" ")).unwrap(), want);
        }
    }
}
