//! The container that `exec`, `cp` and `top` work on.

use shoal_api_types::TaskTarget;
use shoal_cli_client::context::Context;
use shoal_cli_client::{escape, is_not_found};
use shoal_render::exit::fail;

/// The meaning of the name that the user gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A container of the daemon.
    Container,
    /// A task on any node, such as `web` or `web.2`.
    Task,
}

#[derive(Debug)]
pub(crate) struct Target {
    kind: Kind,
    /// The name for messages.
    pub(crate) name: String,
    /// The beginning of the container's routes.
    base: String,
}

impl Kind {
    pub(crate) async fn resolve(self, context: &Context, name: &str) -> anyhow::Result<Target> {
        let (name, base) = match self {
            Self::Container => (name.to_owned(), format!("/containers/{}", escape(name))),
            Self::Task => {
                let task = find_task(context, name).await?;
                (task.name, format!("/shoal/v1/tasks/{}", task.id))
            }
        };
        Ok(Target {
            kind: self,
            name,
            base,
        })
    }
}

impl Target {
    pub(crate) fn path(&self, route: &str) -> String {
        format!("{}/{route}", self.base)
    }

    /// Returns the beginning of the routes of an exec.
    pub(crate) fn exec_path(&self, id: &str) -> String {
        match self.kind {
            Kind::Container => format!("/exec/{id}"),
            Kind::Task => format!("{}/exec/{id}", self.base),
        }
    }

    /// Names the right command if a missing container is a task of the cluster.
    pub(crate) async fn suggest_service_exec(
        &self,
        context: &Context,
        error: anyhow::Error,
    ) -> anyhow::Error {
        if self.kind == Kind::Container
            && is_not_found(&error)
            && let Ok(TaskTarget { name, node, .. }) = find_task(context, &self.name).await
        {
            return fail(
                1,
                format!(
                    "{error}\nThe task {name} is on node {node}: use 'shoal service exec {name}'."
                ),
            );
        }
        error
    }
}

async fn find_task(context: &Context, name: &str) -> anyhow::Result<TaskTarget> {
    anyhow::ensure!(!name.is_empty(), "the name of the service is empty");
    let path = format!("/shoal/v1/targets/{}", escape(name));
    context.client.get(path).decode().await
}
