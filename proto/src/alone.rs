//! What a node may do by itself while it has no manager.
//!
//! ## Design notes
//! A node decides nothing: it only starts containers that it has already run. The managers know whether the cluster
//! could start another writer of a task's data, so they send a [`Restraint`] with the task. The node checks the rest.

use serde::{Deserialize, Serialize};

use crate::object::Task;
use crate::spec::RestartCondition;

/// The reason why a node that boots alone must not start a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restraint {
    /// The task belongs to a job. It is not restarted in place either.
    Job,
    /// The service has `shoal.boot-alone=false`.
    Setting,
    /// The cluster may start another writer of one of the task's volumes without this node.
    Volume,
}

impl Restraint {
    /// Returns the reason for users.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Job => "it is a job",
            Self::Setting => "its service has --boot-alone=false",
            Self::Volume => "another node may have taken over its volume",
        }
    }
}

/// The nodes that store the secrets of their tasks, and the keys of routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SecretStorage {
    None,
    /// Managers without autolock, whose raft log has the secrets anyway.
    #[default]
    Managers,
    All,
}

impl Task {
    /// Returns after which ends a node without a manager starts the task's container again. Only the managers can
    /// count attempts.
    pub fn restart_in_place(&self) -> RestartCondition {
        match &self.spec.restart {
            _ if self.restraint == Some(Restraint::Job) => RestartCondition::None,
            Some(policy) if policy.max_attempts > 0 => RestartCondition::None,
            Some(policy) => policy.condition,
            None => RestartCondition::Any,
        }
    }
}
