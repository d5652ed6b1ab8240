//! The plan of a run: the seed decides the cluster, its lasting conditions, and what goes wrong when.

mod alone;
mod autolock;
mod cures;
mod disaster;
mod duties;
mod gap;
mod hang;
mod inject;
mod logins;
mod mishaps;
mod moves;
mod observe;
mod operator;
mod recovery;
mod rotation;
mod run;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::network::Link;

pub(crate) use run::run;

/// Conditions that last for the whole run. The cluster has to work under them.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    link: Link,
    /// Time for a sync of each disk.
    sync: Duration,
    /// Largest error of a host's clock.
    skew_seconds: i64,
    /// Number of entries between two snapshots.
    snapshot_interval: u64,
}

/// Something that goes wrong for a while, mostly on one host. The cluster needs no help with it.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// All messages take longer, and some are lost.
    Distance(Link),
    /// No message gets from the host to this other one.
    Cut(usize),
    /// No message gets from the host to any other.
    Mute,
    /// No message gets to the host.
    Deaf,
    Isolate,
    /// All connections of the host break.
    Reset,
    /// Each sync of the disk takes this long.
    SlowDisk(Duration),
    StalledDisk,
    FullDisk,
    FailedSync,
    /// The clock is wrong by so many seconds.
    ClockStep(i64),
    /// The clock is too fast or too slow, in millionths.
    ClockDrift(i64),
    /// The daemon is killed. The containers run on.
    Kill,
    PowerCut,
    /// All hosts lose their power.
    Blackout,
    /// The daemon stops in order.
    Stop,
    /// The host shuts down in order. Only the phase without a majority has this fault.
    Shutdown,
    /// The daemon stops, and a newer release takes its place.
    Upgrade,
    Suspend,
    /// The host gets another address for good.
    Move,
    /// A manager is demoted, or a worker promoted.
    OtherRole,
    /// A container fails.
    Crash,
}

/// A rare event that may need an operator. It happens after the faults, when the cluster serves again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disaster {
    /// All hosts are off until their certificates have run out.
    Absence,
    /// A manager starts without this file, which the operator then puts back.
    MissingFile(&'static str),
    /// Bits change in the log or the snapshots of a manager, or its log disappears.
    FlippedBits,
    /// The journals of all managers, and pages in the log of one, read as zeros.
    LostPages,
    /// A host never comes back.
    LostHost,
    /// One manager continues without the others (`--force-new-cluster`).
    LostMajority,
    /// The cluster goes back to a backup.
    Restore,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    at: Duration,
    lasts: Duration,
    /// Number of the host; `None` for the leader at that time.
    host: Option<usize>,
    fault: Fault,
}

/// Everything that the seed decides in advance. The managers are the first hosts.
#[derive(Debug, Clone)]
struct Plan {
    managers: usize,
    workers: usize,
    clients: usize,
    conditions: Conditions,
    steps: Vec<Step>,
    disaster: Option<Disaster>,
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

fn millis(random: &mut StdRng, most: u64) -> Duration {
    Duration::from_millis(random.random_range(1..=most))
}

impl Plan {
    fn new(random: &mut StdRng) -> Self {
        let managers = pick(random, &[1, 3, 3, 3, 3, 5]);
        let conditions = Conditions {
            link: Link {
                delay: Duration::from_millis(pick(random, &[0, 0, 0, 0, 10, 50, 150])),
                loss: pick(random, &[0.0, 0.0, 0.0, 0.01]),
            },
            sync: Duration::from_millis(pick(random, &[1, 1, 1, 1, 20, 200])),
            skew_seconds: pick(random, &[0, 0, 2, 600]),
            snapshot_interval: pick(random, &[20, 100, 10_000]),
        };
        let mut plan = Self {
            managers,
            workers: random.random_range(0..=3),
            clients: random.random_range(1..=3),
            conditions,
            steps: Vec::new(),
            disaster: Disaster::choose(random, managers),
        };

        // Some defects show only with a single fault, and others only with several.
        let trouble = Duration::from_secs(random.random_range(20..90));
        for _ in 0..random.random_range(1..=14) {
            let step = plan.choose_step(random, trouble);
            if plan.allows(&step) {
                plan.steps.push(step);
            }
        }
        if random.random_bool(0.15) {
            plan.add_lagging_leader(random);
        }
        if random.random_bool(0.2) {
            for host in 0..plan.hosts() {
                let step = plan.choose_step(random, trouble);
                plan.steps.push(Step {
                    host: Some(host),
                    fault: Fault::Upgrade,
                    ..step
                });
            }
        }

        plan
    }

    /// Kills the leader while its disk is far behind those of the others. Chance alone seldom does this.
    fn add_lagging_leader(&mut self, random: &mut StdRng) {
        let slow = Step {
            at: millis(random, 5_000),
            lasts: Duration::from_secs(20),
            host: None,
            fault: Fault::SlowDisk(millis(random, 4_000)),
        };
        let kill = Step {
            at: slow.at + millis(random, 20_000),
            fault: Fault::Kill,
            ..slow
        };
        self.steps.extend([slow, kill]);
    }

    /// Returns whether nodes may lose the roles that they had at first.
    fn changes_roles(&self) -> bool {
        self.has(Fault::OtherRole)
            || matches!(
                self.disaster,
                Some(Disaster::LostMajority | Disaster::Restore)
            )
    }

    fn hosts(&self) -> usize {
        self.managers + self.workers
    }

    fn has(&self, fault: Fault) -> bool {
        self.steps.iter().any(|step| step.fault == fault)
    }

    fn choose_step(&self, random: &mut StdRng, trouble: Duration) -> Step {
        let longest_ms = pick(random, &[1_000, 10_000, 10_000, 40_000]);
        let mut step = Step {
            at: trouble.mul_f64(random.random()),
            lasts: millis(random, longest_ms),
            host: random
                .random_bool(0.6)
                .then(|| random.random_range(0..self.hosts())),
            fault: Fault::choose(random, self.hosts()),
        };

        // One fault often leads to the next on the same host.
        if let Some(cause) = self.steps.last().filter(|_| random.random_bool(0.4)) {
            step.at = cause.at + cause.lasts.mul_f64(random.random());
            step.host = cause.host;
        }

        step
    }

    /// Returns whether a cluster can survive this step, too. Each node needs one manager that has kept its
    /// address and its role.
    fn allows(&self, step: &Step) -> bool {
        let is_worker = step.host.is_some_and(|host| host >= self.managers);
        let changes = self
            .steps
            .iter()
            .filter(|one| matches!(one.fault, Fault::Move | Fault::OtherRole));
        let one_stays = changes.count() + 1 < self.managers;
        match step.fault {
            Fault::Move => is_worker || one_stays || self.hosts() == 1,
            Fault::OtherRole => (is_worker || one_stays) && !self.has(Fault::OtherRole),
            _ => true,
        }
    }
}

impl Fault {
    fn choose(random: &mut StdRng, hosts: usize) -> Self {
        let link = Link {
            delay: millis(random, 300),
            loss: random.random_range(0.0..0.1),
        };
        let faults = [
            Self::Distance(link),
            Self::Cut(random.random_range(0..hosts)),
            Self::Mute,
            Self::Deaf,
            Self::Isolate,
            Self::Reset,
            Self::SlowDisk(millis(random, 400)),
            Self::SlowDisk(millis(random, 4_000)),
            Self::StalledDisk,
            Self::FullDisk,
            Self::FailedSync,
            Self::ClockStep(random.random_range(-40_000..40_000)),
            Self::ClockDrift(random.random_range(-50_000..50_000)),
            Self::ClockDrift(-1_000_000),
            Self::Kill,
            Self::Kill,
            Self::PowerCut,
            Self::PowerCut,
            Self::Blackout,
            Self::Stop,
            Self::Suspend,
            Self::Move,
            Self::OtherRole,
            Self::Crash,
        ];
        pick(random, &faults)
    }
}

impl Disaster {
    fn choose(random: &mut StdRng, managers: usize) -> Option<Self> {
        let file = pick(
            random,
            &[
                "node.json",
                "cluster/certificates/node.pem",
                "certificates/raft-kek",
            ],
        );
        let mut disasters = vec![Self::Absence, Self::MissingFile(file), Self::Restore];
        if managers > 1 {
            disasters.extend([
                Self::FlippedBits,
                Self::LostPages,
                Self::LostHost,
                Self::LostMajority,
            ]);
        }
        random.random_bool(0.6).then(|| pick(random, &disasters))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_kind_of_fault_and_disaster_happens() {
        let mut faults = HashSet::new();
        let mut disasters = HashSet::new();
        for seed in 0..100 {
            let plan = Plan::new(&mut StdRng::seed_from_u64(seed));
            faults.extend(plan.steps.iter().map(|step| discriminant(&step.fault)));
            disasters.extend(plan.disaster.as_ref().map(discriminant));
        }

        assert_eq!((faults.len(), disasters.len()), (21, 7));
    }
}
