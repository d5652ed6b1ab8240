//! Counters and durations that the engine measures. The daemon renders them for Prometheus.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use strum::{EnumCount, EnumIter, IntoStaticStr};

/// Upper limits of the histogram buckets, in seconds. These are Prometheus' default buckets, which
/// dockerd uses, too.
pub const BUCKETS_S: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Measured operation on a container. The names are dockerd's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumCount, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Action {
    /// Comparing the container's file system with its image (`docker diff`).
    Changes,
    /// Creating an image from the container (`docker commit`).
    Commit,
    Create,
    Delete,
    Start,
}

/// Measured step of a container's start. Some steps run at the same time. The steps from
/// [`Step::Clone`] on are parts of [`Step::Shim`].
/// The names are the values of the label `step` in the Prometheus metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumCount, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Step {
    /// Creating the network namespace.
    Namespace,
    /// Preparing the container's files, volumes and root file system before the shim starts.
    Disk,
    /// Connecting the network namespace to the container's networks.
    Network,
    /// Starting the shim and creating the container, up to the point where its program can start.
    Shim,
    /// Writing `/etc/hosts` and similar files once the container's addresses are known.
    Files,
    /// Executing the container's program.
    Program,
    /// Storing that the container runs.
    Record,
    /// Creating the init process in its new namespaces.
    #[strum(serialize = "shim_clone")]
    Clone,
    /// Reading the OCI specification in the init process.
    #[strum(serialize = "shim_specification")]
    Specification,
    /// Creating the cgroup and moving the init process into it.
    #[strum(serialize = "shim_cgroup")]
    Cgroup,
    /// Mounting the root file system and everything below it.
    #[strum(serialize = "shim_mounts")]
    Mounts,
    /// Setting the standard streams, resource limits and user of the init process.
    #[strum(serialize = "shim_user")]
    User,
}

/// Histogram that counts durations by their length.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS_S.len()],
    count: AtomicU64,
    sum_us: AtomicU64,
}

/// Values of a histogram at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Snapshot {
    /// Number of durations that do not exceed each limit in [`BUCKETS_S`]. A short duration counts
    /// toward several limits, as Prometheus expects.
    pub cumulative: [u64; BUCKETS_S.len()],
    /// Number of all durations.
    pub count: u64,
    /// Sum of all durations in seconds.
    pub sum_s: f64,
}

impl Histogram {
    /// Adds a duration to the histogram.
    pub fn observe(&self, took: Duration) {
        let seconds = took.as_secs_f64();
        if let Some(bucket) = BUCKETS_S.iter().position(|bound| seconds <= *bound) {
            self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(
            u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot {
            count: self.count.load(Ordering::Relaxed),
            ..Snapshot::default()
        };
        let mut below = 0;
        for (sum, bucket) in snapshot.cumulative.iter_mut().zip(&self.buckets) {
            below += bucket.load(Ordering::Relaxed);
            *sum = below;
        }
        snapshot.sum_s = Duration::from_micros(self.sum_us.load(Ordering::Relaxed)).as_secs_f64();
        snapshot
    }
}

/// All counters and histograms of the engine.
#[derive(Debug, Default)]
pub struct Metrics {
    actions: [Histogram; Action::COUNT],
    steps: [Histogram; Step::COUNT],
    /// Number of health checks that ran.
    pub health_checks: AtomicU64,
    /// Number of health checks that failed.
    pub health_checks_failed: AtomicU64,
}

impl Metrics {
    /// Durations of an operation on containers.
    pub fn action(&self, action: Action) -> &Histogram {
        &self.actions[action as usize]
    }

    /// Durations of a step of container starts.
    pub fn step(&self, step: Step) -> &Histogram {
        &self.steps[step as usize]
    }

    /// Runs `work` and records its duration as a step of a container's start, even if the step
    /// fails.
    pub(crate) async fn stepped<T>(&self, step: Step, work: impl Future<Output = T>) -> T {
        let start = tokio::time::Instant::now();
        let done = work.await;
        self.step(step).observe(start.elapsed());
        done
    }

    /// Runs `work` and records its duration if it succeeds.
    pub(crate) async fn timed<T, E>(
        &self,
        action: Action,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let start = tokio::time::Instant::now();
        let done = work.await?;
        self.action(action).observe(start.elapsed());
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_every_bucket_that_is_large_enough() {
        let histogram = Histogram::default();
        for millis in [5, 7, 400, 60_000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let seen = histogram.snapshot();
        assert_eq!(seen.cumulative, [1, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3]);
        assert_eq!((seen.count, seen.sum_s), (4, 60.412));
    }

    #[tokio::test]
    async fn what_fails_is_not_counted() {
        let metrics = Metrics::default();
        assert!(
            metrics
                .timed(Action::Start, async { Err::<(), _>("no") })
                .await
                .is_err()
        );
        metrics
            .timed(Action::Start, async { Ok::<_, ()>(()) })
            .await
            .unwrap();
        let count = |action| metrics.action(action).snapshot().count;
        assert_eq!((count(Action::Start), count(Action::Create)), (1, 0));
    }
}
