//! The requests that change existing containers.

use std::collections::BTreeMap;

use anyhow::Context as _;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::{is_not_found, status_of};
use shoal_compose::machine::{Container, label};
use shoal_compose::model::Service;
use shoal_render::output;

use super::order::{Schedule, side_by_side};
use super::{Compose, hooks};

/// How far containers are taken down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Teardown {
    Stop,
    /// With `volumes`, the anonymous volumes are removed as well.
    Remove {
        volumes: bool,
    },
}

/// Turns the API's errors with one of these status codes into success.
pub(super) fn tolerate(result: anyhow::Result<()>, statuses: &[u16]) -> anyhow::Result<()> {
    match result {
        Err(error) if status_of(&error).is_some_and(|status| statuses.contains(&status)) => Ok(()),
        result => result,
    }
}

impl Compose<'_> {
    /// Sends `POST /containers/ID/ACTION`, with at most one parameter.
    pub(super) async fn post(
        &self,
        id: &str,
        action: &str,
        parameter: Option<(&str, String)>,
    ) -> anyhow::Result<()> {
        let _permit = self.permits.acquire().await?;
        let mut request = self
            .context
            .client
            .post(format!("/containers/{id}/{action}"));
        if let Some((name, value)) = parameter {
            request = request.query(name, value);
        }
        Box::pin(request.done()).await
    }

    /// Like [`Self::post`], but reports the new `state`, and names the container in an error.
    pub(super) async fn change(
        &self,
        container: &Container,
        action: &str,
        parameter: Option<(&str, String)>,
        state: &str,
    ) -> anyhow::Result<()> {
        let result = self.post(&container.id, action, parameter).await;
        result.with_context(|| format!("cannot {action} {}", container.name))?;
        self.report("Container", &container.name, state);
        Ok(())
    }

    pub(super) async fn start(
        &self,
        container: &Container,
        service: &Service,
    ) -> anyhow::Result<()> {
        // The daemon decides whether a container that waits for its restart starts early.
        let state = match container.state.as_str() {
            "running" => "Running",
            "paused" => "Paused",
            "restarting" => return self.change(container, "start", None, "Restarting").await,
            _ => {
                self.change(container, "start", None, "Started").await?;
                return self.post_start(container, service).await;
            }
        };
        self.report("Container", &container.name, state);
        Ok(())
    }

    pub(super) async fn restart(
        &self,
        container: &Container,
        service: &Service,
        timeout: Option<i64>,
    ) -> anyhow::Result<()> {
        self.pre_stop(container, service).await;
        let timeout = timeout.map(|seconds| ("t", seconds.to_string()));
        self.change(container, "restart", timeout, "Restarted")
            .await?;
        self.post_start(container, service).await
    }

    /// Sends a signal, by default SIGKILL. A container that has just exited needs none.
    pub(super) async fn kill(
        &self,
        container: &Container,
        signal: Option<&str>,
    ) -> anyhow::Result<()> {
        let signal = signal.map(|signal| ("signal", signal.to_owned()));
        tolerate(
            self.change(container, "kill", signal, "Killed").await,
            &[404, 409],
        )
    }

    /// Stops a container. An orphan has no `service`. `timeout` overrides `stop_grace_period`.
    pub(super) async fn stop(
        &self,
        container: &Container,
        service: Option<&Service>,
        timeout: Option<i64>,
    ) -> anyhow::Result<()> {
        if let Some(service) = service {
            self.pre_stop(container, service).await;
        }
        // The container may have started since it was listed, so the request is always sent.
        let timeout = timeout.map(|seconds| ("t", seconds.to_string()));
        let result = tolerate(self.post(&container.id, "stop", timeout).await, &[404]);
        result.with_context(|| format!("cannot stop {}", container.name))?;
        if container.is_running() {
            self.report("Container", &container.name, "Stopped");
        }
        Ok(())
    }

    /// Removes a stopped container, and with `volumes` its anonymous volumes.
    pub(super) async fn delete(&self, id: &str, volumes: bool) -> anyhow::Result<()> {
        let _permit = self.permits.acquire().await?;
        let request = self.context.client.delete(format!("/containers/{id}"));
        tolerate(
            Box::pin(request.query_if("v", volumes).done()).await,
            &[404],
        )
    }

    pub(super) async fn remove(&self, container: &Container, volumes: bool) -> anyhow::Result<()> {
        // The daemon is already removing a stopped container of `run --rm`.
        let harmless: &[u16] = if container.is_one_off { &[409] } else { &[] };
        let result = tolerate(self.delete(&container.id, volumes).await, harmless);
        result.with_context(|| format!("cannot remove {}", container.name))?;
        self.report("Container", &container.name, "Removed");

        if volumes {
            for name in container
                .label(label::INHERITED_VOLUMES)
                .split_terminator(',')
            {
                Box::pin(self.remove_if_anonymous(name)).await?;
            }
        }
        Ok(())
    }

    /// A container also inherits a named volume that the file no longer mounts at a `VOLUME` of the
    /// image. Such a volume stays, and so does one that another container uses.
    async fn remove_if_anonymous(&self, name: &str) -> anyhow::Result<()> {
        match self.context.object("volumes", name).await {
            Ok(volume) if volume.at("Labels").get(label::ANONYMOUS).is_some() => {
                let request = self.context.client.delete(format!("/volumes/{name}"));
                tolerate(request.done().await, &[404, 409])
            }
            Err(error) if !is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Stops or removes containers, each after the services that depend on it.
    pub(super) async fn take_down(
        &self,
        services: &BTreeMap<String, Service>,
        containers: Vec<&Container>,
        teardown: Teardown,
        timeout: Option<i64>,
    ) -> anyhow::Result<()> {
        let mut groups = BTreeMap::<&str, Vec<&Container>>::new();
        for container in containers {
            groups
                .entry(&container.service)
                .or_default()
                .push(container);
        }

        let mut schedule = Schedule::default();
        for (name, group) in groups {
            let work = group.into_iter().map(|container| async move {
                self.stop(container, services.get(name), timeout).await?;
                match teardown {
                    Teardown::Stop => Ok(()),
                    Teardown::Remove { volumes } => self.remove(container, volumes).await,
                }
            });
            schedule.after_dependents(name, services, side_by_side(work));
        }
        schedule.run().await
    }

    async fn post_start(&self, container: &Container, service: &Service) -> anyhow::Result<()> {
        for hook in &service.post_start {
            let result = Box::pin(hooks::run(self.context, &container.id, hook)).await;
            result.with_context(|| format!("post_start of {} failed", container.name))?;
        }
        Ok(())
    }

    /// A failed hook is only a warning. Otherwise a broken container could never be replaced.
    async fn pre_stop(&self, container: &Container, service: &Service) {
        if container.state != "running" {
            return;
        }
        for hook in &service.pre_stop {
            if let Err(error) = Box::pin(hooks::run(self.context, &container.id, hook)).await {
                let name = &container.name;
                output::note(format!("WARNING: pre_stop of {name} failed: {error:#}"));
            }
        }
    }
}
