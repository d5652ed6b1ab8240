//! Launches a container's process: prepares the files and mounts that it needs, and starts the
//! shim.

pub(crate) mod exec_user;
pub(crate) mod own_files;
pub(crate) mod spec_input;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_proto::error::{ErrorKind, Failure, chain};

use shoal_engine_sys::fs::Directory;
use tokio_util::sync::CancellationToken;

use super::cgroup;
use super::instance::Container;
use super::lifecycle::signal;
use super::logs::{log_metadata, log_source};
use super::mounts::fills;
use super::network::{self, files};
use super::record::{MountKind, MountRecord, Record};
use crate::engine::Inner;
use crate::{apparmor, cdi};
use shoal_host::options::{DOCKER_RUNTIME, INNER_RUNTIMES};
use shoal_host::remap::IdMap;
use shoal_host::rootfs::RootfsMount;
use shoal_network::Sandbox;
use shoal_runtime::shim::client::{Shim, ShimError};
use shoal_runtime::shim::config::{
    BUNDLE_FILE, LogSink, Restore, RuntimeKind, ShimConfig, WindowSize,
};
use shoal_runtime::shim::protocol::LOG_FAILURE;
use shoal_runtime::spec::{self, BuiltSpec, ExecBasis};
use shoal_runtime::user::{self, ContainerUser};

/// Longest time to wait for a shim to kill its processes, and for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of resolved users in the cache.
const MAX_CACHED_USERS: usize = 1_000;

/// Exit statuses of a start whose program is missing or cannot be executed.
const NOT_EXECUTABLE: [i32; 2] = [126, 127];

/// Reason why a start failed, and the exit status that Docker reports for the failure.
#[derive(Debug)]
pub(crate) struct LaunchError {
    pub(crate) failure: Failure,
    pub(crate) exit_code: i32,
    /// Whether the restart policy tries again. After a reboot, nearly everything can come late: an address of the
    /// host, a device, a log server or another container.
    pub(crate) may_pass: bool,
}

impl LaunchError {
    /// Reports a mount whose source is not there, such as a file server that boots more slowly than this host.
    fn of_mount(failure: Failure) -> Self {
        Self {
            may_pass: true,
            ..failure.into()
        }
    }
}

impl From<Failure> for LaunchError {
    fn from(failure: Failure) -> Self {
        // A removed network or container does not come back. A port or a fixed address that is taken
        // would go to this container as soon as its present user restarts.
        let lasts = matches!(
            failure.kind,
            ErrorKind::NotFound | ErrorKind::PermissionDenied
        ) || shoal_network::is_port_taken(&failure);
        Self {
            failure,
            exit_code: super::lifecycle::START_FAILED,
            may_pass: !lasts,
        }
    }
}

impl From<ShimError> for LaunchError {
    fn from(error: ShimError) -> Self {
        let exit_code = error.exit_code();
        // As in dockerd, a program that cannot be run is reported as an invalid request.
        let is_broken = NOT_EXECUTABLE.contains(&exit_code);
        let kind = if is_broken {
            ErrorKind::InvalidArgument
        } else {
            ErrorKind::Internal
        };

        // The shim also opens the log, which is no fault of the runtime.
        let cause = chain(&error);
        let layers = match cause.starts_with(LOG_FAILURE) {
            true => "",
            false => "failed to create shim task: OCI runtime create failed: ",
        };
        let message = format!("failed to create task for container: {layers}{cause}");

        Self {
            failure: Failure::new(kind, message),
            exit_code,
            // Somebody may repair the program, and a device or a log server may come late.
            may_pass: true,
        }
    }
}

/// A mount whose source is resolved to a path on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResolvedMount {
    pub(crate) source: PathBuf,
    pub(crate) record: MountRecord,
}

/// Mounts, files and settings that [`prepare_disk`] has prepared for a start.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) mounts: Vec<ResolvedMount>,
    pub(crate) files: Vec<(PathBuf, String)>,
    /// Root file systems of mounted images, by destination.
    pub(crate) images: BTreeMap<PathBuf, RootfsMount>,
    /// User, group and supplementary groups of the container's process.
    pub(crate) user: ContainerUser,
    /// Log destination for the shim.
    pub(crate) log: LogSink,
    /// Changes to the OCI specification that the requested CDI devices need.
    pub(crate) devices: cdi::Edits,
    pub(crate) rootfs: Option<RootfsMount>,
}

/// Prepares everything on the disk that a container needs before its shim starts. Blocks.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) fn prepare_disk(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
) -> Result<Disk, LaunchError> {
    let record = container.record().clone();
    // Remove the folder of an earlier run, in case the cleanup after that run did not finish.
    super::record::remove_folder(&inner.shim_folder(&record.id));
    files::prepare(
        &record,
        &container.folder,
        inner.id_map(&record.host_config),
    )?;

    log_metadata::write(&record, &container.folder);
    apparmor::load_for(&record.host_config)?;
    cgroup::activate_parent(inner, &record);
    let rootfs = inner.snapshots.describe(&record.id)?;
    let mut disk = Disk {
        user: user_of(inner, container, &record)?,
        log: log_source::sink(
            &record,
            &container.folder,
            &shoal_host::options::host_name(),
            inner.task_logs.rotation(&record),
        )?,
        devices: vendor_devices(inner, &record)?,
        rootfs: Some(rootfs),
        ..Disk::default()
    };
    container.is_pristine.store(false, Ordering::SeqCst);

    super::mounts::docker_paths::make_mount_point(&record.mounts);
    for mount in super::mounts::uncovered(&record.mounts, &record.host_config) {
        let source = match mount.kind {
            MountKind::Volume => {
                volume_source(inner, &record, mount).map_err(LaunchError::of_mount)?
            }
            MountKind::Bind => bind_source(mount, inner.id_map(&record.host_config))
                .map_err(LaunchError::of_mount)?,
            MountKind::Tmpfs => PathBuf::new(),
            MountKind::Image => {
                let mounted = inner.snapshots.describe(&mount.snapshot)?;
                let target = mounted.target.clone();
                disk.images
                    .insert(PathBuf::from(&mount.destination), mounted);
                target
            }
        };
        disk.mounts.push(ResolvedMount {
            source,
            record: mount.clone(),
        });
    }

    // A container that joins another one also gets the network files that the other one has mounted.
    let owners_mounts = network::owner(inner, container).record().mounts.clone();
    for (path, target) in files::mounts(inner, container) {
        let is_it =
            |mount: &&MountRecord| mount.kind == MountKind::Bind && mount.destination == target;
        match owners_mounts.iter().find(is_it) {
            Some(mount) => disk.mounts.push(ResolvedMount {
                source: PathBuf::from(&mount.source),
                record: MountRecord {
                    writable: mount.writable && !record.host_config.readonly_rootfs,
                    ..mount.clone()
                },
            }),
            None => disk.files.push((path, target.to_owned())),
        }
    }

    add_secrets(inner, &record, &mut disk)?;
    if let Some(home) = mounted_home(&disk) {
        disk.user.home = home;
    }
    Ok(disk)
}

/// Adds the secrets and configs of a task, or those of a plain container. Blocks.
fn add_secrets(inner: &Inner, record: &Record, disk: &mut Disk) -> Result<(), Failure> {
    let secrets = inner.files_folder(&record.id);
    for file in &record.files {
        let source = secrets.join(&file.name);
        if !source.exists() {
            return Err(Failure::conflict(format!(
                "the secret or config for {} was lost when this machine restarted, or deleted when \
                 its task ended",
                file.target
            )));
        }
        disk.files.push((source, file.target.clone()));
    }

    for file in own_files::place(inner, record)? {
        disk.mounts
            .retain(|mount| mount.record.destination != file.target);
        disk.files.push((secrets.join(&file.name), file.target));
    }
    Ok(())
}

/// Returns the user's home directory in a `passwd` file that comes from a mount, a secret or a config.
fn mounted_home(disk: &Disk) -> Option<String> {
    let mounted = |target: &str| {
        let mut mounts = disk
            .mounts
            .iter()
            .filter(|mount| mount.record.subpath.is_empty());
        let mount = mounts.find(|mount| mount.record.destination == target);
        let file = disk.files.iter().find(|(_, path)| path == target);
        mount
            .map(|mount| &mount.source)
            .or(file.map(|(source, _)| source))
    };
    match mounted("/etc/passwd") {
        Some(file) => user::home_in(Path::new("/"), file, disk.user.uid),
        None => user::home_in(mounted("/etc")?, Path::new("passwd"), disk.user.uid),
    }
}

pub(crate) fn vendor_devices(inner: &Inner, record: &Record) -> Result<cdi::Edits, Failure> {
    let names = cdi::names(
        record
            .host_config
            .device_requests
            .as_deref()
            .unwrap_or_default(),
    )?;
    if names.is_empty() {
        return Ok(cdi::Edits::default());
    }
    cdi::Registry::read(&cdi::folders(&inner.options.containers.cdi_folders)).edits(&names)
}

fn volume_source(
    inner: &Arc<Inner>,
    record: &Record,
    mount: &MountRecord,
) -> Result<PathBuf, Failure> {
    let id = record.id.as_str();
    let root = inner.volumes.mount(&mount.volume, id)?;
    // An update creates a container while its predecessor on another node may still have the plugin's disk. So
    // such a volume is filled at the first start, not at the creation.
    if mount.is_of_plugin()
        && !mount.no_copy
        && record.state.phase == super::lifecycle::Phase::Created
    {
        fills::fill(inner, id, mount, &root, !mount.anonymous)?;
    }

    let attributes = [
        ("container", id.to_owned()),
        ("destination", mount.destination.clone()),
        ("driver", mount.driver.clone()),
        ("propagation", mount.propagation.clone()),
        ("read/write", mount.writable.to_string()),
    ];

    let attributes = attributes
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();

    inner
        .events
        .publish("volume", "mount", &mount.volume, attributes);
    if mount.subpath.is_empty() {
        return Ok(root);
    }
    // This call only checks the subpath, to report errors early. A container may change the path
    // before the runtime mounts it, so the runtime resolves the subpath again.
    inner
        .volumes
        .open_subpath(&mount.volume, Path::new(&mount.subpath))?;

    Ok(root)
}

/// Returns the mounts that use a subpath of a volume or image, as a map from destination to
/// subpath.
fn subpaths(disk: &Disk, runtime: &RuntimeKind) -> Result<BTreeMap<PathBuf, PathBuf>, Failure> {
    let with = disk
        .mounts
        .iter()
        .map(|mount| &mount.record)
        .filter(|record| !record.subpath.is_empty());

    let found: BTreeMap<PathBuf, PathBuf> = with
        .map(|record| {
            (
                PathBuf::from(&record.destination),
                PathBuf::from(&record.subpath),
            )
        })
        .collect();

    if *runtime != RuntimeKind::Builtin && !(found.is_empty() && disk.images.is_empty()) {
        return Err(Failure::invalid(
            "only the built-in runtime can mount images and subpaths of volumes",
        ));
    }

    Ok(found)
}

/// Returns the source of a bind mount. A missing one is created for the container's root user.
pub(crate) fn bind_source(mount: &MountRecord, map: Option<&IdMap>) -> Result<PathBuf, Failure> {
    let source = PathBuf::from(&mount.source);
    if source.exists() {
        return Ok(source);
    }
    super::mounts::check_source(mount)?;

    let created = match map.map(IdMap::root) {
        None => std::fs::create_dir_all(&source),
        owner => {
            // A new folder in which another start has made its own would count as replaced.
            static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
            let _turn = TURN.lock();
            Directory::open(Path::new("/"))
                .and_then(|root| root.make_path_for(&source, 0o755, owner).map(drop))
        }
    };
    created.map_err(|error| {
        Failure::new(
            ErrorKind::Internal,
            format!(
                "error while creating mount source path '{}': {}",
                mount.source,
                chain(&error)
            ),
        )
    })?;

    Ok(source)
}

/// Unmounts the volumes that [`prepare_disk`] has mounted. Logs failures and continues. Blocks.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) fn release_disk(inner: &Arc<Inner>, container: &Arc<Container>) {
    let volumes: Vec<_> = {
        let record = container.record();
        super::mounts::uncovered(&record.mounts, &record.host_config)
            .filter(|mount| mount.kind == MountKind::Volume)
            .map(|mount| (mount.volume.clone(), mount.driver.clone()))
            .collect()
    };

    for (volume, driver) in volumes {
        match inner.volumes.unmount(&volume, &container.id) {
            Ok(()) => {
                let attributes = [("container", container.id.clone()), ("driver", driver)];
                let attributes = attributes
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect();
                inner
                    .events
                    .publish("volume", "unmount", &volume, attributes);
            }
            Err(failure) => {
                tracing::warn!(
                    container = %container.id,
                    volume,
                    error = failure.message,
                    "cannot unmount a volume"
                );
            }
        }
    }
}

/// Returns the runtime called `name`. `programs` are the runtime binaries given with `--add-runtime`.
fn runtime_named(programs: &BTreeMap<String, PathBuf>, name: &str) -> Result<RuntimeKind, Failure> {
    if name.is_empty() || INNER_RUNTIMES.contains(&name) {
        return Ok(RuntimeKind::Builtin);
    }
    match programs.get(name).cloned() {
        Some(path) => Ok(RuntimeKind::Binary {
            path,
            args: Vec::new(),
        }),
        None if name == DOCKER_RUNTIME => Ok(RuntimeKind::Builtin),
        None => Err(Failure::invalid(format!(
            "unknown or invalid runtime name: {name}"
        ))),
    }
}

/// Returns the initial size of the terminal; `None` if the request gives no valid size.
fn console_size([rows, columns]: [u32; 2]) -> Option<WindowSize> {
    let rows = u16::try_from(rows).ok()?;
    let columns = u16::try_from(columns).ok()?;
    (rows > 0 && columns > 0).then_some(WindowSize { columns, rows })
}

/// Resolves the user of the container's process in the container's `/etc/passwd` and `/etc/group`.
/// The result is cached for other new containers of the same image. A container that has run before
/// or has received files may have other users, so the cache is not used for it.
fn user_of(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    record: &Record,
) -> Result<ContainerUser, Failure> {
    let groups = record.host_config.group_add.clone().unwrap_or_default();
    let is_pristine = || container.is_pristine.load(Ordering::SeqCst);
    let key = (record.image, record.config.user.clone(), groups);
    if is_pristine()
        && let Some(known) = inner.users.lock().get(&key)
    {
        return Ok(known.clone());
    }
    let root = Directory::from(inner.snapshots.open_root(&record.id)?);
    let found =
        user::resolve(&root, &key.1, &key.2).map_err(|error| Failure::invalid(chain(&error)))?;
    // Ask again, because a copy may have begun meanwhile.
    if is_pristine() {
        let mut users = inner.users.lock();
        if users.len() >= MAX_CACHED_USERS {
            users.clear();
        }
        users.insert(key, found.clone());
    }

    Ok(found)
}

/// Starts the shim, which creates the container's process. The process does not execute its program
/// yet. Cancelling `given_up` aborts the start.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) async fn spawn(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    record: &Record,
    sandbox: Option<Sandbox>,
    disk: Disk,
    restore: Option<Restore>,
    given_up: &CancellationToken,
) -> Result<Shim, LaunchError> {
    let (mut config, built) = configure(inner, record, sandbox, disk)?;
    config.restore = restore;
    container.set_exec_basis(Arc::new(ExecBasis::of(&built.spec)));
    let folder = inner.shim_folder(&record.id);
    let shim = Shim::spawn_unless(&inner.shim_program, &folder, &config, built, given_up).await?;
    Ok(shim)
}

/// Returns the configuration of a container's shim, and the OCI specification.
pub(crate) fn configure(
    inner: &Arc<Inner>,
    record: &Record,
    sandbox: Option<Sandbox>,
    disk: Disk,
) -> Result<(ShimConfig, BuiltSpec), Failure> {
    let missing = || Failure::new(ErrorKind::Internal, "the container has no root file system");
    let rootfs = disk.rootfs.clone().ok_or_else(missing)?;
    let input = spec_input::describe(
        inner,
        record,
        &disk,
        sandbox,
        rootfs.target.clone(),
        disk.user.clone(),
    )?;

    let mut built = spec::build(&input).map_err(|error| Failure::invalid(chain(&error)))?;
    disk.devices.apply(&mut built.spec)?;
    let runtime = runtime_named(&inner.current().runtimes, &record.host_config.runtime)?;
    let config = ShimConfig {
        id: record.id.clone(),
        subpaths: subpaths(&disk, &runtime)?,
        images: disk.images,
        runtime,
        terminal: record.config.tty,
        console_size: console_size(record.host_config.console_size),
        open_stdin: record.config.open_stdin,
        stdin_once: record.config.stdin_once,
        log: disk.log,
        rootfs: Some(rootfs),
        cgroup: input.cgroup.clone(),
        id_map: input.user_namespace.map(|(_, map)| map),
        restore: None,
        serves_client: false,
    };
    Ok((config, built))
}

/// Kills all processes of a shim and waits for the shim to exit.
pub(crate) async fn destroy(shim: &Shim) {
    match tokio::time::timeout(KILL_TIMEOUT, shim.signal(signal::KILL, true)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::debug!(
                shim = %shim.dir().display(),
                %error,
                "cannot kill the processes of a shim; they may have exited already"
            )
        }
        Err(_) => {
            tracing::warn!(
                shim = %shim.dir().display(),
                "the shim does not answer the request to kill its processes"
            )
        }
    }

    match tokio::time::timeout(KILL_TIMEOUT, shim.wait()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            tracing::debug!(shim = %shim.dir().display(), %error, "the shim had exited already")
        }
        Err(_) => {
            tracing::warn!(
                shim = %shim.dir().display(),
                "the processes of a shim do not exit after SIGKILL"
            )
        }
    }
}

/// Kills the remaining processes of a container or exec whose shim has exited. Kills only processes
/// in the cgroup that the configuration in the shim's folder names.
pub(crate) async fn destroy_without_shim(folder: PathBuf) {
    let Ok(bytes) = std::fs::read(folder.join(BUNDLE_FILE)) else {
        return;
    };
    let Ok(config) = serde_json::from_slice::<ShimConfig>(&bytes) else {
        return;
    };
    cgroup::destroy(config.cgroup).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_gives_up_only_for_removed_and_taken_things() {
        use ErrorKind::{Conflict, Internal, InvalidArgument, NotFound, PermissionDenied};

        for (kind, message, may_pass) in [
            (Internal, "Cannot assign requested address", true),
            (
                InvalidArgument,
                "parent interface eth1 does not exist",
                true,
            ),
            (Conflict, "container vpn is exited", true),
            (Internal, "port is already allocated", false),
            (PermissionDenied, "Address 10.0.0.2 already in use", false),
            (NotFound, "network lan not found", false),
        ] {
            let error = LaunchError::from(Failure::new(kind, message));
            assert_eq!(error.may_pass, may_pass, "{message}");
        }
    }

    #[test]
    fn libcontainer_is_a_name_of_the_built_in_runtime() {
        let programs = BTreeMap::from([("crun".to_owned(), PathBuf::from("/usr/bin/crun"))]);
        for name in ["", "shoal", "libcontainer", "runc"] {
            let runtime = runtime_named(&programs, name).unwrap();
            assert_eq!(runtime, RuntimeKind::Builtin, "{name}");
        }

        let binary = runtime_named(&programs, "crun").unwrap();
        assert!(matches!(binary, RuntimeKind::Binary { .. }));
        assert!(runtime_named(&programs, "nosuch").is_err());
    }
}
