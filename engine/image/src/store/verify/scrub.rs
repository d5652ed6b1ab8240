//! Checks all packed content regularly, so that errors of the disk are found while a registry still has
//! the image.
//!
//! ## Design notes
//! - The reads spread over the whole period: each content makes the next one wait for a time that
//!   corresponds to its size. `<root>/checked.json` has the position, so that a restart changes nothing.
//! - A node that was off continues where it stopped. It catches up with at most [`ARREARS`], so that it
//!   never reads everything at once.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::ops::Bound::{Excluded, Unbounded};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{Directory, replace_file};
use shoal_proto::time::Timestamp;

use crate::content::Pause;
use crate::digest::Digest;
use crate::store::inner::Inner;

const FILE: &str = "checked.json";

/// Longest time that a node catches up with.
const ARREARS: Duration = Duration::from_secs(24 * 3600);

/// Number of bytes that reading a file costs in addition to its size.
const SEEK: u64 = 64 << 10;

/// Damaged content that the store has deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub content: Digest,
    /// Images that need the content.
    pub images: Vec<Digest>,
}

/// Position in the list of all contents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Position {
    /// The content that was checked last.
    last: Option<Digest>,
    /// Time from which the next content may be checked.
    due: Timestamp,
}

impl Position {
    /// Reads the position. The first check is due now.
    fn read(root: &Directory, now: Timestamp) -> Self {
        let file = root.open_file(Path::new(FILE)).ok();
        let stored = file.and_then(|file| serde_json::from_reader(io::BufReader::new(file)).ok());
        stored.unwrap_or(Self {
            last: None,
            due: now,
        })
    }

    fn write(&self, root: &Directory) -> io::Result<()> {
        let json = serde_json::to_vec(self).map_err(io::Error::other)?;
        replace_file(root, OsStr::new(FILE), &json, 0o600)
    }

    /// Returns the next content that is due, and the position after it. `cost` is the cost of all
    /// contents together.
    fn next(
        &self,
        contents: &BTreeMap<Digest, u64>,
        cost: u64,
        period: Duration,
        now: Timestamp,
    ) -> Option<(Digest, Self)> {
        let least = Timestamp(now.0.saturating_sub(Timestamp::ZERO.after(ARREARS).0));
        // The period may have become shorter, and the clock may have been wrong.
        let due = self.due.clamp(least, now.after(period));
        if due > now {
            return None;
        }
        let after = self.last.map_or(Unbounded, Excluded);
        let mut later = contents.range((after, Unbounded));
        let (digest, size) = later.next().or_else(|| contents.iter().next())?;
        let share = period.as_nanos() * u128::from(size + SEEK) / u128::from(cost);
        let share = Duration::from_nanos(u64::try_from(share).unwrap_or(u64::MAX));
        let next = Self {
            last: Some(*digest),
            due: due.after(share),
        };
        Some((*digest, next))
    }
}

/// Checks the contents that are due, and deletes damaged ones. Ends early when `pause` returns false.
pub(crate) fn scrub(inner: &Inner, period: Duration, pause: Pause<'_>) -> Vec<Finding> {
    let root = inner.layers.root();
    let now = inner.options.clock.now();
    let contents = inner.content.sizes();
    let cost = contents.values().map(|size| size + SEEK).sum();
    let begin = Position::read(root, now);
    let mut position = begin.clone();
    let mut findings = Vec::new();
    for _ in 0..contents.len() {
        let Some((content, next)) = position.next(&contents, cost, period, now) else {
            break;
        };
        let Some(is_intact) = inner.content.verify_idly(&content, pause) else {
            break;
        };
        // The second check deletes the content, unless a new copy has arrived meanwhile.
        if !is_intact && !inner.content.check(&content) {
            let images = images_with(inner, &content);
            findings.push(Finding { content, images });
        }
        position = next;
    }
    if position != begin
        && let Err(error) = position.write(root)
    {
        tracing::warn!(%error, "cannot store which images have been checked");
    }
    findings
}

fn images_with(inner: &Inner, content: &Digest) -> Vec<Digest> {
    let catalog = inner.catalog.load();
    let has_content = |id: &&Digest| {
        let packed = catalog.packed_of(id);
        let mut layers = packed.layers.iter();
        *id == content
            || packed.documents.contains(content)
            || layers.any(|(layer, _)| layer == content)
    };
    catalog.images.keys().filter(has_content).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    /// Returns the contents that are checked at `now`.
    fn checked(
        position: &mut Position,
        contents: &BTreeMap<Digest, u64>,
        period: Duration,
        now: Timestamp,
    ) -> Vec<Digest> {
        let cost = contents.values().map(|size| size + SEEK).sum();
        let mut found = Vec::new();
        while found.len() < contents.len()
            && let Some((digest, next)) = position.next(contents, cost, period, now)
        {
            found.push(digest);
            *position = next;
        }
        found
    }

    #[test]
    fn each_content_is_checked_once_in_a_period() {
        let sizes = (0..100_u64).map(|number| (Digest::of(&number.to_le_bytes()), number << 20));
        let contents: BTreeMap<_, _> = sizes.collect();
        let start = Timestamp::from_seconds(1_000_000);
        let mut position = Position {
            last: None,
            due: start,
        };
        let mut seen = Vec::new();
        let mut most = 0;
        for hour in 0..28 * 24 {
            let now = start.after(Duration::from_secs(hour * 3600));
            let found = checked(&mut position, &contents, 28 * DAY, now);
            most = most.max(found.len());
            seen.extend(found);
        }
        assert_eq!(seen, contents.keys().copied().collect::<Vec<_>>());
        assert!(most < 10, "{most} contents in an hour");
        let after = start.after(28 * DAY + Duration::from_secs(1));
        let again = checked(&mut position, &contents, 28 * DAY, after);
        assert_eq!(again.first(), contents.keys().next());
    }

    #[test]
    fn a_node_that_was_off_does_not_read_everything_at_once() {
        let sizes = (0..28_u64).map(|number| (Digest::of(&number.to_le_bytes()), 1 << 30));
        let contents: BTreeMap<_, _> = sizes.collect();
        let now = Timestamp::from_seconds(1_000_000_000);
        let mut position = Position::default();
        let found = checked(&mut position, &contents, 28 * DAY, now);
        assert!((1..=2).contains(&found.len()), "{}", found.len());

        let mut wrong_clock = Position {
            last: None,
            due: now.after(1000 * DAY),
        };
        assert!(checked(&mut wrong_clock, &contents, DAY, now).is_empty());
        assert_eq!(
            checked(&mut position, &BTreeMap::new(), DAY, now.after(DAY)),
            []
        );
    }
}
