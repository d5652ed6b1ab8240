//! The table of all kinds of trouble. Scripts rely on the names in the views, so a name never changes.
//!
//! The comment of a kind is its text in the manual; `SHOAL_BLESS=1` lets a test write the table there.

use shoal_proto::object::problem;

use crate::report::diagnosis::Kind as Why;
use crate::report::doctor::Check;
use crate::report::health::Condition as Health;
use crate::report::health::Urgency::{self, Bad, Warn};
use crate::report::metrics::Metric;

/// The urgency of a kind, and its name in each view. A view with `None` does not name the kind.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub urgency: Urgency,
    pub problem: problem::Kind,
    /// The state of the service or node. Each state has the urgency with which it was released.
    pub health: Option<Health>,
    /// The finding of `service why`, which explains the troubles of tasks slot by slot instead.
    pub why: Option<Why>,
    pub doctor: Option<Check>,
    /// The kind among the `Problems` of `node inspect`.
    pub node: Option<&'static str>,
    /// The metric besides `shoal_problem`.
    pub metric: Option<Metric>,
}

macro_rules! kinds {
    ($($(#[doc = $text:literal])+
       $kind:ident = $urgency:ident, $problem:ident $(, $view:ident: $name:expr)+;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind {
            $($(#[doc = $text])+ $kind,)*
        }

        impl Kind {
            #[cfg(test)]
            pub(super) const ALL: &[(Self, &str)] = &[$((Self::$kind, concat!($($text),+))),*];

            pub const fn row(self) -> &'static Row {
                match self {
                    $(Self::$kind => &const {
                        Row { $($view: Some($name),)+ ..Row::new($urgency, problem::Kind::$problem) }
                    },)*
                }
            }
        }
    };
}

impl Row {
    const fn new(urgency: Urgency, problem: problem::Kind) -> Self {
        Self {
            urgency,
            problem,
            health: None,
            why: None,
            doctor: None,
            node: None,
            metric: None,
        }
    }
}

kinds! {
    /// Tasks are missing, and one has failed, cannot start, or gets no replacement. A task that hangs counts after two
    /// minutes, in a pull after 15, and in its health check after the start period and the retries.
    TasksMissing = Warn, Replicas, health: Health::Degraded, doctor: SERVICE_DEGRADED;
    /// Tasks are missing, and none runs.
    AllTasksMissing = Bad, Replicas, health: Health::Down, doctor: SERVICE_DOWN;
    /// The tasks of a slot have crashed twice within five minutes. It is over when the slot has been quiet for as long
    /// as the loop has lasted, at most five minutes, and 30 s more.
    CrashLoop = Warn, CrashLoop, health: Health::Restarting, doctor: SERVICE_DEGRADED;
    /// Tasks keep crashing, and some are missing now.
    CrashLoopDegraded = Warn, CrashLoop, health: Health::Degraded, doctor: SERVICE_DEGRADED;
    /// Tasks keep crashing, and none runs.
    CrashLoopDown = Bad, CrashLoop, health: Health::Down, doctor: SERVICE_DOWN;
    /// The kernel has killed three processes of a running task at the task's own
    /// [memory limit](../machines/memory.md#when-the-kernel-kills) within an hour. It is over after an hour without a
    /// kill, or when the task is replaced.
    Starving = Warn, MemoryLimit, health: Health::Degraded, why: Why::OutOfMemory, doctor: SERVICE_MEMORY;
    /// At least a tenth of at least 20 routed requests have [failed](../monitor/failing-sites.md) for a minute.
    SiteFailing = Bad, Requests, health: Health::Failing, why: Why::Requests, doctor: SERVICE_FAILING;
    /// Running tasks have refused every routed connection for 30 s.
    SiteRefusing = Bad, Requests, health: Health::Failing, why: Why::Requests, doctor: SERVICE_FAILING;

    /// An update has failed, and is paused. The next change of the service ends each problem of an update.
    UpdateFailed = Bad, Update, health: Health::UpdateFailed, why: Why::UpdatePaused, doctor: UPDATE_FAILED;
    /// A failed update is being rolled back.
    RollingBack = Warn, Update, health: Health::RollingBack, why: Why::RolledBack, doctor: UPDATE_UNDONE;
    /// A failed update was rolled back.
    RolledBack = Warn, Update, health: Health::RolledBack, why: Why::RolledBack, doctor: UPDATE_UNDONE;
    /// A task of an update finds no node, or does not move on.
    UpdateStuck = Warn, Update, health: Health::UpdateStuck, doctor: UPDATE_UNDONE;
    /// An update is stuck, and no task runs.
    UpdateStuckDown = Bad, Update, health: Health::UpdateStuck, doctor: UPDATE_FAILED;

    /// A run of a [job](../applications/jobs.md) has failed or keeps failing, and none has completed since.
    JobFailed = Bad, JobFailed, health: Health::Failed, why: Why::JobFailed, doctor: JOB_FAILED,
        metric: Metric::JobFailed;
    /// A run makes the schedule skip times.
    JobSkipping = Bad, JobStuck, health: Health::Stuck, why: Why::JobStuck, doctor: JOB_FAILED;
    /// The tasks of a run cannot start.
    JobHindered = Bad, JobStuck, health: Health::Stuck, doctor: JOB_FAILED;

    /// The cluster has no leader. Only a [heartbeat](../monitor/notifications.md#notice-a-dead-cluster) can tell you.
    NoLeader = Bad, NoLeader, doctor: Check::own("no-leader");
    /// A manager is missing, and one more would stop the cluster.
    Majority = Warn, Majority, doctor: MAJORITY;
    /// A manager has [another state](../data/backup.md#managers-that-differ) than the leader.
    Diverged = Bad, Diverged, health: Health::Diverged, doctor: Check::own("manager-diverged");
    /// The other managers cannot reach a manager.
    Unreachable = Bad, NodeLost, health: Health::Unreachable, doctor: NODE_DOWN;
    /// A node is down, and is no drained worker.
    NodeDown = Bad, NodeLost, health: Health::Down, doctor: NODE_DOWN;
    /// A node is silent, but not down yet.
    NodeSilent = Warn, NodeLost, health: Health::Impaired, node: "suspect";
    /// [Two machines](../machines/sick-nodes.md#two-machines-with-one-identity) use the identity of a node.
    Twin = Warn, Twin, health: Health::Impaired, node: "twin", doctor: NODE_SICK;
    /// A [test write](../machines/sick-nodes.md#a-disk-that-takes-no-writes) to the disk of a node fails.
    Unwritable = Bad, Unwritable, health: Health::Impaired, node: "unwritable", doctor: NODE_SICK;
    /// The [disk](../operate/disk-space.md) of a node has too few bytes or inodes left for new tasks.
    Disk = Warn, Disk, health: Health::Impaired, node: "disk", doctor: Check::own("disk-full").released_as(Bad);
    /// Within the last hour, the kernel has killed a process because the node [had no memory](../machines/memory.md).
    NodeMemory = Warn, NodeMemory, health: Health::Impaired, node: "memory", doctor: NODE_SICK;
    /// A node, or its containers together, use 90 % of the possible processes. It is over at 80 %.
    Processes = Warn, Processes, health: Health::Impaired, node: "processes", doctor: NODE_SICK;

    /// A [path between nodes](../networks/node-networks.md#problems) is blocked.
    PathBlocked = Warn, NodeFault, health: Health::Impaired, node: "blocked", doctor: NODE_FAULT;
    /// A path loses large packets.
    PathNarrow = Warn, NodeFault, health: Health::Impaired, node: "mtu", doctor: NODE_FAULT;
    /// One end of a path uses IPv4, and the other IPv6.
    PathFamily = Warn, NodeFault, health: Health::Impaired, node: "family", doctor: NODE_FAULT;
    /// Another program holds a published port.
    PortTaken = Warn, NodeFault, health: Health::Impaired, node: "port", why: Why::Port, doctor: NODE_FAULT;
    /// A node cannot serve routes.
    RoutesUnserved = Warn, NodeFault, health: Health::Impaired, node: "routes", doctor: NODE_FAULT;
    /// A manager cannot open the port for users, or cannot serve the dashboard.
    AccessClosed = Warn, NodeFault, health: Health::Impaired, node: "access", doctor: NODE_FAULT;
    /// A node cannot open its tunnel, or reports the encryption key of another node.
    Encryption = Warn, NodeFault, health: Health::Impaired, node: "encryption", doctor: NODE_FAULT;
    /// Ports from before an upgrade or import [bypass a node's firewall](../networks/firewall.md#exempt-ports).
    PortsExempt = Warn, Firewall, node: "firewall", doctor: PORTS_EXEMPT;
    /// An overlay network uses 80 % of its addresses, and does not [grow](../networks/addresses.md).
    NetworkFilling = Warn, Network, doctor: NETWORK_FULL;
    /// Such a network has no free address.
    NetworkFull = Bad, Network, doctor: NETWORK_FULL.released_as(Warn);
    /// An obstacle keeps the cluster from [encrypting](../networks/encryption.md#switch-a-running-cluster) all networks.
    Unencrypted = Warn, Unencrypted, doctor: UNENCRYPTED;

    /// A task waits for a [volume](../data/volumes.md) that is missing, ambiguous, or on a node that the task
    /// cannot use.
    DataAwaited = Bad, DataAwaited, health: Health::Degraded, why: Why::Volume, doctor: VOLUME_AWAITED;
    /// A service runs without data that it has left on another node or under a former name, until `volume use`, `volume forget` or
    /// `volume rm` settles it.
    DataLeft = Warn, DataLeft, health: Health::DataLeft, why: Why::DataLeft, doctor: VOLUME_LEFT;
    /// A [failover](../data/standby-copies.md#failover) has lost the last writes, until `backup accept`.
    WritesLost = Warn, DataLeft, health: Health::DataLeft, why: Why::DataLeft, doctor: WRITES_LOST;
    /// The last move of a volume has failed, or a drain or a constraint needs a move that cannot begin.
    MoveFailed = Warn, Move, health: Health::MoveFailed, why: Why::VolumeMove, doctor: VOLUME_MOVE;

    /// A [backup](../data/volume-backups.md) has failed, old ones cannot be removed, or a check cannot run.
    BackupFailed = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_FAILED,
        metric: Metric::BackupProblems("failed");
    /// A backup is three hours late.
    BackupLate = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_FAILED,
        metric: Metric::BackupProblems("late");
    /// A check or a restore has found a target [damaged](../data/check-backups.md).
    BackupDamaged = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_UNSOUND,
        metric: Metric::BackupProblems("damaged");
    /// The folder of a target is out of reach, or its repository was replaced or repaired, or has lost a last backup.
    BackupMissing = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_UNSOUND,
        metric: Metric::BackupProblems("missing");
    /// Data is empty or unsaved, until `backup accept`; or a pipe can hide a failed dump.
    BackupGap = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_GAP,
        metric: Metric::BackupProblems("gap");
    /// A volume has lost its backups or standby copies without a request, until `backup accept`.
    ProtectionEnded = Bad, Backup, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_GAP,
        metric: Metric::BackupProblems("ended");
    /// One node has both the data of a service and its backups.
    BackupOnOwnNode = Warn, BackupNode, health: Health::Unprotected, why: Why::Backup, doctor: BACKUP_NODE,
        metric: Metric::BackupProblems("own-node");
    /// A [standby copy](../data/standby-copies.md) has failed, is late, has no node, or cannot be promoted.
    Standby = Warn, Standby, health: Health::Unprotected, why: Why::Backup, doctor: STANDBY_COPY,
        metric: Metric::BackupProblems("standby");
    /// A [restored cluster](../data/volume-backups.md#bring-a-whole-site-back) waits for
    /// `shoal swarm restore --confirm`.
    Unconfirmed = Warn, Unconfirmed, health: Health::Unconfirmed, doctor: RESTORE_UNCONFIRMED,
        metric: Metric::BackupProblems("unconfirmed");

    /// A host needs a [certificate](../sites/https-certificates.md) from an authority whose terms nobody has agreed to.
    Terms = Bad, Certificate, health: Health::NeedsCertificate, why: Why::Certificate, doctor: ROUTE_TERMS;
    /// Such a host still has a valid certificate.
    TermsForRenewal = Warn, Certificate, health: Health::NeedsCertificate, why: Why::Certificate,
        doctor: ROUTE_TERMS.released_as(Bad);
    /// The first order for a host has failed, or its certificate has expired.
    NoCertificate = Bad, Certificate, health: Health::NeedsCertificate, why: Why::Certificate,
        doctor: ROUTE_CERTIFICATE;
    /// A renewal has failed.
    NotRenewed = Warn, Certificate, health: Health::NeedsCertificate, why: Why::Certificate, doctor: ROUTE_RENEWAL;
    /// An own certificate has expired, or is useless.
    OwnCertificateInvalid = Bad, Certificate, health: Health::NeedsCertificate, why: Why::Certificate,
        doctor: ROUTE_CERTIFICATE.restarting();
    /// An own certificate is in the last fifth of its life, and ends within 30 days.
    OwnCertificateEnding = Warn, Certificate, health: Health::NeedsCertificate, why: Why::Certificate,
        doctor: ROUTE_RENEWAL.restarting();

    /// Two deliveries in a row to a receiver have failed.
    Receiver = Warn, Receiver, doctor: RECEIVER;
}

// The checks of the doctor. Several kinds may share one.
macro_rules! checks {
    ($($name:ident = $constructor:ident($id:literal $(, $flag:ident)?), $message:literal;)*) => {
        $(const $name: Check = Check::$constructor($id, $message)$(.$flag())?;)*
    };
}

checks! {
    SERVICE_DOWN = of_problem("service-down"), "a service has no running task";
    SERVICE_DEGRADED = of_problem("service-degraded"), "a service lacks tasks, or they keep crashing";
    SERVICE_MEMORY = of_problem("service-memory"), "the memory limit of a service is too low for its processes";
    SERVICE_FAILING = of_problem("service-failing"), "the routed requests of a service fail";
    UPDATE_FAILED = of_problem("update-failed"), "an update has failed, and was not taken back";
    UPDATE_UNDONE = of_problem("update-undone"), "a service does not run its last update";
    JOB_FAILED = of_problem("job-failed"), "a job fails, or is stuck";
    MAJORITY = of_problem("majority-at-risk"),
        "the loss of one more manager stops the cluster: bring the missing ones back";
    NODE_DOWN = of_problem("node-down"), "a node is down, or the other managers cannot reach it";
    NODE_SICK = of_problem("node-sick"), "a node cannot write, lacks memory or processes, or has a twin";
    NODE_FAULT = of_problem("node-fault"), "a node cannot serve a port, a route or a network";
    PORTS_EXEMPT = of_problem("ports-exempt"), "published ports bypass the firewall of a node";
    NETWORK_FULL = of_problem("network-full"),
        "an overlay network has used 80 % of its addresses, and does not grow by itself";
    UNENCRYPTED = of_problem("unencrypted"), "overlay traffic stays in clear until an obstacle is removed";
    RECEIVER = of_problem("receiver"), "messages about problems do not arrive";

    VOLUME_AWAITED = of_each("volume-awaited"), "a task waits for its volume";
    VOLUME_LEFT = of_each("volume-left", restarting),
        "a service has left data behind: return to it, or give it up with `shoal volume forget`";
    VOLUME_MOVE = of_each("volume-move", restarting),
        "a volume could not move: remove the cause, and move it again";
    BACKUP_FAILED = of_each("backup-failed"), "a backup has failed or is late";
    BACKUP_UNSOUND = of_each("backup-unsound"), "a restore from a target could fail";
    BACKUP_GAP = of_each("backup-gap"), "a service has data that is not protected";
    WRITES_LOST = of_each("writes-lost"), "a task has gone on from a standby copy, without its last writes";
    BACKUP_NODE = of_each("backup-node", restarting),
        "the loss of one node would lose both a volume and its backups";
    STANDBY_COPY = of_each("standby-copy"), "a standby copy has failed, is late, or has no node";
    RESTORE_UNCONFIRMED = of_each("restore-unconfirmed"),
        "the cluster was restored from a target, and waits to be told that this is no rehearsal";
    ROUTE_TERMS = of_each("route-terms"),
        "a host gets no certificate until an admin agrees to the authority's terms";
    ROUTE_CERTIFICATE = of_each("route-certificate"),
        "a host has no valid certificate, so its clients fail: remove the cause first";
    ROUTE_RENEWAL = of_each("route-renewal"),
        "the certificate of a host is still valid, but was not renewed: remove the cause first";
}
