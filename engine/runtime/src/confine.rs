//! Settings that the first process of a container and the process of an exec apply to themselves.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use oci_spec::runtime::{
    IOPriorityClass, LinuxPersonality, LinuxPersonalityDomain, LinuxSchedulerFlag,
    LinuxSchedulerPolicy, Process, Scheduler,
};
use shoal_engine_sys::fs::Directory;
use shoal_engine_sys::{pty, scheduling};

use crate::shim::protocol::{FailureKind, RuntimeFailure};

fn cannot(what: &str, error: &io::Error) -> RuntimeFailure {
    RuntimeFailure::new(FailureKind::CannotApply, format!("cannot {what}: {error}"))
}

/// Applies CPU affinity, OOM score, I/O priority, scheduler and AppArmor profile to this process.
///
/// Must be called before the process enters the container's namespaces, because some of the
/// settings are written to the host's `/proc`. Forked processes inherit all settings. The AppArmor
/// profile takes effect at `execve`.
pub(super) fn apply_to_self(oci: &Process) -> Result<(), RuntimeFailure> {
    // A daemon that is pinned to some processors must not pin its containers. As in runc 1.3, a failure is ignored.
    let _ = scheduling::reset_affinity();
    if let Some(score) = oci.oom_score_adj() {
        std::fs::write("/proc/self/oom_score_adj", score.to_string())
            .map_err(|error| cannot(&format!("set oom_score_adj to {score}"), &error))?;
    }
    if let Some(priority) = oci.io_priority() {
        let class = match priority.class() {
            IOPriorityClass::IoprioClassRt => 1,
            IOPriorityClass::IoprioClassBe => 2,
            IOPriorityClass::IoprioClassIdle => 3,
        };
        let level = u16::try_from(priority.priority()).unwrap_or(u16::MAX);
        scheduling::set_io_priority(class, level)
            .map_err(|error| cannot("set the I/O priority", &error))?;
    }
    if let (Some(asked), None) = (oci.scheduler(), last_scheduler(oci)) {
        scheduler(asked)
            .apply()
            .map_err(|error| cannot("set the scheduler", &error))?;
    }
    match oci.apparmor_profile().as_deref() {
        None | Some("" | "unconfined") => Ok(()),
        Some(profile) => std::fs::write("/proc/self/attr/apparmor/exec", format!("exec {profile}"))
            .map_err(|error| cannot(&format!("apply the AppArmor profile {profile:?}"), &error)),
    }
}

/// Returns the requested scheduler if it must be set right before the program is executed, because
/// forked processes do not inherit the scheduler or because the scheduler does not allow forks.
pub(super) fn last_scheduler(oci: &Process) -> Option<scheduling::Scheduler> {
    let asked = oci.scheduler().as_ref()?;
    (*asked.policy() == LinuxSchedulerPolicy::SchedDeadline || resets_on_fork(asked))
        .then(|| scheduler(asked))
}

/// Returns whether the scheduler of the process allows it to fork. The deadline scheduler does not,
/// unless children get the default scheduler.
pub(super) fn may_fork(oci: &Process) -> bool {
    let forbids_fork = |asked: &Scheduler| {
        *asked.policy() == LinuxSchedulerPolicy::SchedDeadline && !resets_on_fork(asked)
    };
    !oci.scheduler().as_ref().is_some_and(forbids_fork)
}

fn resets_on_fork(asked: &Scheduler) -> bool {
    asked
        .flags()
        .iter()
        .flatten()
        .any(|flag| *flag == LinuxSchedulerFlag::SchedResetOnFork)
}

fn scheduler(asked: &Scheduler) -> scheduling::Scheduler {
    use LinuxSchedulerFlag as Flag;
    use LinuxSchedulerPolicy as Policy;
    let policy = match asked.policy() {
        Policy::SchedOther => 0,
        Policy::SchedFifo => 1,
        Policy::SchedRr => 2,
        Policy::SchedBatch => 3,
        Policy::SchedIso => 4,
        Policy::SchedIdle => 5,
        Policy::SchedDeadline => 6,
    };
    let flag = |flag: &Flag| match flag {
        Flag::SchedResetOnFork => 0x01,
        Flag::SchedFlagReclaim => 0x02,
        Flag::SchedFlagDLOverrun => 0x04,
        Flag::SchedFlagKeepPolicy => 0x08,
        Flag::SchedFlagKeepParams => 0x10,
        Flag::SchedFlagUtilClampMin => 0x20,
        Flag::SchedFlagUtilClampMax => 0x40,
    };
    scheduling::Scheduler {
        policy,
        flags: asked
            .flags()
            .iter()
            .flatten()
            .map(flag)
            .fold(0, |all, one| all | one),
        nice: asked.nice().unwrap_or(0),
        // A negative priority becomes a very high number, which the kernel refuses.
        priority: asked.priority().unwrap_or(0).cast_unsigned(),
        runtime_ns: asked.runtime().unwrap_or(0),
        deadline_ns: asked.deadline().unwrap_or(0),
        period_ns: asked.period().unwrap_or(0),
    }
}

/// Sets the execution domain of this process and its children. For example, `uname` reports a
/// 32-bit machine in the execution domain `LINUX32`.
pub(super) fn set_personality(asked: Option<&LinuxPersonality>) -> Result<(), RuntimeFailure> {
    let Some(asked) = asked else { return Ok(()) };
    if asked
        .flags()
        .as_ref()
        .is_some_and(|flags| !flags.is_empty())
    {
        return Err(RuntimeFailure::new(
            FailureKind::CannotApply,
            "flags of a personality are not supported",
        ));
    }
    let domain = match asked.domain() {
        LinuxPersonalityDomain::PerLinux => 0,
        LinuxPersonalityDomain::PerLinux32 => 8,
    };
    scheduling::set_personality(domain).map_err(|error| cannot("set the personality", &error))
}

/// Connects to the socket on which the shim waits for the master side of the container's terminal.
pub(super) fn connect_console(path: &Path) -> Result<UnixStream, RuntimeFailure> {
    let failed = |error: io::Error| cannot("connect to the console socket", &error);
    // The path leads through a file descriptor of the directory, because the socket's own path may
    // exceed the length of a socket address.
    let directory = std::fs::File::open(path.parent().unwrap_or(path)).map_err(failed)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let short_path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
    UnixStream::connect(short_path).map_err(failed)
}

/// Connects the standard streams of this process to the terminal, makes it the controlling
/// terminal, and sends the terminal's master side to the shim.
pub(super) fn take_terminal(
    master: &OwnedFd,
    slave: &OwnedFd,
    oci: &Process,
    console_socket: &UnixStream,
) -> Result<(), RuntimeFailure> {
    let owner = rustix::fs::Uid::from_raw(oci.user().uid());
    rustix::fs::fchown(slave, Some(owner), None)
        .map_err(|error| cannot("change the owner of the terminal", &error.into()))?;
    // Set the size before the program runs. The shim could only do this when it may be too late.
    if let Some(size) = oci.console_size() {
        let short = |length: u64| u16::try_from(length).unwrap_or(u16::MAX);
        pty::resize(master, short(size.width()), short(size.height()))
            .map_err(|error| cannot("set the size of the terminal", &error))?;
    }
    pty::send_descriptor(console_socket, master)
        .map_err(|error| cannot("send the terminal to the shim", &error))?;
    pty::take_over(slave).map_err(|error| cannot("make the terminal the standard streams", &error))
}

/// Connects the standard streams of this process to the pipes. `root` is the container's root
/// directory.
pub(super) fn take_pipes(
    root: &Directory,
    stdin: &OwnedFd,
    stdout: &OwnedFd,
    stderr: &OwnedFd,
) -> io::Result<()> {
    rustix::stdio::dup2_stdin(stdin)?;
    rustix::stdio::dup2_stdout(stdout)?;
    rustix::stdio::dup2_stderr(stderr)?;

    // Without input, stdin is the host's null device, which would give the container access to the
    // host's /dev. The container's null device replaces it.
    let status = rustix::fs::fstat(rustix::stdio::stdin())?;
    if rustix::fs::FileType::from_raw_mode(status.st_mode) == rustix::fs::FileType::CharacterDevice
    {
        let flags =
            rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::CLOEXEC;
        let is_null =
            |file: &OwnedFd| rustix::fs::fstat(file).is_ok_and(|it| it.st_rdev == status.st_rdev);
        let empty = match rustix::fs::openat(root, "dev/null", flags, rustix::fs::Mode::empty()) {
            Ok(null) if is_null(&null) => null,
            // Servers delete the device if it is their pid file. A pipe without a writer is empty, too.
            _ => rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?.0,
        };
        rustix::stdio::dup2_stdin(&empty)?;
    }
    Ok(())
}
