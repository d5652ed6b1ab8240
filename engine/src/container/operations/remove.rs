//! Removing containers.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_engine_sys::fs::ignore_missing;
use shoal_proto::error::Failure;
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};

use super::{stop, transition};
use crate::container::api::RemoveOptions;
use crate::container::instance::Container;
use crate::container::lifecycle::{Input, Phase};
use crate::container::mounts::image_mounts;
use crate::container::network::delivery::Delivery;
use crate::container::network::{self, files};
use crate::container::record::{MountKind, RECORD_FILE, REMOVED_FILE, remove_folder};
use crate::container::show::inspect;
use crate::container::show::list::{self, Selection};
use crate::container::{streams, tell};
use crate::engine::{Inner, volumes};
use shoal_model::{ContainersPruneReport, Filters};

/// Removes a container. With `options.force`, kills a running container first.
#[tracing::instrument(level = "debug", skip_all, fields(container = %container.id))]
pub(crate) async fn remove(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: RemoveOptions,
) -> Result<(), Failure> {
    // Prevent the automatic removal of a container with `--rm` at its exit, because this function
    // removes the container itself.
    let _hold = container.holds.for_operation();
    // With `force`, cancel a late start. The start holds the operation lock, and could wait forever
    // for a hook.
    if options.force {
        super::wait::for_start(container).await;
    }
    let _no_start = options.force.then(|| container.refuse_start());
    loop {
        let operation = container.operation.lock().await;
        let phase = container.phase();
        if phase == Phase::Removing {
            let removed = inner.containers.get(&container.id).is_none();
            return Err(if removed {
                Failure::not_found(format!("No such container: {}", container.id))
            } else {
                Failure::conflict(format!(
                    "removal of container {} is already in progress",
                    container.id
                ))
            });
        }
        if !options.force && (phase.has_process() || phase == Phase::Restarting) {
            return Err(refusal(container, phase));
        }
        if !phase.has_process() {
            finish(inner, container, options.volumes).await?;
            network::freed(inner, container).await;
            return Ok(());
        }

        stop::halt(container).await;
        let shim = container.shim();
        // Record that the user stopped the container. Otherwise the next daemon would restart the
        // container if this daemon died before the removal.
        transition::apply(inner, container, Input::StopAsked)
            .await
            .map_err(|refused| refusal(container, refused.phase))?;
        drop(operation);
        match shim {
            Some(shim) => stop::kill_for_good(inner, container, &shim).await?,
            None => container.ended().await,
        }
    }
}

fn refusal(container: &Container, phase: Phase) -> Failure {
    let (state, advice) = match phase {
        Phase::Paused => (
            "paused",
            "unpause and then stop the container before removal or force remove",
        ),
        Phase::Restarting => (
            "restarting",
            "stop the container before removing or force remove",
        ),
        _ => (
            "running",
            "stop the container before removing or force remove",
        ),
    };
    Failure::conflict(format!(
        "cannot remove container \"/{}\": container is {state}: {advice}",
        container.name()
    ))
}

/// Removes a container that has no process. The caller holds [`Container::operation`].
///
/// Returns a boxed future because the calls are recursive: this function changes the state, and a
/// change of the state can call this function.
pub(crate) fn finish<'a>(
    inner: &'a Arc<Inner>,
    container: &'a Arc<Container>,
    with_volumes: bool,
) -> BoxFuture<'a, Result<(), Failure>> {
    debug_assert!(
        container.operation.try_lock().is_err(),
        "a removal needs the operation lock"
    );
    Box::pin(async move {
        container.holds.wait_for_clients().await;
        transition::apply(inner, container, Input::RemovalBegun { with_volumes })
            .await
            .map_err(|refused| refusal(container, refused.phase))?;
        streams::drop_waiting(container);
        // A copy or a commit would silently miss the deleted files. No new one begins in this phase.
        if container.file_users.try_write().is_err() {
            // The wait can be long. If the daemon ends meanwhile, the next one finishes the removal.
            container.store().await;
            drop(container.file_users.write().await);
        }

        if let Err(failure) = delete(inner, container, with_volumes).await {
            let error = failure.message.clone();
            tracing::error!(container = %container.id, error, "cannot remove the container completely");
            if let Err(refusal) =
                transition::apply(inner, container, Input::RemovalFailed { error }).await
            {
                tracing::error!(container = %container.id, %refusal, "cannot record the failed removal");
            }
            return Err(failure);
        }

        inner.containers.remove(&container.id, &container.name());
        crate::exec::container_removed(inner, container);
        tell(inner, container, "destroy", &[]);
        container.notify_removed();
        Ok(())
    })
}

/// Deletes everything that the container has on disk. Once its secrets are gone and its image is released, the rest
/// continues in the background, if the next daemon would also complete it.
async fn delete(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    with_volumes: bool,
) -> Result<(), Failure> {
    let (tell, is_forgotten) = oneshot::channel();
    let mut deletion = {
        let inner = Arc::clone(inner);
        let container = Arc::clone(container);
        spawn_blocking(move || remove_from_disk(&inner, &container, with_volumes, tell))
    };
    let flat = |done: Result<Result<(), Failure>, JoinError>| {
        done.unwrap_or_else(|error| Err(Failure::internal(&error)))
    };
    tokio::select! {
        biased;
        done = &mut deletion => return flat(done),
        Ok(()) = is_forgotten => {}
    }
    let id = container.id.clone();
    inner.pending.spawn(async move {
        if let Err(failure) = flat(deletion.await) {
            let error = failure.message;
            tracing::error!(
                container = id,
                error,
                "cannot delete all files of a removed container"
            );
        }
    });
    Ok(())
}

/// Deletes everything that the container has on disk. Blocks.
///
/// If the daemon dies during the removal, the next daemon completes the removal. The first step
/// prepares this:
/// - If there are no anonymous volumes to remove, the first step renames the record to [`REMOVED_FILE`]. The next
///   daemon removes the files of every such container. So `tell` gets a message as soon as only files are left.
/// - Otherwise the record is still needed, because it names the volumes. The first step saves the
///   record with [`Phase::Removing`], and the next daemon continues the removal.
#[tracing::instrument(level = "debug", skip_all)]
fn remove_from_disk(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    with_volumes: bool,
    tell: oneshot::Sender<()>,
) -> Result<(), Failure> {
    let record = container.record().clone();
    let anonymous = record
        .mounts
        .iter()
        .filter(|mount| mount.anonymous && with_volumes);
    let anonymous = Vec::from_iter(anonymous.map(|mount| mount.volume.clone()));
    inner.task_logs.keep(&record, &container.folder);
    if anonymous.is_empty() {
        container.end_saving(remove_record)?;
    } else {
        let _logged_by_save = container.save();
    }
    if record
        .mounts
        .iter()
        .any(|mount| mount.kind == MountKind::Image)
    {
        image_mounts::remove(inner, &container.id);
    }
    inner.images.note_use(&record.image);
    files::remove(&inner.files_folder(&container.id));
    inner.snapshots.remove_telling(&container.id, || {
        if anonymous.is_empty() {
            // The removal may have ended without waiting.
            let _ = tell.send(());
        }
    })?;
    if !anonymous.is_empty() {
        container.end_saving(remove_record)?;
    }
    remove_folder(&container.folder);
    remove_folder(&inner.shim_folder(&container.id));
    // First delete the volumes from the container's list of mounts. A volume cannot be removed
    // while a registered container lists it.
    container
        .record()
        .mounts
        .retain(|mount| !anonymous.contains(&mount.volume));
    for volume in anonymous {
        if inner.volumes.is_kept(&volume) {
            continue;
        }
        if inner.volumes.is_needed(&volume) {
            tracing::info!(volume, "keeping an anonymous volume that a service needs");
            continue;
        }
        if let Err(failure) = volumes::remove(inner, &volume, true) {
            tracing::warn!(
                volume,
                error = failure.message,
                "cannot remove an anonymous volume"
            );
        }
    }
    Ok(())
}

fn remove_record(container: &Container) -> Result<(), Failure> {
    let record = container.folder.join(RECORD_FILE);
    // A full disk may have no room for the new name.
    let renamed = std::fs::rename(&record, container.folder.join(REMOVED_FILE));
    let removed = renamed.or_else(|_| std::fs::remove_file(&record));
    ignore_missing(removed).map_err(|error| Failure::internal(&error))
}

/// Removes a folder as [`remove_folder`] does, on a thread that may block.
pub(crate) async fn remove_folder_soon(folder: PathBuf) {
    let _panicked = tokio::task::spawn_blocking(move || remove_folder(&folder)).await;
}

/// Returns whether a task has yet to start the container, may start it again, or has to deliver its last bytes.
fn is_needed_by_task(inner: &Inner, container: &Container) -> bool {
    let is_delivering = *container.delivery.borrow() != Delivery::Over;
    let record = container.record();
    let Some(task) = record.internal.task else {
        return false;
    };

    let is_prepared = record.state.phase == Phase::Created && record.state.error.is_empty();
    let may_restart = match &*inner.protected_tasks.lock() {
        Some(tasks) => tasks.contains(&task),
        None => record.state.interrupted,
    };
    is_prepared || may_restart || is_delivering
}

/// Removes all stopped containers that match the filters (`until`, `label`, `label!`).
pub(crate) async fn prune(
    inner: &Arc<Inner>,
    filters: &Filters,
) -> Result<ContainersPruneReport, Failure> {
    filters.check(&["until", "label", "label!"])?;
    let until = filters.instant("until", inner.now())?;
    let mut report = ContainersPruneReport::default();
    for container in inner.containers.all() {
        let chosen = {
            let record = container.record();
            list::may_be_pruned(record.state.phase)
                && until.is_none_or(|until| record.created < until)
                && filters.prunes_labels(&record.config.labels)
        };
        if !chosen || is_needed_by_task(inner, &container) {
            continue;
        }
        let size = inspect::writable_size(inner, &container).await;
        match remove(inner, &container, RemoveOptions::default()).await {
            Ok(()) => {
                report.space_reclaimed += size;
                report
                    .containers_deleted
                    .get_or_insert_default()
                    .push(container.id.clone());
            }
            // Skip the container. Another client may have removed or started it in the meantime.
            Err(failure) => {
                tracing::debug!(
                    container = %container.id, error = failure.message,
                    "cannot prune the container"
                );
            }
        }
    }
    let reclaimed = [("reclaimed".to_owned(), report.space_reclaimed.to_string())];
    inner
        .events
        .publish("container", "prune", "", reclaimed.into());
    Ok(report)
}

/// Parses the filters of a container list. Containers and images that the filters name are looked
/// up in this engine.
pub(crate) fn selection<'a>(
    inner: &Arc<Inner>,
    filters: &'a Filters,
    all: bool,
) -> Result<Selection<'a>, Failure> {
    Selection::new(
        filters,
        all,
        &|reference| {
            let found = inner.containers.find(reference)?;
            let created = found.record().created;
            Ok((created, found.id.clone()))
        },
        &|name| inner.images.family(name),
    )
}
