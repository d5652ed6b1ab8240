//! The operations `rename` and `update` on containers. Neither restarts the container.

use std::sync::Arc;

use shoal_proto::error::{ErrorKind, Failure, chain};

use crate::container::cgroup::path;
use crate::container::instance::Container;
use crate::container::launch::spec_input;
use crate::container::lifecycle::Phase;
use crate::container::logs::log_metadata;
use crate::container::network::{self, bandwidth, links};
use crate::container::{tell, validate};
use crate::engine::Inner;
use shoal_model::{HostConfig, UpdateRequest, UpdateResponse};

pub(crate) async fn rename(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    name: &str,
) -> Result<(), Failure> {
    let name = name.strip_prefix('/').unwrap_or(name);
    if name.is_empty() {
        return Err(Failure::invalid("Neither old nor new names may be empty"));
    }
    let _turn = container.operation.lock().await;
    if container.phase() == Phase::Removing {
        return Err(Failure::conflict(format!(
            "container {} is marked for removal",
            container.id
        )));
    }
    let old = container.name();
    if old == name {
        return Err(Failure::invalid(
            "Renaming a container with the same name as its current name",
        ));
    }

    container.check_saving().await?;
    inner
        .containers
        .reserve(name, &container.id)
        .map_err(|failure| {
            // Add a slash before the container's name, as in dockerd's message.
            let message = failure
                .message
                .replace(&format!("name ({name})"), &format!("name (/{name})"));
            Failure::new(
                failure.kind,
                format!("Error when allocating new name: {message}"),
            )
        })?;

    name.clone_into(&mut container.record().name);
    inner.containers.release(&old, &container.id);
    network::rename(inner, container);
    container.store().await;
    log_metadata::update(container).await;
    network::rename_attachments(inner, container);
    links::rename(inner, &old, name).await;
    tell(
        inner,
        container,
        "rename",
        &[("oldName", &format!("/{old}"))],
    );

    Ok(())
}

pub(crate) async fn update(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    request: &UpdateRequest,
) -> Result<UpdateResponse, Failure> {
    let _turn = container.operation.lock().await;
    if matches!(container.phase(), Phase::Removing | Phase::Dead) {
        return Err(Failure::conflict(format!(
            "cannot update a removed container {}: \
             container is marked for removal and cannot be \"update\"",
            container.id
        )));
    }

    let before = container.record().host_config.clone();
    if before.auto_remove && !matches!(&*request.restart_policy.name, "" | "no") {
        return Err(Failure::conflict(format!(
            "Cannot update container {}: Restart policy cannot be updated because AutoRemove is \
             enabled for the container",
            container.id
        )));
    }

    let mut host = before.clone();
    let warnings = validate::update(&mut host, request)?;
    container.check_saving().await?;
    bandwidth::change(inner, container, &before, &host).await?;
    container.record().host_config = host.clone();
    if container.phase().has_process() {
        let applied = apply_limits(inner, container, &host).await;
        if let Err(message) = applied {
            // The error of the cgroup is the one to report. The periodic comparison reports this one.
            drop(bandwidth::change(inner, container, &host, &before).await);
            container.record().host_config = before;
            return Err(Failure::new(
                ErrorKind::Internal,
                format!("cannot update container {}: {message}", container.id),
            ));
        }
    }

    container.store().await;
    tell(inner, container, "update", &[]);
    Ok(UpdateResponse {
        warnings: (!warnings.is_empty()).then_some(warnings),
    })
}

pub(crate) async fn apply_limits(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    host: &HostConfig,
) -> Result<(), String> {
    let limits = spec_input::limits(host).map_err(|failure| failure.message)?;
    let cgroup = path(inner, container);
    let applied =
        tokio::task::spawn_blocking(move || shoal_runtime::cgroup::update(&cgroup, &limits));
    applied
        .await
        .map_err(|error| chain(&error))?
        .map_err(|error| chain(&error))
}
