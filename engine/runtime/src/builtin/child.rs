//! The container's first process, from the fork to the start of the program.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use oci_spec::runtime::{
    Hooks, Linux, LinuxNamespaceType, LinuxResources, LinuxTimeOffset, Process, Spec,
};
use shoal_engine_sys::fs::Directory;
use shoal_engine_sys::namespace::TimeOffsets;
use shoal_engine_sys::process::Fork;
use shoal_engine_sys::user_namespace::UserNamespace;
use shoal_engine_sys::{namespace, process, pty};

use super::rootfs::{self, Root, attach, clone_handle};
use super::stage::Stage;
use super::watch::Watch;
use super::{Namespaces, cannot};
use crate::bundle::{INIT_ANNOTATION, read_filter, read_spec, resource_number};
use crate::cgroup::{self, Cgroup};
use crate::confine::{
    self, apply_to_self, connect_console, last_scheduler, may_fork, set_personality, take_pipes,
};
use crate::creator::Message;
use crate::hooks;
use crate::launch::{Launch, enter_and_become};
use crate::runtime::ChildStreams;
use crate::shim::config::ShimConfig;
use crate::shim::protocol::{FailureKind, RuntimeFailure};

/// Ends of the pipes that connect the container's first process to the shim.
pub(super) struct Pipes {
    /// Pipe for [`Message`]s to the shim, for example that the container is created.
    pub(super) messages: OwnedFd,
    /// Pipe for the reason why the container's program could not be executed.
    pub(super) report: OwnedFd,
    /// Pipe on which this process waits for the shim. A byte lets the process continue; closing the
    /// pipe ends the process.
    pub(super) resume: OwnedFd,
    /// Pipe for the id of the container's first process, if the container is in a user namespace.
    /// The shim's child then forks the first process. `None` without a user namespace.
    pub(super) second_pid: Option<OwnedFd>,
}

impl Pipes {
    /// Waits until the shim lets this process continue.
    fn wait(&self) -> io::Result<()> {
        match rustix::io::retry_on_intr(|| rustix::io::read(&self.resume, &mut [0]))? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Sets up the container from inside, waits until the shim starts the container, and executes the
/// program. `forked_at` is the time at which the shim began to fork this process.
pub(super) fn run(
    dir: &Path,
    config: &ShimConfig,
    namespaces: &Namespaces,
    streams: ChildStreams,
    mut pipes: Pipes,
    forked_at: Duration,
) -> ! {
    let mut watch = Watch::new(forked_at);
    let launch = match build(dir, config, namespaces, streams, &mut pipes, &mut watch) {
        Ok(launch) => launch,
        Err(failure) => {
            let code = failure.exit_code();
            // Sending fails only if the shim has died. Nobody needs the message then.
            let _ = Message::Failed(failure).send(&pipes.messages);
            process::exit_now(code);
        }
    };

    let created = Message::Created(std::process::id(), Some(watch.timings));
    let sent = created.send(&pipes.messages);
    // An error means that the shim has died or has abandoned the container.
    if sent.and_then(|()| pipes.wait()).is_err() {
        process::exit_now(1);
    }
    launch.run()
}

/// Sets up the container from inside. Returns the [`Launch`] that executes the program when the
/// container is started.
fn build(
    dir: &Path,
    config: &ShimConfig,
    namespaces: &Namespaces,
    streams: ChildStreams,
    pipes: &mut Pipes,
    watch: &mut Watch,
) -> Result<Launch, RuntimeFailure> {
    let spec = read_spec(dir)?;
    let (Some(oci), Some(linux)) = (spec.process(), spec.linux()) else {
        return Err(RuntimeFailure::other(
            "the specification has no process, or is not for Linux",
        ));
    };
    refuse_unsupported(oci, linux, namespaces.user.is_some())?;
    rootfs::check_propagation(linux)?;
    let mut launch = prepare_launch(dir, &spec, oci, pipes)?;

    apply_to_self(oci)?;
    set_personality(linux.personality().as_ref())?;
    // This process still holds file descriptors of the host. Processes that share a namespace with
    // this process must not be able to trace it and take the descriptors.
    process::hide_from_tracers().map_err(|error| cannot("prevent tracing", &error))?;
    watch.timings.specification_ns = watch.lap();

    enter_cgroup(config, linux)?;
    watch.timings.cgroup_ns = watch.lap();

    let console = match &streams {
        ChildStreams::Terminal { console_socket } => Some(connect_console(console_socket)?),
        ChildStreams::Pipes { .. } => None,
    };
    join_namespaces(namespaces)?;
    let root = match &namespaces.user {
        None => root_on_host(config, namespaces, &spec, linux, watch)?,
        Some(path) => {
            root_in_user_namespace(path, config, namespaces, &spec, (oci, linux), pipes, watch)?
        }
    };
    rustix::process::setsid().map_err(|error| cannot("begin a session", &error.into()))?;
    root.furnish(config, &spec, linux)?;

    if let Some(hooks) = spec.hooks() {
        if hooks.start_container().is_some() && !may_fork(oci) {
            let text = "startContainer hooks cannot be run by a process of the deadline \
                        scheduler, which may have no children";
            return Err(RuntimeFailure::new(FailureKind::CannotApply, text));
        }
        run_hooks(dir, config, &spec, hooks, pipes)?;
        launch = launch.with_hooks(hooks, &config.id, dir, spec.annotations());
    }

    root.enter(linux)
        .map_err(|error| cannot("enter the root file system", &error))?;
    drop(root);
    watch.timings.mounts_ns = watch.lap();

    let inside =
        Directory::open(Path::new("/")).map_err(|error| cannot("open the root", &error))?;
    match streams {
        ChildStreams::Pipes {
            stdin,
            stdout,
            stderr,
        } => take_pipes(&inside, &stdin, &stdout, &stderr)
            .map_err(|error| cannot("set up the streams", &error))?,
        ChildStreams::Terminal { .. } => {
            let console = console.ok_or_else(|| RuntimeFailure::other("no console socket"))?;
            take_terminal(&inside, oci, &console)?;
        }
    }
    become_user(&inside, oci)?;
    launch.find()?;
    watch.timings.user_ns = watch.lap();
    Ok(launch)
}

fn prepare_launch(
    dir: &Path,
    spec: &Spec,
    oci: &Process,
    pipes: &Pipes,
) -> Result<Launch, RuntimeFailure> {
    let report = pipes
        .report
        .try_clone()
        .map_err(|error| cannot("duplicate the report pipe", &error))?;
    let launch = Launch::new(oci, read_filter(dir)?, report)?.with_last_scheduler(oci);

    let annotations = spec.annotations().as_ref();
    if annotations.is_some_and(|annotations| annotations.contains_key(INIT_ANNOTATION)) {
        let single = process::SingleThread::prove()
            .map_err(|error| cannot("become the init process", &error))?;
        return Ok(launch.below_init(single));
    }
    Ok(launch)
}

/// Makes the remaining namespaces and mounts the root file system of a container in the host's user
/// namespace.
fn root_on_host(
    config: &ShimConfig,
    namespaces: &Namespaces,
    spec: &Spec,
    linux: &Linux,
    watch: &mut Watch,
) -> Result<Root, RuntimeFailure> {
    if let Some(offsets) = time_offsets(namespaces, linux)? {
        watch.pause();
        enter_new_time_namespace(&offsets)
            .map_err(|error| cannot("make a time namespace", &error))?;
        watch.resume();
    }
    make_cgroup_namespace_and_set_names(namespaces, spec)?;
    Root::mount(config, spec, linux)
}

/// Enters the user namespace at `path`, makes the remaining namespaces there, and returns the root
/// file system. Returns only in a second child process, see [`enter_user_namespace`].
fn root_in_user_namespace(
    path: &Path,
    config: &ShimConfig,
    namespaces: &Namespaces,
    spec: &Spec,
    (oci, linux): (&Process, &Linux),
    pipes: &mut Pipes,
    watch: &mut Watch,
) -> Result<Root, RuntimeFailure> {
    // Set the limits before this process enters the user namespace, because raising a limit needs
    // the rights of the host's root.
    set_limits(oci)?;
    let user = UserNamespace::open(path)
        .map_err(|error| cannot(&format!("open the user namespace {path:?}"), &error))?;
    Stage::set(config, spec, linux, &user)?;

    watch.pause();
    let offsets = time_offsets(namespaces, linux)?;
    enter_user_namespace(&user, namespaces, offsets, pipes.second_pid.take())?;
    if namespaces.new_time {
        watch.resume();
    }

    make_cgroup_namespace_and_set_names(namespaces, spec)?;
    let stage =
        Stage::found().map_err(|error| cannot("find the mounts made by the host", &error))?;
    Root::of_stage(stage)
}

/// Lets the shim run the `createRuntime` hooks on the host, then runs the `createContainer` hooks.
fn run_hooks(
    dir: &Path,
    config: &ShimConfig,
    spec: &Spec,
    hooks: &Hooks,
    pipes: &Pipes,
) -> Result<(), RuntimeFailure> {
    if hooks::has_create_runtime(hooks) {
        let sent = Message::RunHooks.send(&pipes.messages);
        sent.and_then(|()| pipes.wait())
            .map_err(|error| cannot("wait for the hooks", &error))?;
    }
    let state = hooks::State {
        id: &config.id,
        bundle: dir,
        status: "creating",
        pid: Some(std::process::id()),
        annotations: spec.annotations().as_ref(),
    };
    hooks::run(
        "createContainer",
        hooks.create_container().as_deref(),
        &state,
        None,
    )
}

/// Returns an error if the specification asks for something that the built-in runtime does not
/// support. `joins_user` tells whether the container joins a user namespace.
pub(super) fn refuse_unsupported(
    oci: &Process,
    linux: &Linux,
    joins_user: bool,
) -> Result<(), RuntimeFailure> {
    // If the container joins a user namespace, the specification repeats the id mappings of that
    // namespace. Only runtime binaries use these mappings. The built-in runtime ignores them.
    let maps = !joins_user && (linux.uid_mappings().is_some() || linux.gid_mappings().is_some());
    let is_set = |label: &Option<String>| label.as_deref().is_some_and(|label| !label.is_empty());
    let resources = linux.resources().as_ref();
    let asked = [
        (
            "an SELinux label",
            is_set(oci.selinux_label()) || is_set(linux.mount_label()),
        ),
        ("CPU affinity of execs", oci.exec_cpu_affinity().is_some()),
        ("user mappings", maps),
        (
            "a scheduler that children do not inherit, in a user namespace",
            joins_user && last_scheduler(oci).is_some(),
        ),
        ("Intel RDT", linux.intel_rdt().is_some()),
        ("network devices", linux.net_devices().is_some()),
        ("a memory policy", linux.memory_policy().is_some()),
        (
            "a seccomp profile that was not compiled",
            linux.seccomp().is_some(),
        ),
        (
            "network priorities",
            resources.is_some_and(|resources| resources.network().is_some()),
        ),
        (
            "RDMA limits",
            resources.is_some_and(|resources| resources.rdma().is_some()),
        ),
        (
            "unified cgroup settings",
            resources.is_some_and(|resources| resources.unified().is_some()),
        ),
    ];
    match asked.iter().find(|(_, asked)| *asked) {
        Some((feature, _)) => {
            let text = format!(
                "the specification asks for {feature}, which the built-in runtime does not support"
            );
            Err(RuntimeFailure::new(FailureKind::CannotApply, text))
        }
        None => Ok(()),
    }
}

/// Makes the container's cgroup and moves this process into it. This must happen before the steps
/// that use much memory, so that the memory is charged to the cgroup.
pub(crate) fn enter_cgroup(config: &ShimConfig, linux: &Linux) -> Result<(), RuntimeFailure> {
    let none = LinuxResources::default();
    let resources = linux.resources().as_ref().unwrap_or(&none);
    let cgroup = Cgroup::open(&config.cgroup).map_err(|error| cannot("use cgroups", &error))?;
    cgroup::create::create(&cgroup, resources).map_err(|error| {
        RuntimeFailure::new(FailureKind::CannotApply, shoal_proto::error::chain(&error))
    })?;
    let entered = process::SingleThread::prove().and_then(|single| cgroup.enter(&single));
    entered.map_err(|error| cannot("enter the cgroup", &error))
}

fn join_namespaces(namespaces: &Namespaces) -> Result<(), RuntimeFailure> {
    for (kind, path) in &namespaces.joined {
        namespace::enter(path, *kind as u32).map_err(|error| {
            cannot(
                &format!("join the {} namespace {path:?}", kind_name(*kind)),
                &error,
            )
        })?;
    }
    Ok(())
}

/// Enters the user namespace and makes the container's new namespaces there. From then on the
/// process has no rights on the host.
///
/// This process cannot change its own PID namespace. So it forks a child in the right PID
/// namespace, sends the child's id on `second_pid`, and exits. This function returns in the child,
/// whose parent is the shim.
fn enter_user_namespace(
    user: &UserNamespace,
    namespaces: &Namespaces,
    time_offsets: Option<String>,
    second_pid: Option<OwnedFd>,
) -> Result<(), RuntimeFailure> {
    let no_time_namespace = |error: io::Error| cannot("make a time namespace", &error);
    // Open the kernel's file for clock offsets now, because this needs the rights of the host's
    // root.
    let time = match time_offsets {
        Some(offsets) => Some((TimeOffsets::open().map_err(no_time_namespace)?, offsets)),
        None => None,
    };

    if let Some(path) = &namespaces.joined_pid {
        // Join the PID namespace before the fork, because joining affects only processes that are
        // forked afterwards.
        namespace::enter(path, LinuxNamespaceType::Pid as u32)
            .map_err(|error| cannot(&format!("join the PID namespace {path:?}"), &error))?;
    }
    user.enter()
        .map_err(|error| cannot("enter the user namespace", &error))?;
    let new_pid = namespaces.new & LinuxNamespaceType::Pid as u32;
    let others = namespaces.new & !new_pid;
    namespace::new_namespaces(others)
        .map_err(|error| cannot("make the container's namespaces", &error))?;
    if let Some((file, offsets)) = time {
        // Make the time namespace before the fork, because only processes that are forked
        // afterwards are in the new namespace.
        file.make(&offsets).map_err(no_time_namespace)?;
    }

    let forked =
        process::SingleThread::prove().and_then(|single| single.fork_sibling_into(new_pid));
    match forked.map_err(|error| cannot("make the container's first process", &error))? {
        Fork::Child => {
            // Close the child's copy of the pipe. If the parent dies before it sends the id, the
            // pipe is then closed everywhere, and the shim notices the death.
            drop(second_pid);
            Ok(())
        }
        Fork::Parent(pid) => {
            let message = Message::Created(pid, None);
            let sent = second_pid.is_some_and(|pipe| message.send(&pipe).is_ok());
            process::exit_now(i32::from(!sent))
        }
    }
}

/// Returns the clock offsets of the container's new time namespace, in the kernel's format. Returns
/// `None` if the container has no time namespace of its own.
fn time_offsets(namespaces: &Namespaces, linux: &Linux) -> Result<Option<String>, RuntimeFailure> {
    let offsets = linux
        .time_offsets()
        .as_ref()
        .filter(|offsets| !offsets.is_empty());
    if namespaces.new_time {
        let line = |(clock, offset): (&String, &LinuxTimeOffset)| {
            format!(
                "{clock} {} {}\n",
                offset.secs().unwrap_or(0),
                offset.nanosecs().unwrap_or(0)
            )
        };
        return Ok(Some(offsets.into_iter().flatten().map(line).collect()));
    }
    match offsets {
        None => Ok(None),
        Some(_) => {
            let text = "time offsets need a time namespace of the container's own";
            Err(RuntimeFailure::new(FailureKind::CannotApply, text))
        }
    }
}

fn enter_new_time_namespace(offsets: &str) -> io::Result<()> {
    TimeOffsets::open()?.make(offsets)?;
    namespace::enter_clocks_of_children()
}

/// Makes the cgroup namespace, and sets host name and domain name in the new UTS namespace.
fn make_cgroup_namespace_and_set_names(
    namespaces: &Namespaces,
    spec: &Spec,
) -> Result<(), RuntimeFailure> {
    if namespaces.new_cgroup {
        namespace::new_cgroup_namespace()
            .map_err(|error| cannot("make a cgroup namespace", &error))?;
    }
    if !namespaces.own_uts {
        return Ok(());
    }
    if let Some(name) = spec.hostname() {
        rustix::system::sethostname(name.as_bytes())
            .map_err(|error| cannot(&format!("set the host name {name:?}"), &error.into()))?;
    }
    if let Some(name) = spec.domainname() {
        rustix::system::setdomainname(name.as_bytes())
            .map_err(|error| cannot(&format!("set the domain name {name:?}"), &error.into()))?;
    }
    Ok(())
}

fn kind_name(kind: LinuxNamespaceType) -> &'static str {
    match kind {
        LinuxNamespaceType::Network => "network",
        LinuxNamespaceType::Ipc => "IPC",
        LinuxNamespaceType::Uts => "UTS",
        LinuxNamespaceType::Cgroup => "cgroup",
        LinuxNamespaceType::Time => "time",
        _ => "other",
    }
}

/// Allocates a terminal in the container's own devpts, mounts it at `/dev/console`, and connects
/// the standard streams to it.
fn take_terminal(
    root: &Directory,
    oci: &Process,
    console_socket: &UnixStream,
) -> Result<(), RuntimeFailure> {
    let (master, slave) = pty::open().map_err(|error| cannot("open a terminal", &error))?;
    mount_console(root, &slave).map_err(|error| cannot("make /dev/console", &error))?;
    confine::take_terminal(&master, &slave, oci, console_socket)
}

fn mount_console(root: &Directory, terminal: &OwnedFd) -> io::Result<()> {
    let target = match root.open_any(Path::new("/dev/console"), false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let dev = root.open_dir(Path::new("/dev"))?;
            OwnedFd::from(dev.create_file(std::ffi::OsStr::new("console"), 0o666)?)
        }
        found => found?,
    };
    attach(clone_handle(terminal)?, target)
}

fn set_limits(oci: &Process) -> Result<(), RuntimeFailure> {
    for rlimit in oci.rlimits().iter().flatten() {
        process::set_resource_limit(resource_number(rlimit.typ()), rlimit.soft(), rlimit.hard())
            .map_err(|error| cannot(&format!("set {}", rlimit.typ()), &error))?;
    }
    Ok(())
}

/// Sets resource limits, working directory and user of this process. These are the last steps that
/// need more rights than the program will have.
fn become_user(root: &Directory, oci: &Process) -> Result<(), RuntimeFailure> {
    set_limits(oci)?;
    let user = oci.user();
    if let Some(mask) = user.umask() {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(mask));
    }

    // As in runc, a missing working directory is created. The path must not lead through a magic
    // link such as /proc/self/fd (CVE-2024-21626).
    let enter = || Ok(rustix::process::fchdir(root.make_place(oci.cwd(), 0o755)?)?);
    let entered = enter_and_become(user, enter)?;
    entered.map_err(|error| {
        cannot(
            &format!("change to the working directory {:?}", oci.cwd()),
            &error,
        )
    })
}
