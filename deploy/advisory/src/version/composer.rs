//! Versions of PHP's Composer, such as `v2.4.3-p1`. Branches (`dev-main`, `2.x-dev`) have no order.

use super::parts::{Number, Padded, split_while};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version<'a> {
    release: Padded<Number<'a>>,
    stability: Stability,
    serial: Padded<Number<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Stability {
    Dev,
    Alpha,
    Beta,
    Candidate,
    Stable,
    Patch,
}

pub(super) fn parse(text: &str) -> Option<Version<'_>> {
    let text = text.trim_start_matches(['v', 'V']).split('+').next()?;
    let (release, rest) = split_while(text, |one| !one.is_ascii_alphabetic());
    let (word, serial) = split_while(rest, |one| one.is_ascii_alphabetic());

    let stability = match word.to_lowercase().as_str() {
        "dev" => Stability::Dev,
        "a" | "alpha" => Stability::Alpha,
        "b" | "beta" => Stability::Beta,
        "rc" => Stability::Candidate,
        "" | "stable" => Stability::Stable,
        "p" | "pl" | "patch" => Stability::Patch,
        _ => return None,
    };
    Some(Version {
        release: numbers(release).filter(|numbers| !numbers.0.is_empty())?,
        stability,
        serial: numbers(serial)?,
    })
}

fn numbers(text: &str) -> Option<Padded<Number<'_>>> {
    let parts = text.split(['.', '-', '_']).filter(|part| !part.is_empty());
    parts.map(Number::parse).collect::<Option<_>>().map(Padded)
}
