//! Stacks: services that are deployed together, with their last revisions and the progress of their deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::rollout::note::Note;
use crate::id::{ConfigId, NetworkId, SecretId, ServiceId, StackId};
use crate::object::Meta;
use crate::spec::ServiceSpec;
use crate::time::Timestamp;

/// Docker's label with the name of a stack. This label alone makes an object a member of the stack.
pub const NAMESPACE_LABEL: &str = "com.docker.stack.namespace";
/// Label of a later version of a secret or config, with the name that the stack's file gives it.
pub const VERSION_OF_LABEL: &str = "shoal.stack.version-of";
/// Label of a service with the keys that the lists of labels in its file repeat, separated by commas. Only the client
/// reads the file, so `doctor` needs this note. Older releases would warn of a name that begins with `shoal.`.
pub const REPEATED_LABEL: &str = "io.shoal.repeated-labels";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Stack {
    pub meta: Meta,
    pub name: String,
    /// The newest revision.
    pub revision: StackRevision,
    /// The kept revisions before the newest one, the oldest first.
    pub history: Vec<StackRevision>,
    /// The step of each service in the last deployment, by the name of the service.
    pub steps: BTreeMap<String, Step>,
    /// Whether the deployment ends with the removal of the networks, secrets and configs that nothing needs.
    pub prunes: bool,
    /// When the revisions last got the newest registry logins; zero if they have got none since level 6.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub logins_since: Timestamp,
}

impl Stack {
    pub fn id(&self) -> StackId {
        StackId::of(&self.name)
    }

    pub fn is_deploying(&self) -> bool {
        self.revision.state == StackState::Deploying
    }

    /// Returns all kept revisions, the oldest first.
    pub fn revisions(&self) -> impl DoubleEndedIterator<Item = &StackRevision> {
        self.history.iter().chain([&self.revision])
    }

    /// Returns the target of a rollback that names none: the last earlier revision that has worked. After a
    /// successful deployment, a revision with the same spec is no way back.
    pub fn last_good(&self) -> Option<&StackRevision> {
        let newest = &self.revision;
        self.history
            .iter()
            .rfind(|former| former.has_worked && !(newest.has_worked && former.spec == newest.spec))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRevision {
    /// Counts from 1.
    pub number: u64,
    pub created_at: Timestamp,
    /// The caller of the last deployment, named as in the audit; empty if it is unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    #[serde(skip_serializing_if = "Note::is_empty")]
    pub note: Note,
    /// Time when the images were chosen. A rollback keeps it, so that old images do not hide later builds.
    pub images_since: Timestamp,
    pub spec: Arc<StackSpec>,
    /// Number of the restored revision; `None` if this one is no rollback.
    pub rollback_to: Option<u64>,
    /// State of the last deployment. An unchanged file is deployed again without a new revision.
    pub state: StackState,
    /// Cause of a failure, also of one that the deployment has tolerated, as text for users.
    pub message: String,
    /// Whether any deployment of the revision has succeeded.
    pub has_worked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StackState {
    #[default]
    Deploying,
    Deployed,
    Failed,
    /// A later revision began before this one had ended.
    Superseded,
}

/// The contents of a revision. All names are those in the cluster, such as `shop_web`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct StackSpec {
    pub services: BTreeMap<String, StackService>,
    /// Services of the stack that the file lacked, as they were then. Only a rollback deploys them.
    pub orphans: BTreeMap<String, StackService>,
    /// The networks that the file defines, whether or not a service uses them.
    pub networks: BTreeSet<NetworkId>,
    /// The version of each secret that the file defines, by the name in the file.
    pub secrets: BTreeMap<String, SecretId>,
    pub configs: BTreeMap<String, ConfigId>,
}

impl StackSpec {
    /// Returns a service of the file, or an orphan.
    pub fn service(&self, name: &str) -> Option<&StackService> {
        self.services.get(name).or_else(|| self.orphans.get(name))
    }

    /// Returns the specs of the services and of the orphans.
    pub fn service_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services
            .values()
            .chain(self.orphans.values())
            .map(|service| &service.spec)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackService {
    /// The spec, with the ids of its networks, secrets and configs.
    pub spec: ServiceSpec,
    /// Whether an existing service keeps its number of replicas, because the file names none.
    pub keeps_replicas: bool,
    /// By the name of the awaited service.
    pub depends_on: BTreeMap<String, Dependency>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Dependency {
    pub condition: Condition,
    /// Whether the deployment goes on if the awaited service fails (`required: false`).
    pub is_optional: bool,
    /// Whether new tasks of the awaited service also restart the waiting one (`restart: true`).
    pub restarts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    #[default]
    Started,
    Healthy,
    Completed,
}

/// The progress of one service in a deployment, with everything that a new leader needs to continue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub phase: StepPhase,
    /// `None` while the service does not exist.
    pub service: Option<ServiceId>,
    /// The `spec_version` that the step gave the service; 0 while the step waits.
    pub spec_version: u64,
    /// Version of the store when the step began; 0 while the step waits.
    pub since_version: u64,
    /// Whether the service still has to restart because of a dependency, even if its spec is unchanged.
    pub is_forced: bool,
    /// Cause of a failure, as text for users.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StepPhase {
    /// The deployment has not touched the service.
    #[default]
    Waiting,
    /// The service has the spec of the revision.
    Deploying,
    Done,
    Failed,
}
