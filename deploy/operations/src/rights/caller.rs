//! The sender of a request.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::object::{User, UserRole, UserSpec};

use super::ownership::Refusal;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// A process on this node. `uid` is `None` if the kernel has not reported it.
    Socket {
        uid: Option<u32>,
    },
    /// A client of a TCP listener that needs no certificate.
    Tcp,
    /// A client with a certificate from the authority in `--tlscacert`.
    Operator {
        common_name: String,
    },
    User(Arc<User>),
    /// A manager on its stream to this node. The manager has checked the rights of its own caller.
    Manager,
}

impl Caller {
    /// Returns the name for `whoami` and the audit. Only the names of users have no colon.
    pub fn name(&self) -> String {
        match self {
            Self::Socket { uid: Some(uid) } => format!("unix:{uid}"),
            Self::Socket { uid: None } => "unix:unknown".to_owned(),
            Self::Tcp => "tcp:anonymous".to_owned(),
            Self::Operator { common_name } => format!("cert:{common_name}"),
            Self::User(user) => user.spec.name.clone(),
            Self::Manager => shoal_manager::duty::AUTHOR.to_owned(),
        }
    }

    pub fn role(&self) -> UserRole {
        self.limits().map_or(UserRole::Admin, |user| user.role)
    }

    /// Refuses an option that reaches the host without a change of the store, such as a privileged exec.
    pub fn require_admin(&self, option: &str) -> Result<(), Failure> {
        self.limits()
            .map_or(Ok(()), |user| Err(Refusal::for_admins(option).of(user)))
    }

    /// Returns the role and the stacks of a viewer or a deployer; `None` for a caller with all rights.
    pub fn limits(&self) -> Option<&UserSpec> {
        match self {
            Self::User(user) => Some(&user.spec).filter(|user| user.role != UserRole::Admin),
            Self::Socket { .. } | Self::Tcp | Self::Operator { .. } | Self::Manager => None,
        }
    }
}
