//! Restoring the containers when the engine opens: the engine loads all records, adopts containers
//! that still run, and removes what a crash has left behind.
//!
//! ## Design notes
//! - The engine cleans up only folders that are in its own data root or exec root and are named
//!   after a container id, together with the processes of these containers. It does not search
//!   folders that several engines share.
//! - The engine restores all containers before it answers requests. Then it starts containers as
//!   their restart policies demand.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::{create, end, remove, sidecars, start, transition};
use crate::container::archive::file_access::socket_mounts;
use crate::container::instance::Container;
use crate::container::lifecycle::{self, Input, Phase, State, signal};
use crate::container::mounts::image_mounts;
use crate::container::network::{self, files};
use crate::container::record::{MountKind, NEW_FILE, REMOVED_FILE, Record};
use crate::container::{cgroup, launch, mounts, record};
use crate::engine::Inner;
use crate::health;
use shoal_network::PortPublish;
use shoal_runtime::shim::client::{self, Presence, Shim, ShimError};
use shoal_runtime::shim::config::ExitRecord;
use shoal_runtime::shim::protocol;

/// Maximum number of shims that the engine asks for their status at the same time.
const CONCURRENT_REQUESTS: usize = 32;
/// Time limit for the answer of a shim. If a shim takes longer, the engine opens without the
/// answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the engine asks a silent shim again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Status of a container's shim.
enum ShimCondition {
    /// The container's process runs.
    Running(Shim, protocol::ShimStatus),
    /// The shim has created the container, but has not started the container's program.
    Created(Shim),
    /// The container's process has exited.
    Ended(ExitRecord),
    /// The shim's process exists, but does not answer.
    Silent,
    /// The container has no shim.
    Absent,
}

/// Restores all containers.
pub(crate) async fn restore(inner: &Arc<Inner>) -> Result<(), Failure> {
    let reader = Arc::clone(inner);
    let records = blocking::try_run(move || read_records(&reader)).await?;
    for mut record in records {
        for mount in &mut record.mounts {
            mounts::docker_paths::follow(&inner.options, mount);
        }
        let folder = inner.container_folder(&record.id);
        if let Err(failure) = inner.containers.reserve(&record.name, &record.id) {
            tracing::error!(
                container = record.id,
                error = failure.message,
                "cannot reserve the container's name"
            );
        }
        let id = record.id.clone();
        inner.containers.insert(&id, Container::new(record, folder));
    }
    let all = inner.containers.all();
    inner
        .networks
        .inherit_ports(lost_ports(inner, &all))
        .await?;
    kill_unreachable(inner, &all).await;
    let found: Vec<_> = futures::stream::StreamExt::collect(futures::stream::StreamExt::buffered(
        futures::stream::iter(
            all.iter()
                .map(|container| look(inner, Arc::clone(container))),
        ),
        CONCURRENT_REQUESTS,
    ))
    .await;
    let live: BTreeSet<String> = found
        .iter()
        .filter(|(_, found)| matches!(found, ShimCondition::Running(..) | ShimCondition::Silent))
        .map(|(container, _)| container.id.clone())
        .collect();
    inner.networks.restore(&live).await?;
    // A container that has ended would otherwise unmount the volumes that it shares with these.
    for container in all.iter().filter(|container| live.contains(&container.id)) {
        claim_volumes(inner, container);
    }
    for (container, found) in found {
        network::settle_connection(inner, &container);
        adopt(inner, &container, found).await;
    }
    leave_lost_networks(inner).await;
    clean_orphans(inner).await;
    let blocking = Arc::clone(inner);
    let cleaned = tokio::task::spawn_blocking(move || {
        blocking.volumes.unmount_unused();
        socket_mounts::renew(&blocking);
        repair_snapshots(&blocking);
        report_ownerless(&blocking);
    });
    cleaned.await.map_err(|error| Failure::internal(&error))?;
    resume(inner);
    Ok(())
}

/// Returns the ports of the containers that have lost their networks to a reboot or to the end of the last daemon.
fn lost_ports(inner: &Inner, all: &[Arc<Container>]) -> Vec<PortPublish> {
    let mut ports = Vec::new();
    for container in all {
        if !inner.networks.endpoints(&container.id).is_empty() {
            continue;
        }

        let record = container.record();
        let state = &record.state;
        let has_run =
            state.phase.has_process() || state.phase == Phase::Restarting || state.interrupted;
        // The executor stops its tasks before a shutdown.
        if has_run || record.internal.task.is_some() {
            // The creation of the container has checked this list.
            let list = network::ports::publish_list(&record.config, &record.host_config);
            ports.extend(list.unwrap_or_default());
        }
    }
    ports
}

/// Disconnects running containers from local networks whose files are lost, so that nothing shows their dead addresses
/// and ports. A task is killed, so that another one replaces it.
async fn leave_lost_networks(inner: &Arc<Inner>) {
    for (id, endpoint) in inner.networks.stranded() {
        let Some(container) = inner.containers.get(&id) else {
            continue;
        };
        let (name, network) = (container.name(), endpoint.network_name);
        if let Err(failure) = inner.networks.detach(&id, &endpoint.network_id).await {
            tracing::warn!(
                container = name,
                network,
                error = failure.message,
                "cannot disconnect the container"
            );
        }
        network::lost(inner, &container, &network).await;
        tracing::error!(
            container = name,
            network,
            "the file of the container's network is missing in network/local: restart the container when the \
             network exists"
        );
        let is_task = container.record().internal.task.is_some();
        if is_task && let Ok(shim) = container.running_shim() {
            // The task may have ended meanwhile.
            drop(shim.signal(signal::KILL, true).await);
        }
    }
}

/// Warns of root file systems whose containers have no folder. A creation makes the folder first and a removal deletes
/// it last, so the folder is probably on a disk that is not mounted, or has not been restored yet.
fn report_ownerless(inner: &Inner) {
    let mut ownerless = inner.snapshots.list();
    // The snapshots of mounted images are named `<container id>-<number>`.
    ownerless.retain(|name| {
        let owner = id_of(Path::new(name.split('-').next().unwrap_or_default()));
        owner.is_some_and(|id| !inner.container_folder(&id).exists())
    });
    if let Some(first) = ownerless.first() {
        tracing::warn!(
            count = ownerless.len(),
            first,
            "keeping the files of containers that are missing in the folder containers: bring these back, or stop \
             the daemon and delete their folders in image/snapshots"
        );
    }
}

/// Returns whether the folder of a container lacks its record because a creation or removal was interrupted.
fn was_interrupted(inner: &Inner, id: &str, folder: &Path) -> bool {
    folder.join(REMOVED_FILE).exists()
        || folders(folder) == [folder.join(NEW_FILE)]
        || !inner.snapshots.has_folder(id)
}

/// Reads the records of all containers, and completes interrupted creations and removals. Blocks.
fn read_records(inner: &Arc<Inner>) -> Result<Vec<Record>, Failure> {
    let root = inner.options.data_root.join("containers");
    let mut records = Vec::new();
    for entry in std::fs::read_dir(&root)
        .map_err(|error| Failure::internal(&error))?
        .flatten()
    {
        let folder = entry.path();
        let Some(id) = id_of(&folder) else { continue };
        match Record::load(&folder) {
            Ok(Some(record)) if record.id == id => records.push(record),
            Ok(None) if !was_interrupted(inner, &id, &folder) => tracing::error!(
                container = id,
                "ignoring the container: its record is missing"
            ),
            Ok(None) => {
                tracing::info!(
                    container = id,
                    "removing a container whose creation or removal was interrupted"
                );
                remove_leftovers(inner, &id);
                record::remove_folder(&folder);
            }
            Ok(Some(_)) => tracing::error!(
                container = id,
                "ignoring the container: its record belongs to another container"
            ),
            Err(error) => {
                // The folder stays, so that an administrator can repair the record.
                tracing::error!(container = id, %error, "ignoring the container: cannot read its record");
            }
        }
    }
    Ok(records)
}

/// Writes the descriptions of root file systems again that a power failure has destroyed. Blocks.
fn repair_snapshots(inner: &Arc<Inner>) {
    for container in inner.containers.all() {
        let record = container.record().clone();
        // A container whose files are gone must not start as if it had never written any.
        if !matches!(record.state.phase, Phase::Removing | Phase::Dead)
            && inner.snapshots.has_folder(&record.id)
            && let Err(failure) = create::prepare_snapshots(inner, &record)
        {
            tracing::warn!(
                container = record.id,
                error = failure.message,
                "cannot open the container's root file system"
            );
        }
    }
}

fn id_of(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    (name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| name.to_owned())
}

fn remove_leftovers(inner: &Arc<Inner>, id: &str) {
    files::remove(&inner.files_folder(id));
    image_mounts::remove(inner, id);
    if let Err(failure) = inner.snapshots.remove(id) {
        tracing::warn!(
            container = id,
            error = failure.message,
            "cannot remove the snapshot of a removed container"
        );
    }
}

/// Kills containers that still run although somebody has emptied the exec root. After a reboot, this finds nothing.
async fn kill_unreachable(inner: &Arc<Inner>, all: &[Arc<Container>]) {
    let lost = all
        .iter()
        .filter(|one| one.phase().has_process() && !inner.shim_folder(&one.id).exists());
    let kills = lost.map(|container| cgroup::destroy(cgroup::path(inner, container)));
    futures::future::join_all(kills).await;
}

async fn look(inner: &Arc<Inner>, container: Arc<Container>) -> (Arc<Container>, ShimCondition) {
    let folder = inner.shim_folder(&container.id);
    let found = look_at(&folder).await;
    (container, found)
}

async fn look_at(folder: &Path) -> ShimCondition {
    if !folder.exists() {
        return ShimCondition::Absent;
    }
    if let Ok(Some(exit)) = ExitRecord::read(folder) {
        return ShimCondition::Ended(exit);
    }
    let ask = async {
        let shim = Shim::connect(folder).await?;
        let status = shim.status().await?;
        Ok::<_, ShimError>((shim, status))
    };
    match tokio::time::timeout(ANSWER_TIMEOUT, ask).await {
        Ok(Ok((shim, status))) => {
            return match (status.phase, &status.exit) {
                (protocol::Phase::Created, _) => ShimCondition::Created(shim),
                (protocol::Phase::Running, _) => ShimCondition::Running(shim, status),
                (protocol::Phase::Exited, Some(exit)) => ShimCondition::Ended(exit.clone()),
                (protocol::Phase::Exited, None) => ShimCondition::Absent,
            };
        }
        Ok(Err(error)) => {
            tracing::debug!(shim = %folder.display(), %error, "cannot connect to the shim");
        }
        Err(_) => tracing::warn!(shim = %folder.display(), "the shim does not answer"),
    }
    // Check first whether the shim's process exists, and then read the exit record. A shim writes
    // the exit record before it exits, so this order also finds the record of a shim that exits
    // between the two steps.
    let presence = client::presence(folder);
    match ExitRecord::read(folder) {
        Ok(Some(exit)) => ShimCondition::Ended(exit),
        _ if presence == Presence::There => ShimCondition::Silent,
        _ => ShimCondition::Absent,
    }
}

/// Spawns a background task that asks a silent shim again until it answers, and then updates the
/// container's state.
fn ask_later(inner: &Arc<Inner>, container: &Arc<Container>) {
    let (inner, container) = (Arc::clone(inner), Arc::clone(container));
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        loop {
            tokio::select! {
                () = inner.stopping.cancelled() => return,
                () = tokio::time::sleep(RETRY_DELAY) => {}
            }
            match look_at(&inner.shim_folder(&container.id)).await {
                ShimCondition::Silent => {}
                found => return reconcile(&inner, &container, found).await,
            }
        }
    });
}

/// Returns whether the container's record already contains this exit. This happens if the daemon
/// died before it removed the shim's folder.
fn is_recorded(state: &State, exit: &ExitRecord) -> bool {
    !state.phase.has_process() && state.finished_at == exit.finished_at
}

/// Updates the container's state from its shim's status, at once or as soon as the shim answers.
async fn adopt(inner: &Arc<Inner>, container: &Arc<Container>, found: ShimCondition) {
    if matches!(found, ShimCondition::Silent) {
        tracing::warn!(container = %container.id, "the container's shim does not answer; trying again");
        ask_later(inner, container);
        return;
    }
    reconcile(inner, container, found).await;
}

/// Updates the container's state from its shim's status, and removes what an interrupted start has
/// left behind.
async fn reconcile(inner: &Arc<Inner>, container: &Arc<Container>, found: ShimCondition) {
    let had_process = container.phase().has_process();
    let shim_folder = inner.shim_folder(&container.id);
    match found {
        ShimCondition::Silent => {}
        ShimCondition::Running(shim, status) => {
            adopt_running(inner, container, shim, &status).await
        }
        ShimCondition::Created(shim) => {
            // The previous daemon died while it started the container. Undo the start as if it had
            // never been requested.
            launch::destroy(&shim).await;
            start::clean_up(inner, container).await;
            if had_process {
                end::ended(inner, container, &end::lost(inner)).await;
            }
        }
        ShimCondition::Ended(exit) if is_recorded(&container.record().state, &exit) => {
            remove::remove_folder_soon(shim_folder).await;
        }
        ShimCondition::Ended(exit) if exit.error.is_some() && !had_process => {
            start::clean_up(inner, container).await;
        }
        ShimCondition::Ended(exit) => {
            if !had_process {
                let _operation = container.operation.lock().await;
                // The shim does not report the process id after the exit. Use 1, because the state
                // of a running container needs a process id other than 0.
                record_missed_start(inner, container, 1, exit.finished_at).await;
            }
            end::ended(inner, container, &exit).await;
        }
        ShimCondition::Absent if had_process => {
            if shim_folder.exists() {
                launch::destroy_without_shim(shim_folder).await;
            } else {
                // Only a reboot empties the exec root.
                container.record().state.interrupted = true;
            }
            end::ended(inner, container, &end::lost(inner)).await;
        }
        ShimCondition::Absent => {
            if shim_folder.exists() {
                launch::destroy_without_shim(shim_folder).await;
                start::clean_up(inner, container).await;
            }
        }
    }
}

/// Records a start that the previous daemon did not record before it died. The caller holds
/// [`Container::operation`]. Logs an error and returns false if the container's phase does not
/// permit a start.
async fn record_missed_start(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    pid: u32,
    at: Timestamp,
) -> bool {
    let launched = Input::Launched {
        pid,
        at,
        by_user: true,
    };
    let recorded = transition::apply(inner, container, launched).await;
    if let Err(refusal) = &recorded {
        tracing::error!(container = %container.id, %refusal, "cannot adopt the container's process");
    }
    recorded.is_ok()
}

/// Takes over a running container: watches for the exit, and begins the health checks.
async fn adopt_running(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    shim: Shim,
    status: &protocol::ShimStatus,
) {
    let _operation = container.operation.lock().await;
    if !container.phase().has_process() {
        network::recall(inner, container);
        if !record_missed_start(inner, container, status.pid, inner.now()).await {
            return;
        }
    }
    container.record().state.pid = status.pid;
    container.set_shim(Some(shim.clone()));

    end::watch(inner, container, shim.clone());
    health::resume(inner, container);
    crate::oom::resume(inner, container);

    // A commit and a backup end with their daemon.
    let is_abandoned = container.record().thaws_at_start;
    let is_paused = status.paused && !(is_abandoned && shim.resume().await.is_ok());
    container.record().thaws_at_start &= is_paused;

    // Correct the recorded phase if the previous daemon died between pausing or thawing the
    // container and recording the change.
    let recorded = match (is_paused, container.phase()) {
        (true, Phase::Running) => transition::apply(inner, container, Input::Paused).await,
        (false, Phase::Paused) => transition::apply(inner, container, Input::Resumed).await,
        (_, phase) => {
            container.store().await;
            container.notify(false);
            Ok(phase)
        }
    };
    if let Err(refusal) = recorded {
        tracing::error!(container = %container.id, %refusal, "cannot record whether the container is paused");
    }
}

fn claim_volumes(inner: &Arc<Inner>, container: &Arc<Container>) {
    let record = container.record().clone();
    for mount in mounts::uncovered(&record.mounts, &record.host_config)
        .filter(|mount| mount.kind == MountKind::Volume)
    {
        if let Err(failure) = inner.volumes.claim(&mount.volume, &container.id) {
            tracing::warn!(
                container = %container.id, volume = mount.volume, error = failure.message,
                "cannot mount the volume of a running container again"
            );
        }
    }
}

/// Removes the shims, execs and files of containers that no longer exist.
async fn clean_orphans(inner: &Arc<Inner>) {
    for folder in folders(&inner.options.exec_root.join("shim")) {
        let known = id_of(&folder).is_some_and(|id| inner.containers.get(&id).is_some());
        if !known {
            tracing::info!(folder = %folder.display(), "removing the shim of an unknown container");
            end_shim(&folder).await;
        }
    }
    for folder in folders(&inner.options.exec_root.join("exec")) {
        remove_exec_later(inner, folder);
    }
    for folder in folders(&inner.options.exec_root.join("files")) {
        let known = id_of(&folder).is_some_and(|id| inner.containers.get(&id).is_some());
        if !known {
            let _panicked = tokio::task::spawn_blocking(move || files::remove(&folder)).await;
        }
    }
}

fn folders(root: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

async fn end_shim(folder: &Path) {
    if let Ok(Ok(shim)) = tokio::time::timeout(ANSWER_TIMEOUT, Shim::connect(folder)).await {
        launch::destroy(&shim).await;
    } else {
        launch::destroy_without_shim(folder.to_owned()).await;
    }
    remove::remove_folder_soon(folder.to_owned()).await;
}

/// Spawns a background task that waits for the exit of an exec that an earlier daemon created, and
/// then removes the folder of the exec. Clients can no longer reach such an exec. If the earlier
/// daemon had not started the exec's command yet, the shim exits by itself.
fn remove_exec_later(inner: &Arc<Inner>, folder: PathBuf) {
    let inner = Arc::clone(inner);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        tokio::select! {
            () = inner.stopping.cancelled() => return,
            _ = client::wait_in(&folder) => {}
        }
        remove::remove_folder_soon(folder).await;
    });
}

fn has_run(state: &State) -> bool {
    state.finished_at != Timestamp::ZERO
}

/// Finishes the work of the previous daemon: schedules pending restarts, starts containers as their
/// restart policies demand, and completes removals.
fn resume(inner: &Arc<Inner>) {
    inner.boots.close();
    // Containers wait for those that they need, so all are marked before the first one starts.
    for container in inner.containers.all() {
        let record = container.record();
        let boots = lifecycle::wants_boot(&record.host_config.restart_policy, &record.state);
        container.boots.store(boots, Ordering::Relaxed);
    }

    for container in inner.containers.all() {
        let record = container.record().clone();
        let state = &record.state;
        let auto_remove = record.host_config.auto_remove;
        let was_to_be_removed = match state.phase {
            Phase::Removing => true,
            Phase::Exited => auto_remove && has_run(state),
            // Its client has lost the daemon before the start, and the name would stay taken. With a silent shim,
            // it may run after all.
            Phase::Created => auto_remove && !inner.shim_folder(&container.id).exists(),
            _ => false,
        };
        match state.phase {
            Phase::Restarting | Phase::Exited
                if !auto_remove && !inner.options.starts_containers => {}
            Phase::Restarting => {
                // After a reboot, the clock may be far behind.
                let whole = Duration::from_millis(state.restart_delay_ms);
                let delay = state.restart_at.since(inner.now()).min(whole);
                start::restart_after(inner, &container, delay);
            }
            Phase::Exited if container.boots.load(Ordering::Relaxed) => {
                start::start_with_daemon(inner, &container);
            }
            Phase::Running | Phase::Paused if state.rejoins_network => {
                sidecars::restart(inner, Arc::clone(&container));
            }
            _ if was_to_be_removed => finish_removal(inner, &container, auto_remove),
            _ => {}
        }
    }
}

/// Spawns a background task that removes a container which the previous daemon had not completely
/// removed.
fn finish_removal(inner: &Arc<Inner>, container: &Arc<Container>, auto_remove: bool) {
    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let tracker = inner.tasks.clone();
    let pending = inner.pending.token();
    tracker.spawn(async move {
        let _pending = pending;
        let _operation = container.operation.lock().await;
        let with_volumes = auto_remove || container.record().state.removes_volumes;
        if let Err(failure) = remove::finish(&inner, &container, with_volumes).await {
            tracing::warn!(
                container = %container.id, error = failure.message,
                "cannot finish the removal of the container"
            );
        }
    });
}
