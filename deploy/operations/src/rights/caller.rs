//! The sender of a request.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::object::rollout::note::MANAGERS;
use shoal_proto::object::{User, UserRole, UserSpec};
use shoal_proto::spec::dashboard::Session;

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
    Browser(Arc<Browser>),
    /// A manager on its stream to this node. The manager has checked the rights of its own caller.
    Manager,
}

/// The holder of a user's link to the dashboard, or of a session.
#[derive(Debug, PartialEq, Eq)]
pub struct Browser {
    pub user: UserSpec,
    pub session: Session,
    /// The user with the role of a viewer.
    limits: UserSpec,
}

impl Caller {
    pub fn browser(user: &UserSpec, session: &Session) -> Self {
        Self::Browser(Arc::new(Browser {
            user: user.clone(),
            session: session.clone(),
            limits: UserSpec {
                name: user.name.clone(),
                role: UserRole::Viewer,
                ..UserSpec::default()
            },
        }))
    }

    /// Returns the limits of the person: for a browser, those of its user. They decide only about names and lists.
    pub fn personal_limits(&self) -> Option<&UserSpec> {
        match self {
            Self::Browser(browser) => {
                Some(&browser.user).filter(|user| user.role != UserRole::Admin)
            }
            _ => self.limits(),
        }
    }

    /// Returns the name for `whoami` and the audit. Only the names of users have no colon.
    pub fn name(&self) -> String {
        match self {
            Self::Socket { uid: Some(uid) } => format!("unix:{uid}"),
            Self::Socket { uid: None } => "unix:unknown".to_owned(),
            Self::Tcp => "tcp:anonymous".to_owned(),
            Self::Operator { common_name } => format!("cert:{common_name}"),
            Self::User(user) => user.spec.name.clone(),
            Self::Browser(browser) => browser.user.name.clone(),
            Self::Manager => MANAGERS.to_owned(),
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

    /// Returns the role and the stacks of a viewer or a deployer; `None` for a caller with all rights. A browser
    /// counts as a viewer, whatever its user is.
    pub fn limits(&self) -> Option<&UserSpec> {
        match self {
            Self::User(user) => Some(&user.spec).filter(|user| user.role != UserRole::Admin),
            Self::Browser(browser) => Some(&browser.limits),
            Self::Socket { .. } | Self::Tcp | Self::Operator { .. } | Self::Manager => None,
        }
    }
}
