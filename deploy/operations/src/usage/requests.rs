//! The routed requests of services: their present rates for `service stats`, and their last hour for charts.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use shoal_api_types::{RequestRates, ServiceRequests};
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::requests::{Counts, NodeCounts};
use shoal_proto::object::Service;
use tokio::time::Instant;

use super::history::POINTS;
use super::rates::{Growth, Span, rates};
use crate::requests::collect;

/// Time over which the present rates are measured. The stats of containers take as long.
const PERIOD: Duration = Duration::from_secs(1);

/// One node's part in the last hour of a service, the newest interval first. An idle interval is `None`, so that a
/// node with many quiet services needs little memory.
pub type Share = VecDeque<Option<Box<Growth>>>;

/// Two readings of each serving node.
#[derive(Default)]
pub(super) struct Measurement {
    readings: Vec<(NodeCounts, NodeCounts)>,
    waited: Duration,
    /// One for each node that has not answered.
    pub(super) warnings: Vec<String>,
}

impl Measurement {
    /// An empty list of services stands for all.
    pub(super) async fn take(
        manager: &ManagerHandle,
        store: &Store,
        services: &[ServiceId],
    ) -> Self {
        let began = Instant::now();
        let later = async {
            tokio::time::sleep(PERIOD).await;
            collect(manager, store, services).await
        };
        // The readings overlap, so that a silent node costs its timeout only once.
        let (first, second) = tokio::join!(collect(manager, store, services), later);

        let mut taken = Self {
            waited: began.elapsed(),
            ..Self::default()
        };
        for ((_, before), (_, after)) in first.into_iter().zip(second) {
            match (before, after) {
                (Ok(before), Ok(after)) => taken.readings.push((before, after)),
                (Err(error), _) | (_, Err(error)) => taken.warnings.push(error.message),
            }
        }
        taken
    }

    fn spans(&self) -> impl Iterator<Item = Span<'_>> {
        let readings = self.readings.iter();
        readings.filter_map(|(before, after)| Span::new(before, after, self.waited))
    }

    pub(super) fn of_service(&self, service: &Service) -> ServiceRequests {
        let latest = self
            .readings
            .iter()
            .filter_map(|(_, after)| after.services.get(&service.id));
        let total = latest.fold(Counts::default(), |sum, one| sum.plus(one.clients));
        ServiceRequests {
            name: service.spec.name.clone(),
            requests: rates(self.spans().map(|span| span.of_service(service.id))),
            total_requests: total.requests,
            total_errors: total.errors,
        }
    }

    pub(super) fn of_task(&self, service: ServiceId, task: TaskId) -> RequestRates {
        rates(self.spans().map(|span| span.of_task(service, task)))
    }
}

/// The last hour of the requests that have arrived at this node, in memory.
#[derive(Debug, Default)]
pub(super) struct RequestHistory {
    /// `None` before the first reading, and after a failed one.
    previous: Option<NodeCounts>,
    services: HashMap<ServiceId, Share>,
}

impl RequestHistory {
    /// Adds a reading that was taken `elapsed` after the previous one. A failed reading makes the others older, too.
    pub(super) fn record(&mut self, reading: Option<NodeCounts>, elapsed: Duration) {
        let before = std::mem::replace(&mut self.previous, reading);
        let readings = before.as_ref().zip(self.previous.as_ref());
        let span = readings.and_then(|(before, after)| Span::new(before, after, elapsed));

        for service in self.previous.iter().flat_map(|node| node.services.keys()) {
            self.services.entry(*service).or_default();
        }
        self.services.retain(|service, share| {
            let growth = span.as_ref().map(|span| span.of_service(*service));
            let growth = growth.filter(|growth| growth.counts != Counts::default());
            share.truncate(POINTS - 1);
            share.push_front(growth.map(Box::new));
            share.iter().any(Option::is_some)
        });
    }

    pub(super) fn of(&self, service: ServiceId) -> Share {
        self.services.get(&service).cloned().unwrap_or_default()
    }
}

/// Adds the intervals of one age.
pub(super) fn sum(shares: &[Share], age: usize) -> RequestRates {
    rates(
        shares
            .iter()
            .filter_map(|share| share.get(age)?.as_deref().copied()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::history::INTERVAL;
    use crate::usage::rates::reading;

    #[test]
    fn neither_a_new_proxy_nor_a_failed_reading_makes_a_spike() {
        let mut history = RequestHistory::default();
        for reading in [
            Some(reading(1, 900, 9000)),
            Some(reading(1, 915, 9030)),
            None,
            Some(reading(1, 945, 9900)),
            Some(reading(2, 5, 15)),
        ] {
            history.record(reading, INTERVAL);
        }

        let shares = [history.of(ServiceId::default()), Share::new()];
        let seen = Vec::from_iter((0..5).map(|age| sum(&shares, age).per_second));
        assert_eq!(seen, [1.0, 0.0, 0.0, 2.0, 0.0]);
    }

    #[test]
    fn a_service_is_forgotten_an_hour_after_its_last_request() {
        let mut history = RequestHistory::default();
        history.record(Some(reading(1, 0, 0)), INTERVAL);
        for _ in 0..=POINTS {
            history.record(Some(reading(1, 15, 1)), INTERVAL);
            assert!(history.of(ServiceId::default()).len() <= POINTS);
        }
        assert!(history.services.is_empty());
    }
}
