//! Versions of Maven 3. A hyphen, or a change between digits and letters, begins a nested list.

use std::cmp::Ordering;

use super::parts::{Number, Padded, compare_by_ord, runs};

#[derive(Debug, Clone, Default)]
pub(crate) enum Item<'a> {
    /// Pads the shorter list, and equals the neutral value of each other kind.
    #[default]
    Absent,
    Qualifier(Qualifier),
    List(Padded<Item<'a>>),
    Number(Number<'a>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Qualifier {
    Alpha,
    Beta,
    Milestone,
    Candidate,
    Snapshot,
    Release,
    ServicePack,
    Other(String),
}

pub(super) fn parse(text: &str) -> Option<Padded<Item<'_>>> {
    // A property that the build has not replaced, or a range.
    if text.contains(['$', '[', '(', ',']) {
        return None;
    }

    let mut lists: Vec<Vec<Item<'_>>> = Vec::new();
    let mut begins_list = true;
    for piece in text.split_inclusive(['.', '-']) {
        let bare = piece.trim_end_matches(['.', '-']);
        let mut runs = runs(if bare.is_empty() { "0" } else { bare }).peekable();
        while let Some(run) = runs.next() {
            let has_more = runs.peek().is_some();
            let item = Item::new(run, has_more);

            // `1.rc1` and `1.rc` count as `1-rc1` and `1-rc`.
            let is_suffix = matches!(item, Item::Qualifier(_)) && (has_more || bare == piece);
            match lists.last_mut() {
                Some(list) if !begins_list && !is_suffix => list.push(item),
                _ => lists.push(vec![item]),
            }
            begins_list = has_more || piece.ends_with('-');
        }
    }
    Some(lists.into_iter().rfold(Padded::default(), nest))
}

fn nest<'a>(inner: Padded<Item<'a>>, mut outer: Vec<Item<'a>>) -> Padded<Item<'a>> {
    while outer.pop_if(|last| *last == Item::Absent).is_some() {}
    if !inner.0.is_empty() {
        outer.push(Item::List(inner));
    }
    Padded(outer)
}

impl<'a> Item<'a> {
    fn new(run: &'a str, precedes_digit: bool) -> Self {
        if let Some(number) = Number::parse(run) {
            return Self::Number(number);
        }

        Self::Qualifier(match (run.to_lowercase().as_str(), precedes_digit) {
            ("alpha", _) | ("a", true) => Qualifier::Alpha,
            ("beta", _) | ("b", true) => Qualifier::Beta,
            ("milestone", _) | ("m", true) => Qualifier::Milestone,
            ("rc" | "cr", _) => Qualifier::Candidate,
            ("snapshot", _) => Qualifier::Snapshot,
            ("ga" | "final" | "release", _) => Qualifier::Release,
            ("sp", _) => Qualifier::ServicePack,
            (other, _) => Qualifier::Other(other.to_owned()),
        })
    }
}

impl Ord for Item<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Absent, Self::Absent) => Ordering::Equal,
            (Self::Qualifier(left), Self::Qualifier(right)) => left.cmp(right),
            (Self::List(left), Self::List(right)) => left.cmp(right),
            (Self::Number(left), Self::Number(right)) => left.cmp(right),

            (Self::Qualifier(left), Self::Absent) => left.cmp(&Qualifier::Release),
            (Self::List(left), Self::Absent) => left.cmp(&Padded::default()),
            (Self::Number(left), Self::Absent) => left.cmp(&Number::default()),

            (Self::Number(_), _) | (Self::List(_), Self::Qualifier(_)) => Ordering::Greater,
            _ => other.cmp(self).reverse(),
        }
    }
}

compare_by_ord!(Item<'_>);
