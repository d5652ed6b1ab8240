//! The receiver hears of each lasting problem, and gets each message that the cluster has made for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_manager_core::report::problems::{Outside, find};
use shoal_manager_core::store::Store;
use shoal_proto::object::problem::Problem;
use shoal_proto::object::problem::receiver::Message;
use shoal_proto::time::Timestamp;

use crate::{clock, outside};

/// A message waits for a minute, for 30 s of further problems, and for two looks of the leader.
const LASTING: Duration = Duration::from_secs(100);

/// Problems are named by their keys, and all times are true ones.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    queued: BTreeSet<u64>,
    received: BTreeSet<u64>,
    /// The time until which the receiver knew of each problem.
    known_until: BTreeMap<String, Duration>,
    /// The host of the leader, and the times since which it has had each present problem.
    present: (usize, BTreeMap<String, Duration>),
    /// The problems that have lasted, with their beginnings.
    lasting: BTreeMap<String, Duration>,
}

/// Leaves out the problems that only the raft group shows.
fn listed(store: &Store, now: Timestamp) -> Vec<Problem> {
    let outside = Outside {
        voters: Some(Vec::new()),
        certificates: outside::certificates(store, now),
    };
    find(store, &outside, now)
}

impl Messages {
    pub(crate) fn receive(&mut self, message: &Message) {
        self.received.insert(message.number);
        for entry in &message.entries {
            let until = entry.ended_at.map_or(Duration::MAX, |_| clock::elapsed());
            self.known_until
                .insert(entry.problem.key().to_string(), until);
        }
    }

    pub(crate) fn note_outboxes(&mut self, store: &Store) {
        let messages = store.receivers().flat_map(|one| &one.outbox);
        self.queued.extend(messages.map(|one| one.number));
    }

    /// Follows the list of problems, without the cluster's record of them. The leader has to work meanwhile. A new
    /// leader may have another time, so the problems have to last anew.
    pub(crate) fn note_problems(&mut self, leader: usize, store: &Store, now: Timestamp) {
        let (former, earlier) = std::mem::replace(&mut self.present, (leader, BTreeMap::new()));
        for problem in listed(store, now) {
            let key = problem.key().to_string();
            let since = earlier.get(&key).filter(|_| former == leader);
            let since = since.copied().unwrap_or_else(clock::elapsed);
            if clock::elapsed() - since > LASTING {
                self.lasting.insert(key.clone(), since);
            }
            self.present.1.insert(key, since);
        }
    }

    /// Returns what the receiver has yet to hear. The run has made at least one problem last.
    pub(crate) fn check_told(&self) -> Result<(), String> {
        let is_untold =
            |(key, since): &(&String, &Duration)| self.known_until.get(*key) < Some(*since);
        if let Some((key, _)) = self.lasting.iter().find(is_untold) {
            return Err(format!("the receiver has not heard of {key}"));
        }
        if let Some(number) = self.queued.difference(&self.received).next() {
            return Err(format!("the receiver lacks the message {number}"));
        }
        match self.lasting.is_empty() {
            true => Err("no problem has lasted".to_owned()),
            false => Ok(()),
        }
    }
}

/// Returns why the passing of time alone will still change the record of problems, or an outbox, within `span`.
pub(crate) fn check_all_told(store: &Store, now: Timestamp, span: Duration) -> Result<(), String> {
    let problems = |at| {
        let all = listed(store, at).into_iter();
        BTreeSet::from_iter(all.map(|one| (one.key().to_string(), one.is_bad)))
    };
    let (present, later) = (problems(now), problems(now.after(span)));
    if present != later {
        return Err(format!("the problems {present:?} will become {later:?}"));
    }

    let mut records = store.problem_records();
    if let Some(record) = records.find(|one| !one.is_told || one.absent_since.is_some()) {
        return Err(format!("{} waits for its message", record.problem.key()));
    }
    match store.receivers().all(|one| one.outbox.is_empty()) {
        true => Ok(()),
        false => Err("a message waits for its delivery".to_owned()),
    }
}
