//! The latest changes, for components that follow the store.

use std::time::Duration;

use imbl::Vector;
use shoal_proto::time::Timestamp;

use crate::store::change::{Object, ObjectKey};

/// Largest number of events in the log. A component that is further behind has to check everything again.
const CAPACITY: usize = 65_536;
/// Number of events that stay however old they are. Each keeps a former state of an object in memory.
const LASTING: usize = 2_048;
/// Shortest time for which further events stay.
const LIFETIME: Duration = Duration::from_secs(60);

/// The change of one object.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// Version of the batch that contained the change.
    pub version: u64,
    /// The object before the change; `None` if it was created.
    pub before: Option<Object>,
    /// The object after the change; `None` if it was deleted.
    pub after: Option<Object>,
}

impl Event {
    /// Returns the last state of the changed object. The result is never `None` in practice.
    pub fn object(&self) -> Option<&Object> {
        self.after.as_ref().or(self.before.as_ref())
    }

    pub fn key(&self) -> Option<ObjectKey> {
        self.object().map(Object::key)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeLog {
    events: Vector<Event>,
    /// The log contains all events after this version.
    floor: u64,
    /// Time of the last expiry, and the version before which the next one drops events.
    expiry: (Timestamp, u64),
}

impl ChangeLog {
    /// Creates an empty log that starts after `version`.
    pub(crate) fn starting_at(version: u64) -> Self {
        Self {
            floor: version,
            ..Self::default()
        }
    }

    pub(crate) fn push(&mut self, event: Event) {
        self.events.push_back(event);
        if self.events.len() > CAPACITY
            && let Some(oldest) = self.events.pop_front()
        {
            self.floor = oldest.version;
        }
    }

    /// Drops old events before the batch `version` is applied at `now`.
    pub(crate) fn expire(&mut self, version: u64, now: Timestamp) {
        let (last, before) = self.expiry;
        // The clock may have stepped back.
        if now.since(last).max(last.since(now)) < LIFETIME {
            return;
        }

        self.expiry = (now, version);
        while self.events.len() > LASTING
            && self.events[0].version < before
            && let Some(oldest) = self.events.pop_front()
        {
            self.floor = oldest.version;
        }
    }

    pub(crate) fn oldest_first(&self) -> impl Iterator<Item = Event> + use<> {
        self.events.clone().into_iter()
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }

    pub(crate) fn since(&self, version: u64) -> Option<Vec<&Event>> {
        if version < self.floor {
            return None;
        }

        let newer = self
            .newest_first()
            .take_while(|event| event.version > version);
        let mut events = Vec::from_iter(newer);
        events.reverse();
        Some(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(version: u64) -> Event {
        Event {
            version,
            before: None,
            after: None,
        }
    }

    fn versions(log: &ChangeLog, since: u64) -> Option<Vec<u64>> {
        log.since(since)
            .map(|events| events.iter().map(|event| event.version).collect())
    }

    #[test]
    fn gives_what_came_after() {
        let mut log = ChangeLog::default();
        for version in [1, 2, 2, 5] {
            log.push(event(version));
        }

        assert_eq!(versions(&log, 0), Some(vec![1, 2, 2, 5]));
        assert_eq!(versions(&log, 1), Some(vec![2, 2, 5]));
        assert_eq!(versions(&log, 2), Some(vec![5]));
        assert_eq!(versions(&log, 4), Some(vec![5]));
        assert_eq!(versions(&log, 5), Some(vec![]));
    }

    #[test]
    fn steady_changes_level_off_and_a_burst_stays_for_a_minute() {
        let mut log = ChangeLog::default();
        for second in 1..3600_u32 {
            log.expire(second.into(), Timestamp::from_seconds(second.into()));
            let count = if second == 1000 { 30_000 } else { 10 };
            (0..count).for_each(|_| log.push(event(second.into())));

            match second {
                1060 => assert!(log.since(999).is_some()),
                300..1000 | 1120.. => {
                    assert!((LASTING..=LASTING + 600).contains(&log.events.len()))
                }
                _ => {}
            }
        }
        assert_eq!(log.since(999), None);
    }

    #[test]
    fn forgets_whole_versions() {
        let mut log = ChangeLog::starting_at(9);
        assert_eq!(versions(&log, 8), None);
        for _ in 0..CAPACITY {
            log.push(event(10));
        }

        assert_eq!(log.since(9).map(|events| events.len()), Some(CAPACITY));
        log.push(event(11));
        assert_eq!(log.since(9), None, "a part of version 10 is gone");
        assert_eq!(versions(&log, 10), Some(vec![11]));
    }
}
