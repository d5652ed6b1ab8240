//! Compares the state of this manager with those of the others.
//!
//! ## Design notes
//! Raft relies on disks that forget nothing. A manager whose folder has returned to an earlier day can elect a leader
//! that lacks committed entries, and raft does not notice that the managers then have different states. So each
//! manager asks the others for their digests at the same index, unless they have agreed since its last change.
//!
//! The minority may be right, so only the operator ends a difference. While a majority of the voters answers and
//! agrees on another state, this manager is outvoted, and its raft core does not run. Without such a majority, all
//! managers serve on. [`guard`] keeps the messages of raft from overwriting a state. During a difference, nodes keep
//! the tasks that their manager does not know.
//!
//! The digests of a resting manager soon become too old to compare. So both sides keep a difference in a [`file`],
//! until they agree at a later index or one of them leaves the group.

pub(crate) mod digests;
mod file;
mod guard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_proto::wire::{DigestRequest, DigestResponse};
use tokio::time::Instant;

pub(crate) use self::file::load;
use super::peers::Lane;
use crate::inner::Inner;

/// Pause between two comparisons.
const PERIOD: Duration = Duration::from_secs(2);
/// Time limit for the answer of a manager.
const ANSWER: Duration = Duration::from_secs(2);
/// Time for which a majority counts after its last answer, so that a restart does not end it.
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) const OUTVOTED: &str = "the state of this manager differs from that of the majority, so it keeps its \
    files and does not serve: run `shoal doctor` on another manager";

/// The raft ids of managers with another state, each with the index at which that was found.
type Differing = BTreeMap<u64, u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Own,
    Other,
}

/// The result of the comparisons.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Agreement {
    pub(crate) differing: Differing,
    /// The side of a difference that has a majority; `None` without a difference or a majority.
    majority: Option<Side>,
    /// Whether the last comparison with all members has looked for that majority.
    is_judged: bool,
}

impl Agreement {
    pub(crate) fn is_outvoted(&self) -> bool {
        self.majority == Some(Side::Other)
    }

    pub(crate) fn differs_from(&self, member: u64) -> bool {
        self.differing.contains_key(&member)
    }

    /// Records a comparison. Equal states from before a difference do not end it.
    fn note(&mut self, member: u64, index: u64, is_equal: bool) {
        if !is_equal {
            self.differing.entry(member).or_insert(index);
        } else if self.differing.get(&member).is_some_and(|at| *at <= index) {
            self.differing.remove(&member);
        }
    }
}

/// The times of the last comparisons.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    majority_seen: parking_lot::Mutex<Option<Instant>>,
    /// The last leader with which [`guard`] has tried to compare, and the time.
    leader_checked: parking_lot::Mutex<Option<(u64, Instant)>>,
}

/// The answer of one manager.
struct Answer {
    member: u64,
    applied: u64,
    /// The index at which both states are equal; `None` if they differ or cannot be compared.
    equal_at: Option<u64>,
}

/// Returns the side with a majority. `own` has the managers with this state, and `others` the digests of the
/// differing ones at one index.
fn majority(voters: &BTreeSet<u64>, own: &[u64], others: &[(u64, u64)]) -> Option<Side> {
    let is_majority =
        |ids: &[u64]| ids.iter().filter(|id| voters.contains(id)).count() > voters.len() / 2;
    if is_majority(own) {
        return Some(Side::Own);
    }

    let mut camps: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (member, digest) in others {
        camps.entry(*digest).or_default().push(*member);
    }
    camps
        .values()
        .any(|camp| is_majority(camp))
        .then_some(Side::Other)
}

impl Inner {
    /// Runs until the manager stops.
    pub(crate) async fn run_comparisons(self: Arc<Self>) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.compare_regularly() => {}
            () = file::follow(&self) => {}
        }
    }

    async fn compare_regularly(&self) {
        let mut views = self.raft.views();
        drop(views.wait_for(|view| !view.members().is_empty()).await);

        let mut agreed = None;
        loop {
            let index = self.raft.cell().load().index();
            let is_due =
                agreed != Some(index) || self.raft.view().agreement != Agreement::default();
            if is_due {
                agreed = self.compare_with_all().await.then_some(index);
            }
            tokio::time::sleep_until(self.raft.pace.next(PERIOD)).await;
        }
    }

    /// Returns whether all members have reached the present state of this manager.
    async fn compare_with_all(&self) -> bool {
        let index = self.raft.cell().load().index();
        let mut others = self.raft.view().members();
        others.remove(&self.raft.id());
        self.raft
            .update_agreement(|known| known.differing.retain(|id, _| others.contains_key(id)));

        let answers = join_all(others.keys().map(|id| self.compare_with(*id, index))).await;
        let answers = Vec::from_iter(answers.into_iter().flatten());
        let has_differences = self.raft.view().has_differences();
        let side = self.find_majority(&answers).await;

        let mut seen = self.comparisons.majority_seen.lock();
        let is_expired = seen.is_none_or(|at| at.elapsed() > PATIENCE);
        *seen = side.map(|_| Instant::now()).or(*seen);
        self.raft.update_agreement(|known| {
            if side.is_some() || is_expired || known.differing.is_empty() {
                known.majority = side;
            }
            known.is_judged = has_differences;
        });

        answers.len() == others.len() && answers.iter().all(|one| one.equal_at == Some(index))
    }

    /// Compares at `index`, or at the last entry of a member that has not reached it.
    async fn compare_with(&self, member: u64, index: u64) -> Option<Answer> {
        let answer = self.ask_digest(member, index, None).await?;
        let index = index.min(answer.applied);
        let own = self
            .raft
            .cell()
            .digests
            .at(index)
            .filter(|_| answer.level == self.options.level);
        let is_equal = own.zip(answer.digest).map(|(own, other)| own == other);
        if let Some(is_equal) = is_equal {
            self.raft
                .update_agreement(|known| known.note(member, index, is_equal));
        }

        Some(Answer {
            member,
            applied: answer.applied,
            equal_at: (is_equal == Some(true)).then_some(index),
        })
    }

    /// Tells the differing managers of the difference, and finds out whether they agree with each other.
    async fn find_majority(&self, answers: &[Answer]) -> Option<Side> {
        let view = self.raft.view();
        let differing = &view.agreement.differing;
        let first = *differing.values().min()?;
        let (others, rest): (Vec<_>, Vec<_>) = answers
            .iter()
            .partition(|one| differing.contains_key(&one.member));

        // A manager that has not reached the difference agrees with both sides.
        let equal = rest.iter().filter(|one| one.equal_at >= Some(first));
        let own = Vec::from_iter(equal.map(|one| one.member).chain([self.raft.id()]));

        let index = others.iter().map(|one| one.applied).min().unwrap_or(first);
        let others = Vec::from_iter(others.iter().map(|one| one.member));
        let questions = others.into_iter().map(|id| async move {
            let answer = self
                .ask_digest(id, index, differing.get(&id).copied())
                .await?;
            Some((id, answer.digest?))
        });
        let digests = Vec::from_iter(join_all(questions).await.into_iter().flatten());
        majority(&view.membership.voter_ids().collect(), &own, &digests)
    }

    async fn ask_digest(
        &self,
        to: u64,
        index: u64,
        differs_at: Option<u64>,
    ) -> Option<DigestResponse> {
        let member = self.raft.view().member(to)?.clone();
        let mut peer = self
            .peers
            .client(member.node_id, member.addr, Lane::Requests)
            .ok()?;
        let request = DigestRequest {
            from: self.raft.id(),
            to,
            index,
            differs_at,
        };
        let answer = tokio::time::timeout(ANSWER, peer.digest(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    pub(crate) fn answer_digest(&self, request: DigestRequest) -> DigestResponse {
        if let Some(index) = request.differs_at {
            self.raft
                .update_agreement(|known| known.note(request.from, index, false));
        }

        let applied = self.raft.cell().load().index();
        DigestResponse {
            applied,
            digest: self.raft.cell().digests.at(applied.min(request.index)),
            level: self.options.level,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_voters_that_agree_with_each_other_are_a_majority() {
        let voters = BTreeSet::from([1, 2, 3]);
        assert_eq!(majority(&voters, &[1, 2], &[(3, 7)]), Some(Side::Own));
        assert_eq!(
            majority(&voters, &[1], &[(2, 7), (3, 7)]),
            Some(Side::Other)
        );
        assert_eq!(majority(&voters, &[1], &[(2, 7), (3, 8)]), None);
        assert_eq!(majority(&voters, &[1], &[(2, 7), (4, 7)]), None);
        assert_eq!(majority(&BTreeSet::from([1, 2]), &[1], &[(2, 7)]), None);
    }

    #[test]
    fn a_common_past_does_not_end_a_difference() {
        let mut agreement = Agreement::default();
        agreement.note(2, 30, false);
        agreement.note(2, 29, true);
        assert!(agreement.differs_from(2));
        agreement.note(2, 31, true);
        assert!(!agreement.differs_from(2));
    }
}
