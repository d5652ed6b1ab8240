//! The row that describes a setting, and the operations on all rows of a spec.

use std::time::Duration;

use crate::error::Failure;
use crate::extension::Below;
use crate::spec::Labels;
use crate::syntax::duration;

/// The text that stands for a value that its reader may not see.
pub const HIDDEN: &str = "<hidden>";

/// A setting of a spec of the type `S`.
pub struct Extension<S> {
    pub label: &'static str,
    /// The text for `--help`. The manual shows it up to the first `;` or `(e.g.`.
    pub help: &'static str,
    pub flag: Flag,
    /// The valid values, for errors and for the manual.
    pub values: &'static str,
    pub default: &'static str,
    /// A valid value other than the default. Tests take it through the flag and through every level.
    pub example: &'static str,
    /// Whether the value may hold a password. Viewers then see [`HIDDEN`], and no message quotes the value.
    pub is_secret: bool,
    pub deployer: Allowed<S>,
    /// Sets the typed field. Returns `None` for an invalid value.
    pub(super) set: fn(&mut S, &str) -> Option<()>,
    /// Gives the typed field the value that the codec omits.
    pub(super) reset: fn(&mut S),
}

/// The values that a deployer may give a setting.
pub enum Allowed<S> {
    Any,
    /// Only the default.
    Nothing,
    /// The values that pass the test. The text names them for users.
    Only(&'static str, fn(&S) -> bool),
    /// Routes for the hosts that an admin has granted.
    GrantedHosts,
    /// No retention that is shorter than that of the target, or than the one that an admin has set.
    NoShorterRetention,
}

/// The form of the flag `--NAME`. The first text names the value in the help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Text(&'static str),
    Choice(&'static str, &'static [&'static str]),
    /// A flag that can be repeated. Each value is one item, even if it has a comma.
    List(&'static str),
    /// A flag that can be repeated. Commas separate the items of a value.
    Commas(&'static str),
    /// `--NAME` or `--NAME=false`.
    Switch,
    Duration,
    Port,
    /// No flag has the name of the setting.
    None,
}

/// Settings that belong together.
pub struct Group<S: 'static> {
    /// The heading of their flags in the help.
    pub heading: &'static str,
    pub rows: &'static [Extension<S>],
}

impl<S> Group<S> {
    pub fn labels(&self) -> impl Iterator<Item = &'static str> + use<S> {
        self.rows.iter().map(|row| row.label)
    }
}

impl<S: Extended> Extension<S> {
    /// Returns the lowest level at which the setting takes effect.
    pub fn level(&self) -> u32 {
        Below::of(self.label).level()
    }

    /// Returns a value of the setting as a message may quote it.
    pub const fn quotable<'a>(&self, value: &'a str) -> &'a str {
        if self.is_secret { HIDDEN } else { value }
    }

    /// Returns whether the typed field has a value that the codec stores. Copies the spec.
    pub fn is_set(&self, spec: &S) -> bool {
        let mut without = spec.clone();
        (self.reset)(&mut without);
        without != *spec
    }
}

/// A spec with settings in its labels.
pub trait Extended: Clone + PartialEq + 'static {
    const GROUPS: &'static [Group<Self>];

    fn labels(&self) -> &Labels;

    /// Returns the fault in an invalid value, for settings whose grammar is too large for one sentence.
    fn cause_of_refusal(_label: &str, _text: &str) -> Option<String> {
        None
    }

    fn extensions() -> impl Iterator<Item = &'static Extension<Self>> {
        Self::GROUPS.iter().flat_map(|group| group.rows)
    }

    /// Returns whether the value of a label is secret. A label that an upgrade has renamed stays so.
    fn is_secret(label: &str) -> bool {
        let label = label.strip_prefix("ignored.").unwrap_or(label);
        Self::extensions().any(|row| row.is_secret && row.label == label)
    }

    /// Returns the settings that a cluster of this level lacks.
    fn extensions_above(level: u32) -> impl Iterator<Item = &'static Extension<Self>> {
        Self::extensions().filter(move |row| row.level() > level)
    }

    /// Resets the typed fields of the settings that `level` lacks. Their labels stay.
    fn reset_extensions_above(&mut self, level: u32) {
        Self::extensions_above(level).for_each(|row| (row.reset)(self));
    }

    /// Sets the typed fields that the labels name. Fails if a value is invalid.
    fn with_extensions(mut self) -> Result<Self, Failure> {
        for row in Self::extensions() {
            let Extension { label, values, .. } = row;
            if let Some(text) = self.labels().get(*label).cloned()
                && (row.set)(&mut self, text.trim()).is_none()
            {
                let cause = Self::cause_of_refusal(label, &text);
                let cause = cause.unwrap_or_else(|| format!("expected {values}"));
                let text = row.quotable(&text);
                return Err(Failure::invalid(format!(
                    "invalid value {text:?} of {label}: {cause}"
                )));
            }
        }
        Ok(self)
    }

    /// Returns a warning for each label that looks like a setting, but is none.
    fn unknown_extensions(&self) -> Vec<String> {
        let known = Vec::from_iter(Self::extensions().map(|extension| extension.label));
        let names = known.join(", ");
        self.labels()
            .keys()
            .filter(|label| label.starts_with("shoal.") && !known.contains(&label.as_str()))
            .map(|label| format!("label {label:?} has no effect: the known settings are {names}"))
            .collect()
    }
}

pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let nanoseconds = duration::with_days(text).ok()?;
    nanoseconds.try_into().ok().map(Duration::from_nanos)
}
