//! Tells the kernel a task's reservations.

use shoal_engine::Engine;
use shoal_engine::model::HostConfig;
use shoal_engine::oom_score::OomScores;
use shoal_engine::stats::Cgroups;
use shoal_proto::object::Task;

/// The weight of a container without a reservation.
const USUAL_SHARES: i64 = 1024;
const MOST_SHARES: i64 = 262_144;
/// The engine refuses a smaller memory reservation.
const LEAST_RESERVATION: i64 = 6 << 20;

#[derive(Debug, Clone, Copy)]
pub(super) struct Machine {
    memory_bytes: u64,
    scores: OomScores,
    has_cgroup_v2: bool,
}

impl Machine {
    pub(super) fn of(engine: &Engine) -> Self {
        Self {
            memory_bytes: engine.memory_bytes(),
            scores: OomScores::read(),
            has_cgroup_v2: Cgroups::of_host().is_unified(),
        }
    }
}

/// Adds the settings that follow from the reservations to those of the task's spec.
pub(super) fn add(host: &mut HostConfig, task: &Task, machine: Machine) {
    let reserved = &task.spec.resources.reservations;
    // A task cannot use a reservation above its limit.
    let bytes = match host.memory {
        limit @ 1.. => reserved.memory_bytes.min(limit),
        _ => reserved.memory_bytes,
    };
    if host.oom_score_adj == 0 {
        let bytes = u64::try_from(bytes).unwrap_or(0);
        host.oom_score_adj = machine.scores.of_task(bytes, machine.memory_bytes);
    }
    // On cgroup v1, this setting is a soft limit: the kernel would take memory from this task before others.
    if machine.has_cgroup_v2 && bytes >= LEAST_RESERVATION {
        host.memory_reservation = bytes;
    }
    // Shares in plain proportion would make a small reservation worse than none.
    if reserved.nano_cpus > 0 {
        let more = reserved.nano_cpus.saturating_mul(USUAL_SHARES) / 1_000_000_000;
        host.cpu_shares = (USUAL_SHARES + more).min(MOST_SHARES);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const MIB: i64 = 1 << 20;
    const MACHINE: Machine = Machine {
        memory_bytes: 1000 << 20,
        scores: OomScores {
            own: -500,
            lowest: -1000,
        },
        has_cgroup_v2: true,
    };

    /// Returns the score, the protected MiB and the shares.
    fn settings(mut host: HostConfig, mib: i64, nano_cpus: i64, machine: Machine) -> [i64; 3] {
        let mut task = Task::default();
        let reserved = &mut Arc::make_mut(&mut task.spec).resources.reservations;
        reserved.memory_bytes = mib * MIB;
        reserved.nano_cpus = nano_cpus;
        add(&mut host, &task, machine);
        [
            host.oom_score_adj,
            host.memory_reservation / MIB,
            host.cpu_shares,
        ]
    }

    #[test]
    fn reservations_become_settings_that_the_engine_accepts() {
        for (mib, nano_cpus, expected) in [
            (0, 0, [0, 0, 0]),
            (200, 250_000_000, [-200, 200, 1280]),
            (4, 2_000_000_000, [-4, 0, 3072]),
            (900, i64::MAX, [-499, 900, MOST_SHARES]),
        ] {
            assert_eq!(
                settings(HostConfig::default(), mib, nano_cpus, MACHINE),
                expected
            );
        }
    }

    #[test]
    fn a_services_own_score_and_limit_hold() {
        let host = HostConfig {
            oom_score_adj: 7,
            memory: 100 * MIB,
            ..HostConfig::default()
        };
        assert_eq!(settings(host, 200, 0, MACHINE), [7, 100, 0]);
    }

    #[test]
    fn cgroup_v1_gets_no_soft_limit() {
        let machine = Machine {
            has_cgroup_v2: false,
            ..MACHINE
        };
        assert_eq!(
            settings(HostConfig::default(), 200, 0, machine),
            [-200, 0, 0]
        );
    }
}
