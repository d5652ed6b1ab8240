//! The metrics of routes: each node reports the requests that it has received, and the leader the certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::network::routes::issuer;
use shoal_manager_core::store::Store;
use shoal_operations::certificates;
use shoal_operations::requests::Counters;
use shoal_proto::network::requests::{BOUNDS_MS, Counts, NodeCounts, Outcome};
use shoal_proto::time::Timestamp;
use strum::IntoEnumIterator;

use super::page::{Labels, Metric, Page};

/// A proxy that hangs must not cost the other metrics of the node.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);
const DURATIONS: &str = "shoal_route_request_duration_seconds";

const REQUESTS: &[Metric<Counts>] = &[
    (
        "shoal_route_requests_total",
        "Requests with a known result",
        |counts| counts.requests as f64,
    ),
    (
        "shoal_route_errors_total",
        "Requests without an answer, or with an error of the server",
        |counts| counts.errors as f64,
    ),
    (
        "shoal_route_open_seconds_total",
        "Time for which requests were open",
        |counts| counts.open_us as f64 / 1e6,
    ),
];

pub(super) async fn add_requests(page: &mut Page, counters: &Counters) {
    match tokio::time::timeout(PROXY_TIMEOUT, counters()).await {
        Ok(Ok(counts)) => add_counts(page, &counts),
        Ok(Err(failure)) => tracing::debug!(error = failure.message, "the metrics lack requests"),
        Err(_) => tracing::debug!("the metrics lack requests, because the proxy does not answer"),
    }
}

/// A service without requests gets zeros, or `rate` would miss its first ones.
fn add_counts(page: &mut Page, node: &NodeCounts) {
    let routed = node.services.values().filter(|one| !one.name.is_empty());
    let services: BTreeMap<_, _> = routed.map(|one| (one.name.as_str(), one.clients)).collect();
    let labelled = services
        .iter()
        .map(|(name, counts)| (vec![("service", (*name).to_owned())], *counts));
    page.table(REQUESTS, &Vec::from_iter(labelled));

    if node.has_outcomes {
        let samples = services
            .iter()
            .flat_map(|(name, counts)| by_outcome(name, counts));
        page.family(
            "shoal_route_outcomes_total",
            "Requests that have ended",
            samples,
        );
    }

    page.head(DURATIONS, "histogram", "Time until the head of the answer");
    for (name, counts) in &services {
        add_durations(page, name, counts);
    }
}

fn by_outcome(service: &str, counts: &Counts) -> Vec<(Labels, u64)> {
    let series = |outcome: Outcome| {
        let labels = vec![
            ("service", service.to_owned()),
            ("outcome", outcome.into_str().to_owned()),
        ];
        (labels, counts.outcomes.get(outcome))
    };
    Outcome::iter().map(series).collect()
}

fn add_durations(page: &mut Page, service: &str, counts: &Counts) {
    let bounds = BOUNDS_MS
        .iter()
        .map(|bound| (*bound as f64 / 1e3).to_string());
    let bucket = format!("{DURATIONS}_bucket");
    let mut total = 0_u64;
    for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(counts.durations) {
        total = total.saturating_add(count);
        page.line(&bucket, &[("service", service), ("le", &bound)], total);
    }

    let labels = [("service", service)];
    page.line(
        &format!("{DURATIONS}_sum"),
        &labels,
        counts.duration_us as f64 / 1e6,
    );
    page.line(&format!("{DURATIONS}_count"), &labels, total);
}

pub(super) fn add_certificates(page: &mut Page, store: &Store, now: Timestamp) {
    let mut expiries = Vec::new();
    let mut failures = Vec::new();
    for (host, status) in &certificates::statuses(store, now) {
        let Some(issuer) = issuer(store, host) else {
            continue;
        };

        let source = issuer.into_str();
        let labels = vec![("host", host.to_owned()), ("source", source.to_owned())];
        if !status.not_after.is_zero() {
            expiries.push((
                labels.clone(),
                status.not_after.since(Timestamp::ZERO).as_secs(),
            ));
        }
        failures.push((labels, u8::from(status.state.needs_a_person())));
    }

    page.family(
        "shoal_certificate_expiry_timestamp_seconds",
        "End of the validity of the host's certificate",
        expiries,
    );
    page.family(
        "shoal_certificate_failing",
        "Whether the certificate is expired, or the cluster cannot get or renew it",
        failures,
    );
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::ServiceId;

    use super::*;

    #[test]
    fn buckets_are_cumulative_and_a_quiet_service_has_zeros() {
        let [web, quiet, removed] = [1, 2, 3].map(ServiceId::from_bits);
        let mut node = NodeCounts {
            has_outcomes: true,
            ..NodeCounts::default()
        };
        node.services.entry(removed).or_default().clients.requests = 77;
        let counts = &mut node.services.entry(web).or_default().clients;
        counts.requests = 6;
        counts.outcomes.ended[Outcome::BrokenOff as usize] = 2;
        counts.durations[0] = 1;
        counts.durations[2] = 2;
        counts.durations[BOUNDS_MS.len()] = 3;

        let mut page = Page::default();
        for (id, name) in [(web, "web"), (quiet, "quiet")] {
            node.services.entry(id).or_default().name = name.to_owned();
        }
        add_counts(&mut page, &node);
        for end in [
            r#"requests_total{service="web"} 6"#,
            r#"requests_total{service="quiet"} 0"#,
            r#"outcomes_total{service="web",outcome="broken-off"} 2"#,
            r#"outcomes_total{service="quiet",outcome="success"} 0"#,
            r#"bucket{service="web",le="0.002"} 1"#,
            r#"bucket{service="web",le="10"} 3"#,
            r#"bucket{service="web",le="+Inf"} 6"#,
            r#"count{service="web"} 6"#,
        ] {
            assert!(page.0.lines().any(|line| line.ends_with(end)), "{end}");
        }
        assert!(!page.0.contains("77"));
    }
}
