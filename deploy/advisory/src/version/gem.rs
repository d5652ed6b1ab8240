//! Versions of RubyGems, in which any letter begins a pre-release.

use super::parts::{Number, Padded, runs};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment<'a> {
    Word(&'a str),
    Number(Number<'a>),
}

impl Default for Segment<'_> {
    fn default() -> Self {
        Self::Number(Number::default())
    }
}

pub(super) fn parse(text: &str) -> Option<Padded<Segment<'_>>> {
    let is_allowed = |one: char| one.is_ascii_alphanumeric() || matches!(one, '.' | '-');
    if !text.starts_with(|one: char| one.is_ascii_digit()) || !text.chars().all(is_allowed) {
        return None;
    }

    // A hyphen stands for `.pre.`.
    let parts = text.split('-').flat_map(|part| ["pre", part]).skip(1);
    let parts = parts.flat_map(|part| part.split('.')).flat_map(runs);
    let segment = |run| Number::parse(run).map_or(Segment::Word(run), Segment::Number);
    let mut segments = Vec::from_iter(parts.map(segment));

    // `1.0.a` equals `1.a`.
    let first_word = segments
        .iter()
        .position(|one| matches!(one, Segment::Word(_)));
    let pre_release = segments.split_off(first_word.unwrap_or(segments.len()));
    while segments
        .pop_if(|last| *last == Segment::default())
        .is_some()
    {}
    segments.extend(pre_release);
    Some(Padded(segments))
}
