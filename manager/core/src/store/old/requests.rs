//! The table that refuses the requests that the level of the cluster lacks.
//!
//! ## Design notes
//! The leader asks before it plans a request. A follower asks before it forwards one, because an older leader could not
//! even decode it. The API asks for the routes that read such objects (`deploy/api/src/old.rs`). Scripts read the
//! messages, so each keeps its wording.

use shoal_proto::backup::BackupRequest;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::HOLD_LEVEL;
use shoal_proto::level::Feature;
use shoal_proto::problem::ProblemRequest;

use self::Need::{Named, Worded};
use crate::store::Store;

/// A feature that a request needs, and the refusal without it.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    /// The usual refusal, which begins with this name of the request.
    Named(Feature, &'static str),
    Worded(Feature, ErrorKind, &'static str),
}

pub const IMAGES: Need = Worded(
    Feature::ClusterImages,
    ErrorKind::Conflict,
    "the cluster does not track images until all managers are upgraded",
);
const JOBS: Need = Worded(
    Feature::Jobs,
    ErrorKind::InvalidArgument,
    "jobs are available only after all managers are upgraded",
);
pub const ROLLOUTS: Need = Worded(
    Feature::Rollouts,
    ErrorKind::Conflict,
    "this command needs level 3 of the cluster: upgrade all managers",
);
const AUTOLOCK: Need = Worded(
    Feature::Autolock,
    ErrorKind::Conflict,
    "autolock is not available until all managers are upgraded",
);
const ROOT: Need = Named(Feature::RootRotation, "a change of the root certificate");
pub const STACKS: Need = Named(Feature::Stacks, "a stack");
const TOKENS: Need = Named(Feature::LimitedTokens, "a limited join token");
const USERS: Need = Named(Feature::Users, "a user");

pub const BACKUPS: Need = Named(Feature::Backups, "backing up volumes");
const DECISIONS: Need = Named(Feature::Routes, "deciding by the load");
pub const HOSTS: Need = Named(Feature::Routes, "a host for routes");
const KEPT_VOLUMES: Need = Named(Feature::Volumes, "keeping volumes in a drain");
pub const PROBLEMS: Need = Named(Feature::Problems, "muting a problem");
const RECEIVERS: Need = Named(Feature::Problems, "a receiver");
pub const ROUTES: Need = Named(Feature::Routes, "a route");
const SUBNETS: Need = Named(Feature::Growth, "a further subnet");
pub const VOLUMES: Need = Named(Feature::Volumes, "managing the volumes of all nodes");

pub const IMPORTS: Need = Named(Feature::EndedTasks, "the import of ended tasks");
pub const PASSWORDS: Need = Named(Feature::PasswordChanges, "changing a target's password");
const NEW_PROBLEMS: Need = Named(Feature::Upkeep, "muting this kind of problem");
pub const SESSIONS: Need = Named(Feature::Teams, "a session of the dashboard");
const SITES: Need = Named(Feature::SiteFailures, "judging a site");
pub const SOUNDNESS: Need = Named(Feature::SoundBackups, "this command about backups");

/// The match names every request, so a new one does not compile without its row.
fn needs_of(request: &ControlRequest) -> &'static [Need] {
    use ControlRequest as R;

    match request {
        R::StoreTag(_) | R::ReportImages { .. } => &[IMAGES],
        R::RunJob { .. } => &[JOBS],
        R::DrainNode {
            keeps_volumes: true,
            ..
        } => &[ROLLOUTS, KEPT_VOLUMES],
        R::DrainNode { .. } | R::SteerService { .. } => &[ROLLOUTS],
        R::DeployStack(_) | R::RollbackStack { .. } | R::RemoveStack(_) => &[STACKS],
        R::CreateJoinToken { .. } | R::RemoveJoinToken(_) => &[TOKENS],
        R::CreateUser { user, .. } if !user.spec.hosts.is_empty() => &[USERS, HOSTS],
        R::GrantHosts { hosts, .. } if !hosts.is_empty() => &[USERS, HOSTS],
        R::CreateUser { .. } | R::GrantHosts { .. } | R::RemoveUser(_) => &[USERS],
        R::ChangeSessions { .. } => &[SESSIONS],
        R::UpdateCluster { root: Some(_), .. } => &[ROOT],
        R::Backups(BackupRequest::Password { .. }) => &[BACKUPS, PASSWORDS],
        R::Backups(BackupRequest::Accept { .. } | BackupRequest::Finding { .. }) => {
            &[BACKUPS, SOUNDNESS]
        }
        R::Backups(_) => &[BACKUPS],
        R::JudgeCanaries(_) | R::Autoscale { .. } => &[DECISIONS],
        R::JudgeSite { .. } => &[SITES],
        R::Problems(ProblemRequest::Mute { problem, .. }) if problem.kind.is_of_level_5() => {
            &[PROBLEMS, NEW_PROBLEMS]
        }
        R::Problems(_) => &[PROBLEMS],
        R::Receivers(_) => &[RECEIVERS],
        R::Certificates(_) => &[ROUTES],
        R::AddSubnets { .. } => &[SUBNETS],
        R::MoveVolume { .. }
        | R::CancelVolumeMove(_)
        | R::UseVolume { .. }
        | R::ForgetVolume(_) => &[VOLUMES],
        R::ImportService { .. } => &[IMPORTS],
        // Specs also come from stacks and rollbacks, so their validation asks `specs`.
        R::CreateService(_)
        | R::UpdateService { .. }
        | R::RollbackService { .. }
        | R::CreateNetwork(_)
        | R::UpdateCluster { .. }
        | R::RemoveService(_)
        | R::RemoveNetwork(_)
        | R::CreateSecret(_)
        | R::UpdateSecret { .. }
        | R::RemoveSecret(_)
        | R::CreateConfig(_)
        | R::UpdateConfig { .. }
        | R::RemoveConfig(_)
        | R::UpdateNode { .. }
        | R::RemoveNode { .. }
        | R::Attach { .. }
        | R::Detach { .. }
        | R::ReportVolumes { .. }
        | R::Report(_) => &[],
    }
}

/// Fails if the level of the cluster lacks a request, or a part of it.
pub fn check(store: &Store, request: &ControlRequest) -> Result<(), Failure> {
    meet(store, needs_of(request))?;
    let (
        ControlRequest::UpdateCluster {
            spec,
            root,
            rotate_unlock_key,
            ..
        },
        Some(cluster),
    ) = (request, store.cluster())
    else {
        return Ok(());
    };

    if spec.auto_lock_managers && (cluster.unlock_key.is_empty() || *rotate_unlock_key) {
        meet(store, &[AUTOLOCK])?;
    }
    match root {
        Some(root) if root.certificate_pem != cluster.root_ca.certificate_pem => {
            check_rotation(store)
        }
        _ => Ok(()),
    }
}

/// Fails with the refusal of the first need that the level of the cluster lacks.
pub fn meet(store: &Store, needs: &[Need]) -> Result<(), Failure> {
    needs.iter().try_for_each(|need| match *need {
        Named(feature, wish) => store.require(feature, wish),
        Worded(feature, ..) if store.allows(feature) => Ok(()),
        Worded(_, kind, message) => Err(Failure::new(kind, message)),
    })
}

/// Fails if a node has a release that would not ask for a new certificate.
fn check_rotation(store: &Store) -> Result<(), Failure> {
    let mut described = store.nodes().filter(|node| node.description.is_some());
    match described.find(|node| !node.supports(Feature::RootRotation)) {
        None => Ok(()),
        Some(node) => Err(Failure::conflict(format!(
            "cannot rotate the root certificate: node {} does not support level {}. Upgrade or remove all such nodes",
            store.node_name(node.id),
            Feature::RootRotation.level()
        ))),
    }
}

impl Store {
    /// Fails unless the cluster [allows](Self::allows) a feature. `wish` names the user's request.
    pub fn require(&self, feature: Feature, wish: &str) -> Result<(), Failure> {
        if self.allows(feature) {
            return Ok(());
        }

        let level = feature.level();
        let mut message =
            format!("{wish} needs level {level} of the cluster: upgrade all managers");
        if self.holds_level() {
            message = format!("{message}, and set {HOLD_LEVEL}=false");
        }
        Err(Failure::conflict(message))
    }
}
