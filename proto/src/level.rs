//! Levels number the formats and rules of a cluster: its files, its messages, and the results of its log
//! entries. A release supports its own level and all lower ones.

/// The level of release 485eb5d. Files and messages without a number have this level.
pub const FIRST_LEVEL: u32 = 1;
/// The level of this release.
pub const LEVEL: u32 = 5;
/// The level of the previous release. No node works beside older ones.
pub const OLDEST_LEVEL: u32 = 5;

/// Returns the release of a node that supports the levels up to `level`; `None` for a later release than this one.
/// Nodes report no release, and a held level could not store one.
pub const fn release_of(level: u64) -> Option<&'static str> {
    match level {
        1 => Some("0.1"),
        2 => Some("0.2"),
        3 => Some("0.3"),
        4 => Some("0.4"),
        5 => Some("0.5"),
        _ => None,
    }
}

/// Stored fields, messages or rules that older releases lack. Ask `Store::allows` before the managers use a
/// feature, and `Node::supports` before an agent has to understand it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Descriptions of nodes name their level, and whether the node exchanges images.
    NodeLevels,
    /// The cluster stores its last recovery.
    Recoveries,
    /// Services store credentials for their registry.
    RegistryAuth,
    /// Services store the times of their images, the reason of a rollback, and `lone_amount`.
    ServiceDetails,
    /// Networks store whether their MTU is that of the path.
    PathMtu,
    /// Templates may use the whole language of Go's templates.
    TemplateLanguage,
    /// A stop-first update keeps the old task until the new one is prepared.
    PreparedUpdates,
    /// The status of a task stores a typed cause.
    Causes,
    /// A silent node is suspect before it is down, and the cluster stores the time in between.
    SuspectNodes,
    /// Slots return to the nodes that have their volumes.
    VolumeAffinity,
    /// The store has the tags of images that are in no registry, and nodes keep copies of these images.
    ClusterImages,
    /// Nodes report their own subnets, and problems of their data path and published ports.
    HostNetworks,
    /// Overlay networks can have several IPv4 subnets, and an IPv6 subnet.
    Subnets,
    /// Published ports can keep the client's address, and be open on some addresses only.
    PortOptions,
    /// The root certificate can be replaced, and external CAs can sign for it.
    RootRotation,
    /// The cluster stores join tokens with limits and labels.
    LimitedTokens,
    /// The leader removes workers that stay down.
    NodeRemoval,
    /// Nodes offer generic resources by name, and tasks store the names that they got.
    NamedResources,
    /// Services can have devices, privileges, limits of disks and bandwidth, volume plugins, all options of
    /// mounts, and the log drivers `gelf` and `fluentd`.
    HostOptions,
    /// Drains move tasks in order, and services have canaries, pauses, rebalancing and a history.
    Rollouts,
    /// Services can be jobs, and jobs can have schedules. Agents need not know this.
    Jobs,
    /// The cluster has macvlan networks and bridges, of which each node creates its own instance.
    NodeLocalNetworks,
    /// Managers encrypt their keys with the unlock key of the cluster.
    Autolock,
    /// The store has stacks, and the leader deploys them. Agents need not know this.
    Stacks,
    /// Overlay networks can be encrypted, and the store has each node's end of the tunnel.
    Encryption,
    /// Agents open byte streams at the request of a manager.
    NodeStreams,
    /// The cluster stores users with roles, and their CA. Agents need not know this.
    Users,
    /// Nodes report a disk that is nearly full.
    DiskPressure,
    /// Nodes report the address of their metrics.
    MetricsDiscovery,
    /// Nodes list the software in their images, and managers share advisories.
    Scans,
    /// The cluster stores a policy for images, and nodes apply it to plain containers.
    ImagePolicy,
    /// Managers accept a stream of entries.
    EntryStreams,
    /// Managers compare digests of their stores.
    Digests,
    /// Services store their proven spec, and scaling leaves an update alone.
    ProvenSpecs,
    /// Tasks report whether they listen, and new tasks wait for that.
    Listening,
    /// Tasks can keep running for a while after they have left DNS and the load balancers.
    StopDelay,
    /// A task that ends together with its node has not failed.
    Interruptions,
    /// A node that was down keeps the tasks whose replacements have not started.
    ReturningNodes,
    /// The store knows the named local volumes, and nodes move them.
    Volumes,
    /// Volumes have backups and standby copies.
    Backups,
    /// Overlay networks get further subnets while tasks run, and take addresses back from lost nodes.
    Growth,
    /// Services have routes with certificates, and their requests promote canaries and scale them.
    Routes,
    /// The store has problems and their receivers, and jobs have a timeout.
    Problems,
    /// The removed services of a stack stop in the reverse order of their dependencies.
    StopOrder,
    /// An old task that is starting or restarting stays while its successor has no node.
    BlockedUpdates,
    /// An imported service keeps the tasks that had ended in Docker from starting.
    EndedTasks,
    /// The cluster stores the retention of backups that an admin has set for a service.
    RetentionFloors,
    /// Routes take the PROXY protocol and leave other nodes to another proxy, and orders wait by their cause.
    Edge,
    /// The password of a backup target can change.
    PasswordChanges,
    /// Services store that their routed requests fail, and revisions that they have brought such failures.
    SiteFailures,
    /// Routes can be sticky, and can be limited to subnets and users. Agents need not know this.
    RouteOptions,
    /// The store itself keeps a service from losing its secrets and configs.
    GuardedPayloads,
    /// The store knows the repositories of backups with their damage, and the protection and losses of each volume.
    SoundBackups,
    /// Nodes restart and boot tasks without a manager, and take their tasks out of service before a shutdown.
    Alone,
    /// Nodes report their ailments, and keep the logs of deleted tasks.
    Upkeep,
    /// Revisions have notes, and the cluster serves the dashboard and opens the port for users.
    Teams,
}

impl Feature {
    /// Returns the level that introduced the feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::NodeLevels
            | Self::Recoveries
            | Self::RegistryAuth
            | Self::ServiceDetails
            | Self::PathMtu
            | Self::TemplateLanguage
            | Self::PreparedUpdates => 2,
            Self::Causes
            | Self::SuspectNodes
            | Self::VolumeAffinity
            | Self::ClusterImages
            | Self::Subnets
            | Self::PortOptions
            | Self::RootRotation
            | Self::LimitedTokens
            | Self::NodeRemoval
            | Self::NamedResources
            | Self::HostOptions
            | Self::Jobs
            | Self::NodeLocalNetworks
            | Self::Autolock
            | Self::Encryption
            | Self::Stacks
            | Self::HostNetworks
            | Self::NodeStreams
            | Self::Users
            | Self::DiskPressure
            | Self::MetricsDiscovery
            | Self::Scans
            | Self::ImagePolicy
            | Self::EntryStreams
            | Self::Rollouts => 3,
            Self::Digests
            | Self::ProvenSpecs
            | Self::Listening
            | Self::StopDelay
            | Self::Interruptions
            | Self::ReturningNodes
            | Self::Volumes
            | Self::Backups
            | Self::Growth
            | Self::Routes
            | Self::Problems
            | Self::StopOrder => 4,
            Self::BlockedUpdates
            | Self::EndedTasks
            | Self::RetentionFloors
            | Self::Edge
            | Self::PasswordChanges
            | Self::SiteFailures
            | Self::RouteOptions
            | Self::GuardedPayloads
            | Self::SoundBackups
            | Self::Alone
            | Self::Upkeep
            | Self::Teams => 5,
        }
    }

    /// Returns whether a cluster or a node of this level has the feature.
    pub const fn is_in(self, level: u32) -> bool {
        self.level() <= level
    }
}

/// A newer release has written a file or a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a newer release of Shoal wrote it in format {found}, but this release reads only formats up to \
     {known}: install the newer release"
)]
pub struct NewerFormat {
    pub found: u32,
    pub known: u32,
}

/// Fails if a reader of the formats up to `known` cannot read the format `found`.
pub const fn check_format(found: u32, known: u32) -> Result<(), NewerFormat> {
    if found > known {
        return Err(NewerFormat { found, known });
    }
    Ok(())
}

/// The release of a node is too old for a manager of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has level {needed}, but the release of Shoal on the node supports only level \
     {supported}: upgrade the node, or use it as a worker"
)]
pub struct LevelTooLow {
    pub supported: u32,
    pub needed: u32,
}

/// Fails if a node cannot be a manager of a cluster with the level `needed`. `supported` is 0 if the node
/// names no level.
pub fn check_manager(supported: u32, needed: u32) -> Result<(), LevelTooLow> {
    let supported = supported.max(FIRST_LEVEL);
    if supported < needed {
        return Err(LevelTooLow { supported, needed });
    }
    Ok(())
}
