//! Turns the counters of proxies into rates and percentiles.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_api_types::RequestRates;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::requests::{BOUNDS_MS, Counts, NodeCounts, ServiceCounts};

/// The growth of one node's counters in a span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Growth {
    pub(super) counts: Counts,
    pub(super) elapsed: Duration,
}

/// Two readings of one node.
pub(super) struct Span<'a> {
    /// `None` if the proxy has started between the readings.
    before: Option<&'a NodeCounts>,
    after: &'a NodeCounts,
    elapsed: Duration,
}

impl<'a> Span<'a> {
    /// `waited` is the time between the readings. Returns `None` if the growth is unknown: the first reading has
    /// missed a proxy that was running already, as happens after a restart of the daemon.
    pub(super) fn new(
        before: &'a NodeCounts,
        after: &'a NodeCounts,
        waited: Duration,
    ) -> Option<Self> {
        if before.process == after.process {
            return Some(Self {
                before: Some(before),
                after,
                elapsed: after.uptime.saturating_sub(before.uptime),
            });
        }

        (after.uptime <= waited).then_some(Self {
            before: None,
            after,
            elapsed: waited,
        })
    }

    pub(super) fn of_service(&self, service: ServiceId) -> Growth {
        self.growth(service, |counts| Some(counts.clients))
    }

    pub(super) fn of_task(&self, service: ServiceId, task: TaskId) -> Growth {
        self.growth(service, |counts| counts.tasks.get(&task).copied())
    }

    fn growth(
        &self,
        service: ServiceId,
        part: impl Fn(&ServiceCounts) -> Option<Counts>,
    ) -> Growth {
        let read = |node: &NodeCounts| part(node.services.get(&service)?);
        let before = self.before.and_then(read).unwrap_or_default();
        Growth {
            counts: read(self.after).unwrap_or_default().since(before),
            elapsed: self.elapsed,
        }
    }
}

/// Adds the growth of several nodes. Percentiles cannot be added, so they come from the sum of the histograms.
pub(super) fn rates(nodes: impl IntoIterator<Item = Growth>) -> RequestRates {
    let mut rates = RequestRates::default();
    let mut sum = Counts::default();
    for Growth { counts, elapsed } in nodes.into_iter().filter(|one| !one.elapsed.is_zero()) {
        let seconds = elapsed.as_secs_f64();
        rates.per_second += counts.requests as f64 / seconds;
        rates.errors_per_second += counts.errors as f64 / seconds;
        rates.open += counts.open_us as f64 / 1e6 / seconds;
        sum = sum.plus(counts);
    }

    RequestRates {
        median_seconds: quantile(&sum, 0.5),
        p95_seconds: quantile(&sum, 0.95),
        p99_seconds: quantile(&sum, 0.99),
        ..rates
    }
}

/// Returns seconds, as `histogram_quantile` of Prometheus does: linear within a bucket, and at most the last bound.
fn quantile(counts: &Counts, fraction: f64) -> Option<f64> {
    let buckets = counts.durations.map(|count| count as f64);
    let mut rank = fraction * buckets.iter().sum::<f64>();
    if rank <= 0.0 {
        return None;
    }

    let mut lower = 0.0;
    for (count, bound_ms) in buckets.into_iter().zip(BOUNDS_MS) {
        let upper = bound_ms as f64 / 1e3;
        if rank <= count {
            return Some(lower + (upper - lower) * rank / count);
        }
        rank -= count;
        lower = upper;
    }
    Some(lower)
}

/// Returns a reading in which the default service has this number of requests.
#[cfg(test)]
pub(super) fn reading(process: u64, uptime_seconds: u64, requests: u64) -> NodeCounts {
    let mut service = ServiceCounts::default();
    service.clients.requests = requests;
    NodeCounts {
        process,
        uptime: Duration::from_secs(uptime_seconds),
        has_outcomes: true,
        services: [(ServiceId::default(), service)].into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(bucket: usize, requests: u64, seconds: u64) -> Growth {
        let mut counts = Counts {
            requests,
            errors: requests / 10,
            open_us: 3_000_000,
            ..Counts::default()
        };
        counts.durations[bucket] = requests;
        Growth {
            counts,
            elapsed: Duration::from_secs(seconds),
        }
    }

    #[test]
    fn nodes_add_their_rates_and_their_histograms() {
        let sum = rates([growth(3, 90, 1), growth(7, 10, 2), growth(0, 500, 0)]);
        assert_eq!(
            (sum.per_second, sum.errors_per_second, sum.open),
            (95.0, 9.5, 4.5)
        );

        let percentiles = [sum.median_seconds, sum.p95_seconds, sum.p99_seconds];
        let milliseconds = percentiles.map(|seconds| (seconds.unwrap() * 1e3).round() as u64);
        assert_eq!(milliseconds, [8, 175, 235]);
    }

    #[test]
    fn percentiles_need_requests_and_end_at_the_last_bound() {
        assert_eq!(rates([growth(0, 0, 1)]).median_seconds, None);
        assert_eq!(
            rates([growth(BOUNDS_MS.len(), 5, 1)]).median_seconds,
            Some(10.0)
        );
    }

    #[test]
    fn only_counters_of_one_process_are_subtracted() {
        let rate = |before, after| {
            let span = Span::new(&before, &after, Duration::from_secs(10))?;
            Some(rates([span.of_service(ServiceId::default())]).per_second)
        };
        assert_eq!(rate(reading(1, 100, 500), reading(1, 120, 600)), Some(5.0));
        assert_eq!(rate(reading(1, 100, 500), reading(2, 4, 30)), Some(3.0));
        assert_eq!(rate(NodeCounts::default(), reading(1, 9000, 70_000)), None);
    }
}
