//! Versions of Debian and Ubuntu: `[EPOCH:]UPSTREAM[-REVISION]`, as in deb-version(7).

use std::cmp::Ordering;

use super::parts::{Number, compare_by_ord, split_while};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version<'a> {
    epoch: Number<'a>,
    upstream: Part<'a>,
    revision: Part<'a>,
}

/// Words and numbers in turn.
#[derive(Debug, Clone)]
struct Part<'a>(&'a str);

pub(super) fn parse(text: &str) -> Option<Version<'_>> {
    let (epoch, rest) = text.split_once(':').unwrap_or(("0", text));
    let (upstream, revision) = rest.rsplit_once('-').unwrap_or((rest, ""));
    if upstream.is_empty() || text.contains(' ') {
        return None;
    }

    Some(Version {
        epoch: Number::parse(epoch)?,
        upstream: Part(upstream),
        revision: Part(revision),
    })
}

impl<'a> Part<'a> {
    /// Takes the next word, and returns the weights of its characters and of its end.
    fn take_word(&mut self) -> impl Iterator<Item = i16> + use<'a> {
        let (word, rest) = split_while(self.0, |one| !one.is_ascii_digit());
        self.0 = rest;
        word.bytes().map(weight).chain([0])
    }

    fn take_number(&mut self) -> Number<'a> {
        let (number, rest) = Number::split(self.0);
        self.0 = rest;
        number
    }
}

fn weight(character: u8) -> i16 {
    match character {
        b'~' => -1,
        letter if letter.is_ascii_alphabetic() => letter.into(),
        other => i16::from(other) + 256,
    }
}

impl Ord for Part<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let mut left = self.clone();
        let mut right = other.clone();
        while !left.0.is_empty() || !right.0.is_empty() {
            let words = left.take_word().cmp(right.take_word());
            let order = words.then(left.take_number().cmp(&right.take_number()));
            if order.is_ne() {
                return order;
            }
        }
        Ordering::Equal
    }
}

compare_by_ord!(Part<'_>);
