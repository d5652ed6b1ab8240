//! New credentials for private images.
//!
//! A service keeps the credentials that `--with-registry-auth` has sent, but those of cloud registries expire
//! after some hours. The node of a manager may know a program that issues new ones.

use futures::future::BoxFuture;
use shoal_manager_core::services::revision::Logins;
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::TaskState;
use shoal_proto::spec::RegistryAuth;
use shoal_proto::wire::RegistryLoginResponse;
use tonic::Status;

use crate::inner::Inner;

/// Knows credentials for registries. The node on which a manager runs implements this.
pub trait FindLogin: Send + Sync {
    /// Returns new credentials for the registry of an image as the header `X-Registry-Auth`; `None` if the node
    /// knows none.
    fn find_login<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Option<String>>;
}

impl Inner {
    /// Returns new credentials for an image that a task on `node` needs. Only services with credentials get new
    /// ones: without `--with-registry-auth`, the user has not allowed other nodes to have any.
    pub(crate) async fn registry_login(
        &self,
        node: NodeId,
        image: &str,
    ) -> Result<RegistryLoginResponse, Status> {
        // The node may have been removed a moment ago.
        let current = self.is_current().await;
        current.map_err(|failure| Status::unavailable(failure.message))?;
        let is_needed = {
            let store = self.store();
            let mut tasks = store.tasks_of_node(node);
            let has_task = tasks.any(|task| {
                let container = &task.spec.container;
                let is_wanted =
                    task.desired_state <= TaskState::Running && !task.status.state.is_terminal();
                is_wanted && container.image == image && !container.registry_auth.is_empty()
            });
            let moves = store.volumes_moving().filter_map(|one| one.moving.as_ref());
            let mut awaited = moves
                .filter(|one| one.to == node)
                .flat_map(|one| &one.images);
            let expects_task = awaited.any(|one| one.name == image && !one.auth.is_empty());
            (has_task || expects_task) && store.node(node).is_some()
        };
        if !is_needed {
            return Err(Status::permission_denied(
                "no task on this node has credentials for this image",
            ));
        }
        let credentials = match &self.options.logins {
            Some(logins) => logins.find_login(image).await,
            None => None,
        };
        let credentials = credentials.or_else(|| newest_login(&self.store(), node, image));
        Ok(RegistryLoginResponse { credentials })
    }
}

/// Returns the login that the service or stack of a task has got since the task was created; `None` if it has got none.
/// A node pulls an image once for all its tasks, so these have to agree on their logins.
fn newest_login(store: &Store, node: NodeId, image: &str) -> Option<String> {
    let mut newest: Option<RegistryAuth> = None;
    let mut is_renewed = false;
    for task in store.tasks_of_node(node).filter(|task| task.is_runnable()) {
        let container = &task.spec.container;
        if container.image != image || container.registry_auth.is_empty() {
            continue;
        }

        let logins = Logins::of_tasks(store, store.service(task.service_id)?);
        let login = logins.get(image)?;
        is_renewed |= *login != container.registry_auth;
        if *newest.get_or_insert_with(|| login.clone()) != *login {
            return None;
        }
    }
    newest
        .filter(|_| is_renewed)
        .map(|login| login.header().to_owned())
}
