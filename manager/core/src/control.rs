//! Translates requests of the control API into changes of the store.
//!
//! ## Design notes
//! Each request is checked against one snapshot of the store. Where two requests could conflict,
//! the store checks again when it applies the changes: an update carries the version it was based
//! on, a new object must not exist yet, and its name must be free. So a request can be planned on
//! any state that is at least as new as the one the client has seen.
//!
//! A deleted service or network stays in the store with `pending_delete` while its tasks stop.
//! Other objects can use its name and ports at once, but its addresses only after the last task has
//! released them.

mod attachment;
mod backups;
mod certificates;
mod cluster;
mod import;
mod node;
mod outage;
mod report;
mod requests;
mod resource;
mod resume;
mod root;
pub mod route_guards;
mod service;
mod session;
pub mod stack;
mod steering;
mod token;
mod user;
mod version;

use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::id::{
    AttachmentId, ClusterId, ConfigId, IdSource, NetworkId, NodeId, SecretId, ServiceId,
};
use shoal_proto::time::Timestamp;

pub use resource::initial_networks;
pub use token::use_token;

pub use self::outage::Outage;
use crate::cluster::images;
use crate::data::mover;
use crate::report::problems::{ledger, receivers};
use crate::store::Store;
use crate::store::change::Change;
use crate::volumes::{self, decide};
use version::check_version;

/// Facts outside the store that some requests depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Context<'a> {
    /// Time of the request.
    pub now: Timestamp,
    /// Managers that currently respond, including the leader. They determine whether a manager can
    /// be demoted.
    pub reachable_managers: &'a [NodeId],
    /// Managers with a vote in raft.
    pub voters: &'a [NodeId],
}

/// The changes that a request makes, and the response after they are applied.
#[derive(Debug, Clone, PartialEq)]
pub struct Planned {
    /// One batch, to be committed as a whole. Empty if the request changes nothing.
    pub changes: Vec<Change>,
    pub reply: Reply,
}

/// The response to a request, built after its changes are applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Done,
    /// The service, with warnings for the user.
    Service(ServiceId, Vec<String>),
    Network(NetworkId),
    Attachment(AttachmentId),
    Secret(SecretId),
    Config(ConfigId),
    Node(NodeId),
    Cluster(ClusterId),
    Stack {
        revision: u64,
        warnings: Vec<String>,
    },
}

impl Reply {
    /// Builds the response from `store`, which already contains the changes of the request. Fails
    /// if a later request has removed the object.
    pub fn resolve(&self, store: &Store) -> Result<ControlResponse, Failure> {
        let gone =
            |kind: &str| Failure::not_found(format!("the {kind} was removed in the meantime"));
        match self {
            Self::Done => Ok(ControlResponse::Done),
            Self::Service(id, warnings) => {
                let service = store.service(*id).ok_or_else(|| gone("service"))?;
                Ok(ControlResponse::Service(service.clone(), warnings.clone()))
            }
            Self::Network(id) => store
                .network(*id)
                .cloned()
                .map(ControlResponse::Network)
                .ok_or_else(|| gone("network")),
            Self::Attachment(id) => {
                let attachment = store.attachment(*id).cloned();
                attachment
                    .map(ControlResponse::Attachment)
                    .ok_or_else(|| gone("attachment"))
            }
            Self::Secret(id) => store
                .secret(*id)
                .cloned()
                .map(ControlResponse::Secret)
                .ok_or_else(|| gone("secret")),
            Self::Config(id) => store
                .config(*id)
                .cloned()
                .map(ControlResponse::Config)
                .ok_or_else(|| gone("config")),
            Self::Node(id) => store
                .node(*id)
                .cloned()
                .map(ControlResponse::Node)
                .ok_or_else(|| gone("node")),
            Self::Cluster(_) => store
                .cluster()
                .cloned()
                .map(ControlResponse::Cluster)
                .ok_or_else(|| gone("cluster")),
            Self::Stack { revision, warnings } => Ok(ControlResponse::Stack {
                revision: *revision,
                warnings: warnings.clone(),
            }),
        }
    }
}

/// Translates a request into changes. Fails if the request is invalid, conflicts with an existing
/// object, or is based on an old version.
///
/// New ids, tokens and keys come from `ids`, which therefore must be unpredictable in a real
/// cluster.
#[expect(clippy::too_many_lines, reason = "one arm for each request")]
pub fn plan_request(
    store: &Store,
    request: &ControlRequest,
    context: Context<'_>,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    crate::store::newer::requests::check(store, request)?;

    let now = context.now;
    match request {
        ControlRequest::CreateService(spec) => service::create(store, spec, ids, now),
        ControlRequest::ImportService {
            spec,
            ended,
            final_replicas,
        } => import::service(store, spec, ended, *final_replicas, ids, now),
        ControlRequest::UpdateService {
            id, version, spec, ..
        } => service::update(store, *id, *version, spec, now),
        ControlRequest::RollbackService { id, version } => {
            service::roll_back(store, *id, *version, now)
        }
        ControlRequest::RunJob { id, replace } => service::run_job(store, *id, *replace, now),
        ControlRequest::SteerService { id, steering } => {
            steering::steer(store, *id, *steering, now)
        }
        ControlRequest::RemoveService(id) => service::remove(store, *id),
        ControlRequest::DeployStack(request) => stack::deploy(store, request, ids, now),
        ControlRequest::RollbackStack {
            name,
            to,
            with_secrets,
        } => stack::roll_back(store, name, *to, *with_secrets, ids, now),
        ControlRequest::RemoveStack(name) => stack::remove(store, name, now),
        ControlRequest::CreateNetwork(spec) => resource::create_network(store, spec, ids),
        ControlRequest::RemoveNetwork(id) => resource::remove_network(store, *id),
        ControlRequest::AddSubnets { id, subnets } => resource::add_subnets(store, *id, subnets),
        ControlRequest::CreateSecret(spec) => resource::create_secret(store, spec, ids),
        ControlRequest::UpdateSecret {
            id,
            version,
            labels,
        } => resource::update_secret(store, *id, *version, labels),
        ControlRequest::RemoveSecret(id) => resource::remove_secret(store, *id),
        ControlRequest::CreateConfig(spec) => resource::create_config(store, spec, ids),
        ControlRequest::UpdateConfig {
            id,
            version,
            labels,
        } => resource::update_config(store, *id, *version, labels),
        ControlRequest::RemoveConfig(id) => resource::remove_config(store, *id),
        ControlRequest::UpdateNode { id, version, spec } => {
            node::update(store, *id, *version, spec, context)
        }
        ControlRequest::DrainNode {
            id,
            deadline,
            keeps_volumes,
        } => steering::drain(store, *id, *deadline, *keeps_volumes, now),
        ControlRequest::RemoveNode { id, force } => node::remove(store, *id, *force, now),
        ControlRequest::UpdateCluster { .. } => cluster::update(store, request, ids),
        ControlRequest::CreateJoinToken { digest, spec } => token::create(store, digest, spec, now),
        ControlRequest::RemoveJoinToken(id) => token::remove(store, id),
        ControlRequest::CreateUser { user, ca } => user::create(store, user, ca),
        ControlRequest::RemoveUser(name) => user::remove(store, name),
        ControlRequest::GrantHosts { user, hosts } => user::grant_hosts(store, user, hosts),
        ControlRequest::ChangeSessions { user, change } => {
            session::change(store, user, change, now)
        }
        // A late request may replace a newer tag. It also brings back the older stamps, so the next search repairs it.
        ControlRequest::StoreTag(tag) => Ok(one(Change::put((**tag).clone()), Reply::Done)),
        ControlRequest::ReportImages { node, reports } => {
            Ok(done(images::report::changes(store, *node, reports)))
        }
        ControlRequest::MoveVolume { id, to } => mover::start(store, *id, *to, now).map(done),
        ControlRequest::CancelVolumeMove(id) => mover::cancel(store, *id).map(done),
        ControlRequest::UseVolume { name, node } => decide::choose(store, name, *node).map(done),
        ControlRequest::ForgetVolume(id) => decide::forget(store, *id).map(done),
        ControlRequest::Backups(request) => backups::plan(store, request, now).map(done),
        ControlRequest::Certificates(request) => certificates::plan(store, request, now).map(done),
        ControlRequest::Problems(request) => Ok(done(ledger::plan(store, request, now))),
        ControlRequest::Receivers(request) => receivers::plan(store, request, now).map(done),
        ControlRequest::JudgeCanaries(judgement) => requests::judge(store, *judgement, now),
        ControlRequest::JudgeSite {
            id,
            failure,
            acquitted,
        } => Ok(requests::site(store, *id, *failure, *acquitted, now)),
        ControlRequest::Autoscale { id, step } => requests::autoscale(store, *id, step, now),
        ControlRequest::ReportVolumes { node, report } => {
            Ok(done(volumes::report::changes(store, *node, report)))
        }
        ControlRequest::Attach { node, spec } => attachment::attach(store, *node, spec, ids),
        ControlRequest::Detach { node, ids } => Ok(attachment::detach(store, *node, ids)),
        ControlRequest::ResumeSlot { node, task } => resume::slot(store, *node, *task).map(done),
        ControlRequest::Report(reports) => Ok(report::changes(store, reports, now)),
    }
}

fn one(change: Change, reply: Reply) -> Planned {
    Planned {
        changes: vec![change],
        reply,
    }
}

const fn done(changes: Vec<Change>) -> Planned {
    Planned {
        changes,
        reply: Reply::Done,
    }
}

fn name_conflict(kind: &str, name: &str) -> Failure {
    Failure::conflict(format!(
        "name conflicts with an existing object: {kind} {name} already exists"
    ))
}
