//! Booleans in the options of Docker's programs, which accept the words of Go's `ParseBool`.

/// Returns `None` if the text is neither true nor false.
pub fn parse(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Returns whether the text means true. Options that refuse other words use [`parse`].
pub fn is_true(text: impl AsRef<str>) -> bool {
    parse(text.as_ref()) == Some(true)
}

/// Returns whether a list such as `mode=max,disabled=1` sets the option `name` to true.
pub fn is_true_in(list: &str, name: &str) -> bool {
    let mut options = list.split(',').filter_map(|option| option.split_once('='));
    options.any(|(key, value)| key == name && is_true(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_count() {
        assert_eq!(["True", "0"].map(parse), [Some(true), Some(false)]);
        assert_eq!(["", "yes", "tRUE", "10"].map(parse), [None; 4]);
        assert!(is_true_in("mode=max,disabled=1", "disabled"));
        assert!(!is_true_in("disabled=truely,other=1", "disabled"));
    }
}
