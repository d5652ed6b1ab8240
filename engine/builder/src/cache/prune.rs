//! Chooses what to delete from the cache.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::time::Timestamp;

use super::Usage;
use super::filter::Filter;

/// What to delete. The default deletes every entry that no image has and no build uses.
#[derive(Debug, Clone, Default)]
pub struct PruneRequest {
    /// An entry is deleted only if it fits one of these filters. Without filters, all entries fit.
    pub filters: Vec<Filter>,
    /// Kinds of the entries to delete; empty for all kinds.
    pub kinds: Vec<String>,
    /// Whether to delete entries with the layers of images, too.
    pub all: bool,
    /// Time for which an entry must not have been used.
    pub unused_for: Duration,
    pub limits: Limits,
}

/// How much of the cache stays. Zeros mean no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Number of bytes that the cache can always have.
    pub reserved_bytes: u64,
    /// Number of bytes that the cache can have while the disk is not full.
    pub max_bytes: u64,
    /// Number of bytes of the disk that stay free.
    pub min_free_bytes: u64,
}

impl Limits {
    /// Returns the size in bytes to which the cache shrinks. `None` means that it loses all that it can.
    fn target(&self, used: u64, free: u64) -> Option<u64> {
        if *self == Self::default() {
            return None;
        }
        let mut target = match self.max_bytes {
            0 => u64::MAX,
            limit => limit,
        };
        let missing = self.min_free_bytes.saturating_sub(free);
        if missing > 0 {
            target = target.min(used.saturating_sub(missing));
        }
        if target == u64::MAX && self.min_free_bytes == 0 {
            // Only a reserve was given, which older clients call the space to keep.
            return Some(self.reserved_bytes);
        }
        Some(target.max(self.reserved_bytes))
    }
}

/// Returns the entries to delete, in this order. Those that were not used for the longest time come first.
/// `free` is the number of free bytes of the disk.
pub(super) fn plan(
    mut entries: Vec<Usage>,
    request: &PruneRequest,
    now: Timestamp,
    free: u64,
) -> Vec<Usage> {
    let own_bytes = |entry: &Usage| if entry.is_shared { 0 } else { entry.bytes };
    let mut used: u64 = entries.iter().map(own_bytes).sum();
    let target = request.limits.target(used, free);

    entries.sort_by(|a, b| (a.last_used, a.uses, &a.id).cmp(&(b.last_used, b.uses, &b.id)));
    let fits = |entry: &Usage| {
        let filters = &request.filters;
        !entry.is_in_use
            && (request.all || !entry.is_shared)
            && (request.kinds.is_empty() || request.kinds.contains(&entry.kind))
            && (filters.is_empty() || filters.iter().any(|filter| filter.fits(entry)))
            && now.since(entry.last_used) >= request.unused_for
    };
    let mut deleted = Vec::new();
    while target.is_none_or(|target| used > target) {
        let parents: BTreeSet<_> = entries.iter().flat_map(|entry| &entry.parents).collect();
        let next = entries
            .iter()
            .position(|entry| fits(entry) && !parents.contains(&entry.id));
        let Some(next) = next else { break };
        let entry = entries.remove(next);
        used -= own_bytes(&entry);
        deleted.push(entry);
    }
    deleted
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::cache) fn usage(id: &str, last_used: i64, bytes: u64) -> Usage {
        Usage {
            id: id.to_owned(),
            parents: Vec::new(),
            kind: "regular".to_owned(),
            description: String::new(),
            bytes,
            created: Timestamp(0),
            last_used: Timestamp(last_used * 1_000_000_000),
            uses: 1,
            is_in_use: false,
            is_shared: false,
            is_mutable: false,
        }
    }

    fn ids(entries: Vec<Usage>, request: &PruneRequest) -> Vec<String> {
        let deleted = plan(entries, request, Timestamp(100_000_000_000), 50);
        deleted.into_iter().map(|entry| entry.id).collect()
    }

    #[test]
    fn used_and_shared_entries_stay() {
        let entries = vec![
            usage("old", 1, 1),
            Usage {
                is_in_use: true,
                ..usage("running", 1, 1)
            },
            Usage {
                is_shared: true,
                ..usage("image", 2, 1)
            },
            usage("new", 99, 1),
        ];
        assert_eq!(
            ids(entries.clone(), &PruneRequest::default()),
            ["old", "new"]
        );
        let all = PruneRequest {
            all: true,
            ..PruneRequest::default()
        };
        assert_eq!(ids(entries.clone(), &all), ["old", "image", "new"]);
        let unused_for = Duration::from_secs(10);
        let aged = PruneRequest {
            unused_for,
            ..PruneRequest::default()
        };
        assert_eq!(ids(entries, &aged), ["old"]);
    }

    #[test]
    fn an_entry_is_deleted_after_those_that_lie_on_it() {
        let upper = Usage {
            parents: vec!["lower".to_owned()],
            ..usage("upper", 9, 1)
        };
        let entries = vec![usage("lower", 1, 1), upper.clone()];
        assert_eq!(ids(entries, &PruneRequest::default()), ["upper", "lower"]);
        let used = Usage {
            is_in_use: true,
            ..upper
        };
        let entries = vec![usage("lower", 1, 1), used];
        assert!(ids(entries, &PruneRequest::default()).is_empty());
    }

    #[test]
    fn limits_keep_the_entries_that_were_used_last() {
        let entries: Vec<_> = (0..5).map(|age| usage(&age.to_string(), age, 10)).collect();
        let deleted = |reserved_bytes, max_bytes, min_free_bytes| {
            let limits = Limits {
                reserved_bytes,
                max_bytes,
                min_free_bytes,
            };
            let request = PruneRequest {
                limits,
                ..PruneRequest::default()
            };
            ids(entries.clone(), &request).len()
        };
        // The disk has 50 free bytes.
        for (limits, expected) in [
            ((0, 30, 0), 2),
            ((20, 0, 0), 3),
            ((0, 0, 60), 1),
            ((0, 0, 40), 0),
            ((40, 0, 80), 1),
            ((0, 30, 65), 2),
            ((0, 100, 0), 0),
        ] {
            assert_eq!(
                deleted(limits.0, limits.1, limits.2),
                expected,
                "{limits:?}"
            );
        }
    }
}
