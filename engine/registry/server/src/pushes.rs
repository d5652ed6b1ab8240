//! Knows to which repositories clients are pushing. The blobs of a push have no manifest until its end.

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use parking_lot::Mutex;

use crate::reply::Refusal;

/// Time in seconds without a request after which a push has ended.
const PAUSE: u64 = 300;

#[derive(Debug, Clone, Copy)]
struct Push {
    /// Seconds since the epoch at which the push has begun.
    begin: u64,
    /// Time of the last request.
    last: u64,
}

/// The pushes to each repository. Several clients that push to one repository at the same time count as one.
#[derive(Debug, Default)]
pub(crate) struct Pushes(Mutex<BTreeMap<String, Push>>);

impl Pushes {
    /// Notes a request that belongs to a push. `receiving` has the repositories to which clients are sending
    /// bytes. Returns the time at which the push has begun.
    pub(crate) fn note(&self, repository: &str, now: u64, receiving: &BTreeSet<String>) -> u64 {
        let mut pushes = self.0.lock();
        pushes.retain(|name, push| push.last + PAUSE >= now || receiving.contains(name));
        let push = pushes.entry(repository.to_owned());
        let push = push.or_insert(Push {
            begin: now,
            last: now,
        });
        push.last = now;
        push.begin
    }

    /// Ends the push to a repository if the registry has refused it for want of space.
    pub(crate) fn refuse(&self, repository: &str, refusal: &Refusal) {
        if refusal.status == StatusCode::FORBIDDEN {
            self.0.lock().remove(repository);
        }
    }

    /// Returns the repositories to which clients are pushing, with the time at which each push has begun.
    pub(crate) fn running(&self, now: u64, receiving: &BTreeSet<String>) -> BTreeMap<String, u64> {
        let pushes = self.0.lock();
        let running = pushes
            .iter()
            .filter(|(name, push)| push.last + PAUSE >= now || receiving.contains(*name));
        running
            .map(|(name, push)| (name.clone(), push.begin))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_ends_after_a_pause_or_a_refusal() {
        let pushes = Pushes::default();
        let nobody = BTreeSet::new();
        let sending = BTreeSet::from(["app".to_owned()]);
        assert_eq!(pushes.note("app", 1000, &nobody), 1000);
        assert_eq!(pushes.note("app", 1300, &nobody), 1000);
        // A large layer takes long.
        assert_eq!(pushes.note("app", 9000, &sending), 1000);
        assert_eq!(pushes.running(9300, &nobody)["app"], 1000);
        assert_eq!(pushes.running(9301, &sending)["app"], 1000);
        assert!(pushes.running(9301, &nobody).is_empty());
        assert_eq!(pushes.note("app", 9301, &nobody), 9301);

        pushes.refuse("app", &Refusal::missing("BLOB_UNKNOWN", "x"));
        assert_eq!(pushes.note("app", 9302, &nobody), 9301);
        pushes.refuse("app", &Refusal::no_space("full"));
        assert_eq!(pushes.note("app", 9303, &nobody), 9303);
    }
}
