//! The last hour of each service's tasks on this node, in memory.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use shoal_api_types::UsagePoint;
use shoal_engine::usage::{RunningTask, Usage};
use shoal_proto::id::{ServiceId, TaskId};

pub(super) const INTERVAL: Duration = Duration::from_secs(15);
pub(super) const POINTS: usize = 240;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The previous sample; `None` before the first, whose counters cover an unknown time.
    counters: Option<HashMap<TaskId, Usage>>,
    /// The newest point first. The position gives the age, so the clocks of nodes need not agree.
    services: HashMap<ServiceId, VecDeque<UsagePoint>>,
}

impl History {
    /// Adds a sample that was taken `elapsed` after the previous one.
    pub(super) fn record(&mut self, tasks: &[(RunningTask, Usage)], elapsed: Duration) {
        let counters = tasks
            .iter()
            .map(|(task, usage)| (task.task, *usage))
            .collect();
        let Some(previous) = self.counters.replace(counters) else {
            return;
        };

        let mut sums = HashMap::<ServiceId, UsagePoint>::new();
        for (task, usage) in tasks {
            let before = previous.get(&task.task).copied().unwrap_or_default();
            add(
                sums.entry(task.service).or_default(),
                &between(&before, usage, elapsed),
            );
            self.services.entry(task.service).or_default();
        }

        self.services.retain(|service, points| {
            points.truncate(POINTS - 1);
            points.push_front(sums.remove(service).unwrap_or_default());
            points.iter().any(|point| point.tasks > 0)
        });
    }

    /// Returns points without times, the newest first.
    pub(super) fn of(&self, service: ServiceId) -> Vec<UsagePoint> {
        self.services
            .get(&service)
            .into_iter()
            .flatten()
            .copied()
            .collect()
    }
}

fn between(before: &Usage, after: &Usage, elapsed: Duration) -> UsagePoint {
    let rate =
        |before: u64, after: u64| after.saturating_sub(before) as f64 / elapsed.as_secs_f64();
    UsagePoint {
        time: 0,
        tasks: 1,
        cpus: after
            .cpu
            .saturating_sub(before.cpu)
            .div_duration_f64(elapsed),
        memory_bytes: after.memory_bytes,
        received_bytes_per_second: rate(before.received_bytes, after.received_bytes),
        sent_bytes_per_second: rate(before.sent_bytes, after.sent_bytes),
        requests: None,
    }
}

pub(super) fn add(sum: &mut UsagePoint, point: &UsagePoint) {
    sum.tasks = sum.tasks.saturating_add(point.tasks);
    sum.cpus += point.cpus;
    sum.memory_bytes = sum.memory_bytes.saturating_add(point.memory_bytes);
    sum.received_bytes_per_second += point.received_bytes_per_second;
    sum.sent_bytes_per_second += point.sent_bytes_per_second;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: u8, cpu_seconds: u64) -> (RunningTask, Usage) {
        let task = RunningTask {
            task: format!("{number:025}").parse().unwrap(),
            ..RunningTask::default()
        };
        let usage = Usage {
            cpu: Duration::from_secs(cpu_seconds),
            memory_bytes: 100,
            ..Usage::default()
        };
        (task, usage)
    }

    #[test]
    fn neither_a_restarted_daemon_nor_a_replaced_task_makes_a_spike() {
        let mut history = History::default();
        history.record(&[task(1, 9000)], INTERVAL);
        history.record(&[task(1, 9015), task(2, 15)], INTERVAL);
        history.record(&[task(2, 30)], INTERVAL);

        let points = history.of(ServiceId::default());
        let seen: Vec<_> = points
            .iter()
            .map(|point| (point.cpus, point.memory_bytes))
            .collect();
        assert_eq!(seen, [(1.0, 100), (2.0, 200)]);
    }

    #[test]
    fn a_service_is_forgotten_an_hour_after_its_last_task() {
        let mut history = History::default();
        for _ in 0..2 * POINTS {
            history.record(&[task(1, 0)], INTERVAL);
        }
        for _ in 0..POINTS {
            assert_eq!(history.of(ServiceId::default()).len(), POINTS);
            history.record(&[], INTERVAL);
        }
        assert!(history.services.is_empty());
    }
}
