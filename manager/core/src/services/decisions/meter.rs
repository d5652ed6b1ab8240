//! Turns the counters of the proxies into the requests of one service since the last reading.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::network::requests::{Counts, NodeCounts, Outcomes, ServiceCounts};

#[derive(Debug, Default)]
pub(super) struct Meter {
    /// A silent node keeps its reading, so its next answer makes up for the gap.
    last: BTreeMap<NodeId, Reading>,
}

#[derive(Debug, Default)]
struct Reading {
    process: u64,
    uptime: Duration,
    counts: ServiceCounts,
}

#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) tasks: BTreeMap<TaskId, Counts>,
    /// The requests of clients, also those that have reached no task.
    pub(super) requests: u64,
    pub(super) outcomes: Outcomes,
    /// The outcomes of each task before the first readings of the nodes, which cover an unknown time.
    pub(super) earlier: Vec<(TaskId, Outcomes)>,
    /// The mean number of open requests, with those that wait for a task.
    pub(super) open_requests: f64,
    /// Whether the figures cover all serving nodes for the whole time.
    pub(super) is_complete: bool,
}

impl Meter {
    pub(super) fn read(
        &mut self,
        service: ServiceId,
        answers: &BTreeMap<NodeId, Option<NodeCounts>>,
    ) -> Traffic {
        self.last.retain(|node, _| answers.contains_key(node));
        let mut traffic = Traffic {
            is_complete: answers.values().flatten().any(|one| one.process != 0),
            ..Traffic::default()
        };

        for (node, answer) in answers {
            let Some(answer) = answer else {
                traffic.is_complete = false;
                continue;
            };
            let reading = Reading::of(answer, service);

            match self.last.get(node) {
                Some(last) if last.process == reading.process => traffic.add(last, &reading),
                // A new process has counted from zero. The last requests of the old one are lost.
                Some(_) => {
                    traffic.add(&Reading::default(), &reading);
                    traffic.is_complete = false;
                }
                None => {
                    let tasks = reading.counts.tasks.iter();
                    traffic
                        .earlier
                        .extend(tasks.map(|(task, one)| (*task, one.outcomes)));
                    traffic.is_complete = false;
                }
            }
            self.last.insert(*node, reading);
        }
        traffic
    }
}

impl Reading {
    fn of(answer: &NodeCounts, service: ServiceId) -> Self {
        let counts = answer.services.get(&service).cloned().unwrap_or_default();
        Self {
            process: answer.process,
            uptime: answer.uptime,
            counts,
        }
    }
}

impl Traffic {
    fn add(&mut self, earlier: &Reading, later: &Reading) {
        for (task, counts) in &later.counts.tasks {
            let before = earlier.counts.tasks.get(task).copied().unwrap_or_default();
            let sum = self.tasks.entry(*task).or_default();
            *sum = sum.plus(counts.since(before));
        }

        let elapsed = later.uptime.saturating_sub(earlier.uptime);
        let clients = later.counts.clients.since(earlier.counts.clients);
        self.requests = self.requests.saturating_add(clients.requests);
        self.outcomes = self.outcomes.plus(clients.outcomes);
        if !elapsed.is_zero() {
            self.open_requests += Duration::from_micros(clients.open_us).div_duration_f64(elapsed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the answer of a process whose requests were each open for a second.
    fn answer(process: u64, uptime_seconds: u64, requests: u64) -> Option<NodeCounts> {
        let clients = Counts {
            requests,
            open_us: requests * 1_000_000,
            ..Counts::default()
        };
        let tasks = [(TaskId::default(), clients)].into();
        Some(NodeCounts {
            process,
            uptime: Duration::from_secs(uptime_seconds),
            has_outcomes: true,
            services: [(
                ServiceId::default(),
                ServiceCounts {
                    clients,
                    tasks,
                    ..ServiceCounts::default()
                },
            )]
            .into(),
        })
    }

    #[test]
    fn neither_a_silent_node_nor_a_restarted_proxy_makes_a_spike() {
        let mut meter = Meter::default();
        for (first, second, expected) in [
            (answer(1, 100, 9000), answer(2, 100, 9000), (0, 0.0, false)),
            (answer(1, 110, 9010), answer(2, 110, 9020), (30, 3.0, true)),
            (answer(1, 120, 9020), None, (10, 1.0, false)),
            (answer(1, 130, 9030), answer(2, 130, 9060), (50, 3.0, true)),
            (answer(3, 5, 5), answer(2, 140, 9080), (25, 3.0, false)),
            (answer(0, 0, 0), answer(0, 0, 0), (0, 0.0, false)),
            (answer(0, 0, 0), answer(0, 0, 0), (0, 0.0, false)),
        ] {
            let answers = [
                (NodeId::from_bits(1), first),
                (NodeId::from_bits(2), second),
            ];
            let traffic = meter.read(ServiceId::default(), &answers.into());
            let requests = traffic.tasks.values().map(|one| one.requests).sum::<u64>();
            assert_eq!(
                (requests, traffic.open_requests, traffic.is_complete),
                expected
            );
        }
    }
}
