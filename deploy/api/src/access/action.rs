//! The actions of routes, and the check before each handler.

use shoal_manager_core::store::Store;
use shoal_operations::rights::Browser;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::{UserRole, UserSpec};

use super::ownership::{Deployer, Refusal};
use super::{Caller, Identity, confinement};
use crate::error::ApiError;
use crate::swarm::find;

/// The right that a route needs. "The" object is the one in the route's first parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Reads the cluster. The handler passes specs through [`super::hide`].
    Read,
    /// Reads the output of tasks and of their health checks.
    ReadLogs,
    /// Asks a registry or the cluster for the digest of a tag.
    ResolveImage,
    /// Lists backups. The handler shows a deployer only those of its stacks.
    ListBackups,
    /// Creates a service, network, secret or config. The body names its stack.
    Create,
    PlanStack,
    ChangeStack,
    ChangeService,
    ChangeNetwork,
    ChangeSecret,
    ChangeConfig,
    ChangeVolume,
    /// Orders the certificate of a host again. Admission checks that a stack of the deployer routes the host.
    RetryCertificate,
    /// Reaches the processes, files or ports of the task.
    EnterTask,
    /// Needs the right of [`Self::EnterTask`] but enters nothing, such as a new size of an exec's terminal.
    InspectTask,
    /// Makes a link for the user, or ends the user's sessions.
    OwnUser,
    /// Trades a link to the dashboard for a session.
    SignIn,
    SignOut,
    /// Reads data that only admins may see, and that has no values of specs and no keys.
    Oversee,
    /// Reads other data that only admins may see.
    AdminRead,
    /// Changes or enters anything else, or hands out keys of the cluster.
    Admin,
}

impl Action {
    /// Returns whether the action changes or enters something.
    pub(crate) const fn is_audited(self) -> bool {
        !matches!(
            self,
            Self::Read
                | Self::ReadLogs
                | Self::ResolveImage
                | Self::ListBackups
                | Self::PlanStack
                | Self::InspectTask
                | Self::Oversee
                | Self::AdminRead
        )
    }

    const fn least_role(self) -> UserRole {
        match self {
            Self::Read | Self::ReadLogs | Self::OwnUser => UserRole::Viewer,
            Self::ResolveImage
            | Self::ListBackups
            | Self::Create
            | Self::PlanStack
            | Self::ChangeStack
            | Self::ChangeService
            | Self::ChangeNetwork
            | Self::ChangeSecret
            | Self::ChangeConfig
            | Self::ChangeVolume
            | Self::RetryCertificate
            | Self::EnterTask
            | Self::InspectTask => UserRole::Deployer,
            Self::SignIn | Self::SignOut | Self::Oversee | Self::AdminRead | Self::Admin => {
                UserRole::Admin
            }
        }
    }
}

/// Fails unless the caller may take the action on the object in `params`.
///
/// A name or a prefix could lead the handler to another object than the checked one. So a deployer's first parameter
/// becomes the full id.
pub(crate) fn check(
    identity: &Identity,
    action: Action,
    params: &mut [String],
) -> Result<(), ApiError> {
    if let Caller::Browser(browser) = &identity.caller {
        return check_browser(browser, action);
    }
    let Some(user) = identity.caller.limits() else {
        return Ok(());
    };
    if action == Action::OwnUser && params.first() != Some(&user.name) {
        return Err(Refusal::needs(UserRole::Admin).of(user).into());
    }
    match action.least_role() {
        UserRole::Viewer => return Ok(()),
        needed if needed != user.role => return Err(Refusal::needs(needed).of(user).into()),
        UserRole::Deployer | UserRole::Admin => {}
    }

    let store = identity.store.as_ref();
    let store =
        store.ok_or_else(|| Failure::unavailable("cannot check rights without a manager"))?;
    let id = check_object(
        user,
        store,
        action,
        params.first().map_or("", String::as_str),
    )?;
    if let Some(first) = params.first_mut() {
        *first = id;
    }
    Ok(())
}

/// A link only signs in, and a session only reads. So a stolen one cannot outlast its time.
fn check_browser(browser: &Browser, action: Action) -> Result<(), ApiError> {
    let role = browser.user.role;
    let refusal = match (browser.session.is_link, action) {
        (true, Action::SignIn) => return Ok(()),
        (true, _) => return Err(ApiError::unauthorized("a link only signs in")),
        (false, Action::Read | Action::ReadLogs | Action::SignOut) => return Ok(()),
        (false, Action::ListBackups | Action::Oversee) => match action.least_role() {
            needed if role == needed || role == UserRole::Admin => return Ok(()),
            needed => Refusal::needs(needed).of(&browser.user),
        },
        (false, _) => Failure::new(
            ErrorKind::PermissionDenied,
            "permission denied: a session of the dashboard can only read. For changes, run `shoal dashboard`",
        ),
    };
    Err(refusal.into())
}

/// Returns the unambiguous form of `text`.
fn check_object(
    user: &UserSpec,
    store: &Store,
    action: Action,
    text: &str,
) -> Result<String, ApiError> {
    let deployer = Deployer { user, store };
    let (id, verdict) = match action {
        Action::Read
        | Action::ReadLogs
        | Action::ResolveImage
        | Action::ListBackups
        | Action::RetryCertificate
        | Action::OwnUser
        | Action::SignIn
        | Action::SignOut
        | Action::Create => (text.to_owned(), Ok(())),
        Action::Oversee | Action::AdminRead | Action::Admin => {
            (text.to_owned(), Err(Refusal::needs(UserRole::Admin)))
        }
        Action::PlanStack | Action::ChangeStack => {
            (text.to_owned(), deployer.stack(text).map(drop))
        }
        Action::ChangeService => {
            let id = find::service(store, text)?.id;
            (id.to_string(), deployer.service(id).map(drop))
        }
        Action::ChangeNetwork => {
            let id = find::network(store, text)?.id;
            (id.to_string(), deployer.network(id))
        }
        Action::ChangeSecret => {
            let id = find::secret(store, text)?.id;
            (id.to_string(), deployer.secret(id).map(drop))
        }
        Action::ChangeConfig => {
            let id = find::config(store, text)?.id;
            (id.to_string(), deployer.config(id).map(drop))
        }
        Action::ChangeVolume => (text.to_owned(), deployer.volume(text).map(drop)),
        Action::EnterTask | Action::InspectTask => {
            let task = find::task(store, text)?;
            (
                task.id.to_string(),
                confinement::check_entry(deployer, task),
            )
        }
    };
    verdict.map_err(|refusal| refusal.of(user))?;
    Ok(id)
}
