//! Parts that several orders share.

use std::cmp::Ordering;

/// A number of any size. The default is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Number<'a> {
    length: usize,
    /// Without leading zeros.
    digits: &'a str,
}

impl<'a> Number<'a> {
    /// Returns `None` unless the text consists of digits.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (number, rest) = Self::split(text);
        (rest.is_empty() && !text.is_empty()).then_some(number)
    }

    /// Returns the number at the start of the text, which is zero without digits, and the rest.
    pub(super) fn split(text: &'a str) -> (Self, &'a str) {
        let (digits, rest) = split_while(text.trim_start_matches('0'), |one| one.is_ascii_digit());
        let length = digits.len();
        (Self { length, digits }, rest)
    }
}

/// A list that compares as if default values followed it without end, so that `1` equals `1.0`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Padded<T>(pub(super) Vec<T>);

impl<T: Ord + Default> Ord for Padded<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        let padding = T::default();
        let length = self.0.len().max(other.0.len());
        let [left, right] =
            [self, other].map(|list| list.0.iter().chain(std::iter::repeat(&padding)));
        left.take(length).cmp(right.take(length))
    }
}

/// Implements the other comparisons of a type with its `Ord`.
macro_rules! compare_by_ord {
    ($type:ty $(, $($generics:tt)+)?) => {
        impl<$($($generics)+)?> PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl<$($($generics)+)?> PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl<$($($generics)+)?> Eq for $type {}
    };
}
pub(super) use compare_by_ord;

compare_by_ord!(Padded<T>, T: Ord + Default);

pub(super) fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|one| !belongs(one)).unwrap_or(text.len()))
}

/// Splits a text wherever digits begin or end.
pub(super) fn runs(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let is_digit = text.chars().next()?.is_ascii_digit();
        let (run, rest) = split_while(text, |one| one.is_ascii_digit() == is_digit);
        text = rest;
        Some(run)
    })
}
