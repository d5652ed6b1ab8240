//! Values of flags that count as unset if they are empty, as they are after a variable that a script has not set.

use std::str::FromStr;

#[derive(Debug, Clone)]
pub(crate) struct OrEmpty<T>(Option<T>);

impl<T: FromStr> FromStr for OrEmpty<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        let value = (!text.is_empty()).then(|| text.parse());
        value.transpose().map(Self)
    }
}

/// Returns the value of a flag, unless it is missing or empty.
pub(crate) fn given<T>(flag: Option<&OrEmpty<T>>) -> Option<&T> {
    flag?.0.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_value_counts_as_unset() {
        let read = |text: &str| {
            text.parse::<OrEmpty<u8>>()
                .map(|flag| given(Some(&flag)).copied())
        };
        assert_eq!((read(""), read("7")), (Ok(None), Ok(Some(7))));
        assert!(read(" ").is_err());
    }
}
