//! Notices that the routed requests of one service fail, and that they work again.
//!
//! ## Design notes
//! The watch counts what clients got, so an attempt that another task has made good is no failure. Requests that their
//! clients have abandoned do not count at all.
//!
//! An outage of ten seconds fails more than a tenth of a minute's requests, too. So the failures must also form an
//! episode that lasts for the minute.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_proto::network::requests::{Outcome, Outcomes, SiteFailure};
use shoal_proto::object::Service;
use shoal_proto::time::Timestamp;

use super::meter::Meter;
use super::verdict::rate;
use super::{Answers, PERIOD};
use crate::services::revision;
use crate::slot::direction::is_unfinished;
use crate::store::Store;

const DEFAULT_PERCENT: u8 = 10;
const FEWEST_REQUESTS: u64 = 20;
const MINUTE: Duration = Duration::from_secs(60);
/// Time for which rounds are kept. Rare failures need more than the minute to span it.
const MEMORY: Duration = Duration::from_secs(90);
/// Time for which the tasks have to refuse every connection.
const REFUSING: Duration = Duration::from_secs(30);
/// Time after which a refusal is forgotten, although no request has reached a task since.
const REFUSAL_MEMORY: Duration = Duration::from_secs(300);

/// Returns whether the service is meant to answer routed requests.
pub(crate) fn is_watched(service: &Service) -> bool {
    !service.spec.routes.is_empty() && !service.spec.mode.is_stopped() && !service.pending_delete
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    began: Timestamp,
    meter: Meter,
    /// The oldest round comes first.
    rounds: VecDeque<Round>,
    /// The refusals since the last request that has reached a task; `None` if there was none.
    refusals: Option<Span>,
    /// The last round in which a dependency was down; `None` if a failure has been judged since, or if none was down.
    outage_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    at: Timestamp,
    requests: u64,
    failures: u64,
}

/// The times of two rounds.
#[derive(Debug, Clone, Copy)]
struct Span {
    first: Timestamp,
    last: Timestamp,
}

impl Span {
    /// Continues the `former` span up to `last`, or begins one there.
    fn extending(former: Option<Self>, last: Timestamp) -> Self {
        let first = former.map_or(last, |span| span.first);
        Self { first, last }
    }

    fn length(self) -> Duration {
        self.last.since(self.first)
    }
}

impl Watch {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            began: now,
            ..Self::default()
        }
    }

    /// Returns the failure that the service should store.
    pub(super) fn observe(
        &mut self,
        store: &Store,
        service: &Service,
        answers: &Answers,
        now: Timestamp,
    ) -> Option<SiteFailure> {
        let outcomes = self.meter.read(service.id, &answers.sites).outcomes;
        // A service without tasks has another problem.
        match store.running_tasks(service.id) {
            0 => self.add(Outcomes::default(), now),
            _ => self.add(outcomes, now),
        }
        if store.down_dependency(service).is_some() {
            self.outage_at = Some(now);
        }

        let percent = service.spec.failure_percent.unwrap_or(DEFAULT_PERCENT);
        let stored = service.site_failure.as_deref().copied();
        let found = self.find(percent, now);
        let failure = match stored {
            // The figures of a failure are written once, because each change is a write to raft.
            Some(stored) if found.is_none_or(|one| one.is_refusing == stored.is_refusing) => {
                (found.is_some() || self.lingers(stored, percent, now)).then_some(stored)
            }
            _ => found,
        }?;
        let revision = self.culprit(service, found, now);
        Some(SiteFailure {
            revision,
            ..failure
        })
    }

    /// Returns the revision that is blamed for a failure. `found` is `None` while the stored failure only lingers.
    fn culprit(
        &mut self,
        service: &Service,
        found: Option<SiteFailure>,
        now: Timestamp,
    ) -> Option<u64> {
        let stored = service.site_failure.as_deref();
        let Some(found) = found else {
            return stored?.revision;
        };
        // The finding may come after the dependency has returned.
        let is_excused = |at: Timestamp| found.since <= at && now.since(at) < MEMORY;
        if self.outage_at.is_some_and(is_excused) {
            return None;
        }

        // A failure is judged once, and again if it outlasts an outage.
        match (stored, self.outage_at.take()) {
            (Some(stored), None) => stored.revision,
            _ => revision::suspect(service, found.since),
        }
    }

    /// Returns the number of the current revision if it is blamed, but has served the last minute well. During an
    /// update, the answers may come from older tasks.
    pub(super) fn acquitted(&self, service: &Service, now: Timestamp) -> Option<u64> {
        let current = service.revision.as_ref();
        let blamed = current.filter(|one| one.has_failed_requests && !is_unfinished(service))?;
        let percent = service.spec.failure_percent.unwrap_or(DEFAULT_PERCENT);
        let (_, requests) = self.last_minute(now);
        let has_served = requests >= FEWEST_REQUESTS && !self.has_errors(percent, now);
        has_served.then_some(blamed.number)
    }

    /// Returns whether half of the share that makes a failure has failed in the last minute.
    fn has_errors(&self, percent: u8, now: Timestamp) -> bool {
        let (failures, requests) = self.last_minute(now);
        rate(failures, requests) >= f64::from(percent) / 200.0
    }

    fn add(&mut self, outcomes: Outcomes, now: Timestamp) {
        // The clock may have been set back.
        let is_within = |at: Timestamp, time| at <= now && now.since(at) < time;
        self.began = self.began.min(now);
        self.rounds.retain(|round| is_within(round.at, MEMORY));
        self.refusals
            .take_if(|span| !is_within(span.last, REFUSAL_MEMORY));

        let requests = outcomes.all_ended() - outcomes.get(Outcome::Abandoned);
        self.rounds.push_back(Round {
            at: now,
            requests,
            failures: outcomes.failures(),
        });
        if requests > outcomes.get(Outcome::Refused) {
            self.refusals = None;
        } else if requests > 0 {
            self.refusals = Some(Span::extending(self.refusals, now));
        }
    }

    fn find(&self, percent: u8, now: Timestamp) -> Option<SiteFailure> {
        let (failures, requests) = self.last_minute(now);
        let refusals = self.refusals.filter(|span| span.length() >= REFUSING);
        let span = refusals.or_else(|| {
            let share = f64::from(percent) / 100.0;
            let actual = rate(failures, requests);
            // The first round covers the period before its time.
            let has_lasted = self.episode(share / 2.0)?.length() + PERIOD >= MINUTE;
            let is_failing = has_lasted && requests >= FEWEST_REQUESTS && actual >= share;
            // A single error before the real failures must not move their start before an update.
            self.episode(actual / 2.0).filter(|_| is_failing)
        })?;
        Some(SiteFailure {
            since: span.first,
            is_refusing: refusals.is_some(),
            requests,
            failures,
            revision: None,
        })
    }

    /// Returns whether it is too early to end a failure. A new leader first watches for a minute.
    fn lingers(&self, stored: SiteFailure, percent: u8, now: Timestamp) -> bool {
        let has_traces = match stored.is_refusing {
            true => self.refusals.is_some(),
            false => self.has_errors(percent, now),
        };
        has_traces || now.since(self.began) < MINUTE
    }

    /// Returns the numbers of failures and of requests.
    fn last_minute(&self, now: Timestamp) -> (u64, u64) {
        let recent = self.rounds.iter().filter(|one| now.since(one.at) < MINUTE);
        recent.fold((0, 0), |(failures, requests), round| {
            (
                failures.saturating_add(round.failures),
                requests.saturating_add(round.requests),
            )
        })
    }

    /// Returns the consecutive rounds whose failures exceed a share of their requests by the most (Kadane's algorithm).
    fn episode(&self, share: f64) -> Option<Span> {
        let mut best = None;
        let mut best_excess = 0.0;
        let mut current = None;
        let mut excess = 0.0;
        for round in &self.rounds {
            excess += round.failures as f64 - share * round.requests as f64;
            current = (excess > 0.0).then(|| Span::extending(current, round.at));
            excess = f64::max(excess, 0.0);
            if excess > best_excess {
                best = current;
                best_excess = excess;
            }
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::network::requests::Outcome::{
        Abandoned, BrokenOff, ClientError, Refused, ServerError, Success,
    };

    use super::super::testing::Dice;
    use super::*;

    /// Returns the second of the first finding. `traffic` gets the second at which each round ends.
    fn first_finding(seconds: i64, mut traffic: impl FnMut(i64) -> Outcomes) -> Option<i64> {
        let mut watch = Watch::default();
        (5..=seconds).step_by(5).find(|second| {
            let now = Timestamp::from_seconds(*second);
            watch.add(traffic(*second), now);
            watch.find(DEFAULT_PERCENT, now).is_some()
        })
    }

    fn beside(class: Outcome, count: u64, successes: u64) -> Outcomes {
        Outcomes::of(class, count).plus(Outcomes::of(Success, successes))
    }

    #[test]
    fn a_tenth_of_twenty_requests_has_to_fail_for_a_minute() {
        for (round, expected) in [
            (beside(ServerError, 1, 9), Some(60)),
            (beside(BrokenOff, 2, 0), Some(60)),
            (beside(Refused, 1, 1), Some(60)),
            (beside(ServerError, 1, 10), None),
            (beside(ServerError, 1, 0), None),
            (beside(ClientError, 1000, 0), None),
            (beside(Abandoned, 1000, 0), None),
            (
                beside(ServerError, 1, 0).plus(Outcomes::of(Abandoned, 9)),
                None,
            ),
        ] {
            assert_eq!(first_finding(600, |_| round), expected, "{round:?}");
        }
    }

    #[test]
    fn one_short_outage_is_no_failure_but_repeated_ones_are() {
        let round = |is_out| Outcomes::of(if is_out { ServerError } else { Success }, 20);
        let once = |second| round((100..145).contains(&second));
        assert_eq!(first_finding(600, once), None);
        assert_eq!(
            first_finding(600, |second| round(second % 30 == 5)),
            Some(65)
        );
    }

    #[test]
    fn refusals_need_half_a_minute_in_which_no_request_reaches_a_task() {
        let rare = |second| Outcomes::of(Refused, u64::from(second % 15 == 5));
        assert_eq!(first_finding(600, rare), Some(35));

        let mixed = |second| rare(second).plus(Outcomes::of(Success, u64::from(second % 30 == 0)));
        assert_eq!(first_finding(600, mixed), None);
    }

    #[test]
    fn a_sound_site_has_no_failure_in_a_day() {
        const DAY: i64 = 24 * 3600;
        for (most_requests, errors) in [(4.0, 0.001), (20.0, 0.005), (200.0, 0.01)] {
            let mut dice = Dice(1);
            let traffic = |second: i64| {
                let requests = (dice.unit() * most_requests).round() as u64;
                let usual = [(ServerError, errors), (Abandoned, 0.2), (ClientError, 0.05)];
                let visitors = match second % (DAY / 3) {
                    // The only task restarts.
                    1000..1010 => Outcomes::of(Refused, requests),
                    _ => dice.outcomes(requests, &usual),
                };
                match second % 3600 {
                    2000..2300 => visitors.plus(beside(ClientError, 100, 1)),
                    3000..3300 => visitors.plus(Outcomes::of(Abandoned, 100)),
                    _ => visitors,
                }
            };
            assert_eq!(first_finding(DAY, traffic), None, "{most_requests}");
        }
    }
}
