//! Known defects that the simulation plants, one at a time, to prove that it finds them.
//!
//! Only the simulation is built with the feature `flaws`. In every other program,
//! [`Flaw::is_planted`] is the constant `false`, and the compiler removes the defective code.

use std::sync::OnceLock;

static PLANTED: OnceLock<Flaw> = OnceLock::new();

macro_rules! flaws {
    ($($(#[$description:meta])* $name:ident,)*) => {
        /// A defect that an earlier release had, or one that users of Swarm have reported.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Flaw {
            $($(#[$description])* $name,)*
        }

        impl Flaw {
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

flaws! {
    /// A node keeps an address that its host has lost.
    FixedAddress,
    /// A heartbeat has 50 ms for its answer, whatever the distance.
    HastyHeartbeat,
    /// A vote has 150 ms for its answer, whatever the disk.
    HastyVote,
    /// The time of a manager never steps back, even after its clock was hours ahead.
    TimeStaysAhead,
    /// A manager cannot renew a certificate that has run out.
    ExpiredManager,
    /// A start without the node's certificate deletes the folder of the cluster.
    MissingFileErases,
    /// The stored commit position may lie beyond the end of the log.
    CommitBeyondLog,
    /// A restored store continues with the version of the backup, which agents refuse.
    RestoredVersion,
    /// A demoted manager stays in the raft group and counts for the majority (Swarm: quorum loss).
    DemotedMemberCounts,
    /// A manager with a damaged log never takes part again (swarmkit#2959).
    DamageStays,
    /// Entries are acknowledged before they are on the disk (Swarm: log shorter than the commit).
    UnsyncedLog,
    /// A worker cannot renew a certificate that has run out (moby#24132).
    ExpiredWorker,
    /// A new certificate is not valid yet on a node whose clock is behind (moby#25112).
    NoBackdating,
    /// The task of a lost node is replaced without being stopped (moby#27382).
    DoubledTasks,
    /// Containers keep running if their tasks were deleted while the agent was away (moby#39028).
    OrphanedContainers,
    /// The tasks of a lost node are never replaced (moby#32416).
    LostTasks,
    /// A node that was down stops its tasks, although nothing has replaced them.
    StopsOnReturn,
    /// The allocator does not know the virtual addresses of services (moby#33795).
    ForgottenVips,
    /// Endpoints stay on a node if they were removed while it was disconnected (Swarm: stale DNS).
    StaleEndpoints,
    /// A failed change of a node's networks is not repeated (Swarm: no convergence).
    NoNetworkRepair,
    /// The load balancer sends requests to tasks of lost nodes (Swarm: requests to dead tasks).
    DeadBackends,
    /// Terminated tasks are never deleted (Swarm: memory growth).
    EndlessHistory,
    /// Waiting tasks are placed only when their service gets a new task (moby#32999).
    MissedWakeUp,
    /// A manager answers reads without asking the leader.
    StaleReads,
    /// A node is down as soon as it is suspect.
    HastyDown,
    /// Restarts and new replicas get the spec of a failed update (nomad#6864).
    SpreadingFailure,
    /// The scheduler ignores where the volumes of a slot are (moby#25446).
    ForgottenVolumes,
    /// Completed tasks of jobs run again after a change of the leader (moby#53632).
    ForgottenCompletions,
    /// A drain stops all tasks of its node at once (moby#34139).
    HastyDrain,
    /// A task starts without waiting for the current copy of its volume.
    EmptyStart,
    /// A promotion opens the newest standby copy of each volume, although another volume lacks that point.
    MixedPoints,
    /// A backup that lacks a part displaces the last complete one.
    IncompleteDisplaces,
    /// A message leaves its outbox although the receiver has refused it.
    LostMessage,
    /// A target counts as sound although a check has found it damaged.
    IgnoredDamage,
    /// A node that boots alone starts a task whose end it has reported (nomad#1795).
    RevivedTask,
    /// A node that boots alone starts a task whose volume has a standby copy.
    BootsBesideStandby,
    /// The managers ignore the unnamed volumes and the binds that nodes find.
    ForgottenData,
    /// A start-first update starts the new task beside the old one, although both write the same data.
    SecondWriter,
}

impl Flaw {
    /// Plants this defect in the whole process. Returns false if the program was built without the
    /// feature `flaws`, or has another defect already.
    pub fn plant(self) -> bool {
        cfg!(feature = "flaws") && PLANTED.set(self).is_ok()
    }

    #[inline]
    pub fn is_planted(self) -> bool {
        cfg!(feature = "flaws") && PLANTED.get() == Some(&self)
    }
}
