//! Types of stacks. Docker has none, because its command line deploys a stack service by service.
//!
//! | route below `/shoal/v1/stacks` | parameters | response |
//! |---|---|---|
//! | `GET` | | a [`Stack`] for each stack, also for those of `docker stack deploy` |
//! | `GET /NAME` | `seen`: waits up to 20 s while the cursor has this value | [`Stack`] |
//! | `POST /NAME/plan` | a [`StackRequest`] as the body | [`StackPlan`] |
//! | `POST /NAME/deploy` | a [`StackRequest`] as the body | [`StackAccepted`] |
//! | `POST /NAME/rollback` | `to`: an optional revision | [`StackAccepted`] |
//! | `GET /NAME/history` | | each kept [`StackRevision`], the oldest first |
//! | `GET /NAME/images` | | [`StackImages`] |
//! | `POST /NAME/images` | `name`; a tar archive as the body | [`StackImageSent`] |
//! | `DELETE /NAME` | | [`StackAccepted`]; `GET /NAME` answers 404 once the tasks have stopped |

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::{NetworkCreate, PayloadSpec, ServiceSpec};

/// The desired objects of a stack. All names are those in the cluster, such as `shop_web`. External networks, secrets
/// and configs are not listed. The daemon gives each object the label with the name of the stack.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackRequest {
    pub services: Vec<StackService>,
    pub networks: Vec<NetworkCreate>,
    /// Secrets with their data. The managers give changed data another name.
    pub secrets: Vec<PayloadSpec>,
    pub configs: Vec<PayloadSpec>,
    /// Names of volumes that a node must have, if a service mounts them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub external_volumes: BTreeSet<String>,
    /// Whether objects of the stack that the request lacks are removed.
    pub prune: bool,
    /// If not empty, the request prunes, but keeps these services and the objects that they use. Leave `prune` false
    /// beside it, so that a manager of release 0.5, which skips this member, removes nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub prune_except: BTreeSet<String>,
    pub resolve_image: ResolveImage,
}

impl StackRequest {
    /// Longest JSON of a request. The new secrets and configs of a deployment travel in one entry of the log.
    pub const LIMIT_BYTES: usize = 8 << 20;
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackService {
    /// The spec refers to networks, secrets and configs by their names alone, and has the image as the file names it.
    /// Without a number of replicas, an existing service keeps its number.
    pub spec: ServiceSpec,
    /// Dependencies by the name of the awaited service.
    pub depends_on: BTreeMap<String, StackDependency>,
    /// Credentials in the form of the header `X-Registry-Auth`. If empty, an existing service keeps its credentials.
    pub registry_auth: String,
    /// Credentials that serve only to look up the image, and are not stored. If empty, `registry_auth` serves.
    pub lookup_auth: String,
    /// Whether the file builds the image. Its tag then always gets a digest, so that a new build replaces the tasks.
    pub is_built: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackDependency {
    pub condition: StackCondition,
    /// Whether the deployment goes on if the awaited service fails.
    pub is_optional: bool,
    /// Whether new tasks of the awaited service also restart the waiting one.
    pub restarts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StackCondition {
    #[default]
    Started,
    Healthy,
    Completed,
}

/// The occasions on which the daemon looks up the digest of an image, as for `docker stack deploy --resolve-image`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResolveImage {
    #[default]
    Always,
    Changed,
    Never,
}

/// The facts that a client needs to send images for a stack to this manager.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackImages {
    /// The start of the images' names in the cluster, such as `stack.invalid/shop/`.
    pub prefix: String,
    /// Digests of the uncompressed layers that an archive may omit.
    pub layers: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackImageSent {
    /// The name for services: the prefix, the given name and tag, `-`, and the start of the image's ID.
    pub image: String,
}

/// The effects that a deployment would have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackPlan {
    pub changes: Vec<StackChange>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackChange {
    /// `network`, `secret`, `config` or `service`.
    pub kind: String,
    pub name: String,
    pub action: StackAction,
    /// The changed members of a service's spec, such as `Image` or `Env.PASSWORD`, without their values.
    pub fields: Vec<String>,
    /// Number of tasks for which no node has room.
    pub unplaced_tasks: u64,
    /// The scheduler's reason for the unplaced tasks.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StackAction {
    #[default]
    Unchanged,
    Create,
    /// The object changes, and no task is replaced for it.
    Change,
    /// The tasks of the service are replaced, or its job runs again.
    Restart,
    /// The service is removed and created again, because its mode changes.
    Replace,
    Remove,
    /// The request lacks the object, but the object stays.
    Orphan,
}

/// The answer to a deployment, a rollback or a removal, which the managers now carry out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackAccepted {
    /// The revision to wait for; 0 for a removal. A higher number in [`Stack`] means that another one has replaced it.
    pub revision: u64,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Stack {
    pub name: String,
    /// Number of the newest revision; 0 for an unmanaged stack.
    pub revision: u64,
    pub state: StackState,
    /// Cause of a failure.
    pub message: String,
    pub services: Vec<StackProgress>,
    /// A text that changes whenever another member does, and is equal on all managers.
    pub cursor: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum StackState {
    /// The stack consists only of labels, as `docker stack deploy` leaves it.
    #[default]
    Unmanaged,
    Deploying,
    Deployed,
    Failed,
    /// A later revision began before this one had ended.
    Superseded,
    Removing,
}

/// The progress of one service in the newest revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackProgress {
    pub name: String,
    pub phase: StackPhase,
    /// Number of tasks with the current spec that run, or that have completed in a job.
    pub ready_tasks: u64,
    pub desired_tasks: u64,
    /// Whether the update of the service waits for `service promote` or `service resume`.
    pub is_held: bool,
    /// The reason why the service waits or has failed.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StackPhase {
    /// The service waits for those on which it depends.
    #[default]
    Waiting,
    Deploying,
    Done,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StackRevision {
    pub number: u64,
    pub created_at: String,
    /// The caller of the last deployment, named as in the audit; empty if it is unknown.
    pub author: String,
    /// The person behind an author that is no user, as the client has told it; may be empty.
    pub claimed_author: String,
    /// The author's description of the change; may be empty.
    pub change_message: String,
    pub state: StackState,
    /// Cause of a failure.
    pub message: String,
    /// The revision that this one has restored; `None` if it is no rollback.
    pub rollback_to: Option<u64>,
    /// Names of the services that differ from the kept revision before.
    pub changed_services: Vec<String>,
}
