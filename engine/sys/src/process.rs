//! Starts, forks and waits for processes, and sets their capabilities and limits.

#![expect(unsafe_code, reason = "system calls that no safe wrapper covers")]

use std::ffi::{CStr, CString, c_char};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::OpenTreeFlags;
use rustix::process::WaitOptions;

/// Search path for programs if the environment has no `PATH`.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the number of processors on which this process may run. Unlike in the standard library, a quota of its
/// cgroup does not count: containers have other cgroups.
pub fn processors() -> usize {
    let allowed = rustix::thread::sched_getaffinity(None).map(|set| set.count() as usize);
    allowed.unwrap_or_else(|_| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Searches this process's `PATH` for a program of the host. Relative folders do not count.
pub fn find_program(name: impl AsRef<Path>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    std::env::split_paths(&path)
        .map(|folder| folder.join(&name))
        .find(|file| file.is_absolute() && file.is_file())
}

/// An executable file that is opened through a private, read-only mount.
///
/// A process that runs the file has a `/proc/<pid>/exe` that nobody can open for writing, not even
/// root in a container that can see the process. This prevents attacks like CVE-2019-5736 without a
/// copy of the program.
#[derive(Debug)]
pub struct SealedProgram {
    mount: OwnedFd,
    path: PathBuf,
}

impl SealedProgram {
    /// Opens `path` through a read-only copy of its mount. Needs root and Linux 5.12.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let mount = rustix::mount::open_tree(rustix::fs::CWD, path, flags)?;
        crate::namespace::MountChange {
            set: libc::MOUNT_ATTR_RDONLY,
            ..Default::default()
        }
        .apply(&mount)?;
        Ok(Self {
            mount,
            path: path.to_owned(),
        })
    }

    /// Returns the path from which the program was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a command that runs the program with an empty environment in the directory `/`.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the place that makes children"
    )]
    pub fn command(&self) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.mount.as_raw_fd()));
        command.arg0("shoal").env_clear().current_dir("/");
        command
    }
}

/// Returns a command that runs a program of the host with an empty environment in the directory
/// `/`.
///
/// The child inherits only the three standard streams, because all other file descriptors of this
/// process are close-on-exec.
#[expect(
    clippy::disallowed_methods,
    reason = "this is the place that makes children"
)]
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().current_dir("/");
    command
}

/// Returns a command for a program that is not part of Shoal. Works like [`command`], but also
/// restores the default signal handling, which such programs expect.
pub fn command_of_others(program: &Path) -> Command {
    use std::os::unix::process::CommandExt;
    let mut command = command(program);
    // SAFETY: `reset` only calls `signal` and `sigprocmask`, which are allowed between `fork` and
    // `execve`.
    unsafe {
        command.pre_exec(|| {
            crate::signal::reset();
            Ok(())
        })
    };

    command
}

/// Result of a fork, which returns in both processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fork {
    /// Returned in the new process.
    Child,
    /// Returned in the calling process, with the process id of the child.
    Parent(u32),
}

/// Proof that this process has a single thread, which makes a fork safe. With more threads, another
/// thread could hold a lock that the child would wait for forever.
///
/// The holder must not start threads while it uses this value.
#[derive(Debug)]
pub struct SingleThread(std::marker::PhantomData<*const ()>);

impl SingleThread {
    /// Checks the number of threads, and fails with `EBUSY` if there are several. A process with
    /// one thread has three links in `/proc/self/task`: the thread, `.` and `..`.
    pub fn prove() -> io::Result<Self> {
        use std::os::unix::fs::MetadataExt;
        match std::fs::metadata("/proc/self/task")?.nlink() {
            3 => Ok(Self(std::marker::PhantomData)),
            _ => Err(io::Error::from_raw_os_error(libc::EBUSY)),
        }
    }

    pub fn fork(&self) -> io::Result<Fork> {
        // SAFETY: there is no other thread. All locks and the allocator are therefore in a
        // consistent state in the child.
        forked(unsafe { libc::fork() }.into())
    }

    /// Forks a child into new namespaces, a combination of `CLONE_NEW*` flags.
    pub fn fork_into(&self, namespaces: u32) -> io::Result<Fork> {
        let flags = libc::c_long::from(namespaces) | libc::c_long::from(libc::SIGCHLD);
        // SAFETY: there is no other thread, as for `fork`. Without a stack argument, the child
        // continues on a copy of the current stack.
        forked(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
    }

    /// Forks a child whose parent is the parent of this process.
    pub fn fork_sibling(&self) -> io::Result<Fork> {
        self.fork_sibling_into(0)
    }

    /// Forks a child into new namespaces. The parent of the child is the parent of this process.
    pub fn fork_sibling_into(&self, namespaces: u32) -> io::Result<Fork> {
        let flags =
            libc::c_long::from(namespaces) | libc::c_long::from(libc::CLONE_PARENT | libc::SIGCHLD);
        // SAFETY: there is no other thread, as for `fork`. Without a stack argument, the child
        // continues on a copy of the current stack.
        forked(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
    }
}

fn forked(result: i64) -> io::Result<Fork> {
    match result {
        0 => Ok(Fork::Child),
        pid => u32::try_from(pid)
            .map(Fork::Parent)
            .map_err(|_| io::Error::last_os_error()),
    }
}

/// Exits immediately, without running destructors or flushing buffers. For use in a forked child.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Replaces the program of this process with `execve(2)`. Returns only if that fails.
pub fn execute(path: &CStr, args: &[CString], env: &[CString]) -> io::Error {
    let pointers = |strings: &[CString]| -> Vec<*const c_char> {
        strings
            .iter()
            .map(|string| string.as_ptr())
            .chain(std::iter::once(std::ptr::null()))
            .collect()
    };

    let args = pointers(args);
    let env = pointers(env);
    // SAFETY: both arrays end with a null pointer, and their strings live until the call returns.
    unsafe { libc::execve(path.as_ptr(), args.as_ptr(), env.as_ptr()) };
    io::Error::last_os_error()
}

/// Closes all file descriptors from `first` upwards.
pub fn close_from(first: u32) -> io::Result<()> {
    close_between(first, u32::MAX)
}

/// Closes all file descriptors except those in `kept`.
pub fn close_all_but(kept: &[i32]) -> io::Result<()> {
    let mut kept: Vec<u32> = kept
        .iter()
        .filter_map(|fd| u32::try_from(*fd).ok())
        .collect();

    kept.sort_unstable();
    let mut first = 0;
    for fd in kept {
        if first < fd {
            close_between(first, fd - 1)?;
        }

        first = fd + 1;
    }

    close_between(first, u32::MAX)
}

fn close_between(first: u32, last: u32) -> io::Result<()> {
    // SAFETY: callers run this at the start of a process or right before `execve`, when no value
    // owns a file descriptor in the range. Closing a descriptor that is in use would be a logic
    // error, but would not corrupt memory.
    match unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets whether the kernel removes exited children without a call of `wait`. Children inherit the
/// setting. A child that waits for its own children must reset the setting.
pub fn ignore_children(ignored: bool) {
    let disposition = if ignored {
        libc::SIG_IGN
    } else {
        libc::SIG_DFL
    };

    // SAFETY: both values are valid dispositions.
    unsafe { libc::signal(libc::SIGCHLD, disposition) };
}

/// Moves standard input to a new file descriptor and returns it. Standard input then reads from
/// `/dev/null`.
pub fn take_stdin() -> io::Result<OwnedFd> {
    let taken = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
    let null = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    Ok(taken)
}

/// Takes ownership of the open file descriptor `fd`, which this process inherited through `execve`.
pub fn adopt(fd: i32) -> io::Result<OwnedFd> {
    // SAFETY: `F_GETFD` only reads a flag.
    if fd < 3 || unsafe { libc::fcntl(fd, libc::F_GETFD) } < 0 {
        return Err(io::Error::from_raw_os_error(libc::EBADF));
    }

    // SAFETY: the file descriptor is open. It was inherited through `execve`, so no other value
    // owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Installs a seccomp filter on this thread. `program` contains classic BPF instructions of eight
/// bytes each.
///
/// Fails with `EACCES` if the thread has neither `CAP_SYS_ADMIN` nor the flag `no_new_privs`.
pub fn install_syscall_filter(program: &[u8]) -> io::Result<()> {
    const INSTRUCTION_BYTES: usize = size_of::<libc::sock_filter>();
    let count = program.len() / INSTRUCTION_BYTES;
    if program.is_empty() || !program.len().is_multiple_of(INSTRUCTION_BYTES) {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }

    let length = u16::try_from(count).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    let mut instructions: Vec<libc::sock_filter> = program
        .chunks_exact(INSTRUCTION_BYTES)
        .map(|chunk| libc::sock_filter {
            code: u16::from_ne_bytes([chunk[0], chunk[1]]),
            jt: chunk[2],
            jf: chunk[3],
            k: u32::from_ne_bytes([chunk[4], chunk[5], chunk[6], chunk[7]]),
        })
        .collect();

    let filter = libc::sock_fprog {
        len: length,
        filter: instructions.as_mut_ptr(),
    };

    // SAFETY: the structure points to `length` instructions, which live until the call returns. The
    // kernel copies them.
    match unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &raw const filter,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Exit status of a child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by this signal.
    Signal(i32),
}

impl Ended {
    /// Returns the exit code as shells report it: 128 plus the signal number if a signal killed the
    /// process.
    pub fn code(self) -> i32 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => 128 + signal,
        }
    }
}

/// Collects one exited child. Returns `None` if no child has exited, or if there are no children.
pub fn reap() -> io::Result<Option<(u32, Ended)>> {
    match rustix::process::wait(WaitOptions::NOHANG) {
        Ok(found) => Ok(found.and_then(|(pid, status)| {
            Some((pid.as_raw_nonzero().get().unsigned_abs(), ended(status)?))
        })),
        Err(rustix::io::Errno::CHILD) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Waits until the child exits.
pub fn wait_for(pid: u32) -> io::Result<Ended> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw)
        .ok_or(rustix::io::Errno::CHILD)?;

    loop {
        match rustix::process::waitpid(Some(pid), WaitOptions::empty()) {
            Ok(Some((_, status))) => {
                if let Some(ended) = ended(status) {
                    return Ok(ended);
                }
            }
            Ok(None) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Kills all processes of the process group that `leader` leads.
pub fn kill_group(leader: u32) -> io::Result<()> {
    // Refuse group 1, because `kill` would signal all processes of the system instead.
    let group = i32::try_from(leader)
        .ok()
        .filter(|leader| *leader > 1)
        .and_then(rustix::process::Pid::from_raw);

    Ok(rustix::process::kill_process_group(
        group.ok_or(rustix::io::Errno::SRCH)?,
        rustix::process::Signal::KILL,
    )?)
}

fn ended(status: rustix::process::WaitStatus) -> Option<Ended> {
    let signal = status.terminating_signal().map(Ended::Signal);
    status.exit_status().map(Ended::Code).or(signal)
}

/// Makes this process the parent of its orphaned descendants.
pub fn become_subreaper() -> io::Result<()> {
    // The kernel only checks that the argument is not zero, so any process id enables the setting.
    Ok(rustix::process::set_child_subreaper(Some(
        rustix::process::getpid(),
    ))?)
}

/// Prevents other processes of the same user from tracing this process, and from accessing its
/// memory and files through `/proc`.
pub fn hide_from_tracers() -> io::Result<()> {
    Ok(rustix::process::set_dumpable_behavior(
        rustix::process::DumpableBehavior::NotDumpable,
    )?)
}

/// Capability sets of a process. Bit `n` represents the capability with the number `n`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Capabilities {
    /// Capabilities that this process and its descendants can gain through `execve`.
    pub bounding: u64,
    /// Capabilities that the process may activate.
    pub permitted: u64,
    /// Capabilities that the kernel currently checks.
    pub effective: u64,
    /// Capabilities that a program with inheritable file capabilities keeps after `execve`.
    pub inheritable: u64,
    /// Capabilities that a program without file capabilities keeps after `execve`.
    pub ambient: u64,
}

/// Sets the capabilities of this process. The bounding set is changed first, because this requires
/// `CAP_SETPCAP`, which `wanted` may not contain.
pub fn set_capabilities(wanted: &Capabilities) -> io::Result<()> {
    use rustix::thread::{CapabilitySet, CapabilitySets};
    for number in 0..64 {
        if wanted.bounding >> number & 1 == 1 {
            continue;
        }

        // SAFETY: the call takes only numbers.
        if unsafe { libc::prctl(libc::PR_CAPBSET_DROP, number, 0, 0, 0) } != 0 {
            let error = io::Error::last_os_error();
            // The kernel returns `EINVAL` for the first number beyond its last capability.
            if error.raw_os_error() == Some(libc::EINVAL) {
                break;
            }

            return Err(error);
        }
    }

    rustix::thread::clear_ambient_capability_set()?;
    let set = CapabilitySet::from_bits_retain;
    let sets = CapabilitySets {
        effective: set(wanted.effective),
        permitted: set(wanted.permitted),
        inheritable: set(wanted.inheritable),
    };

    rustix::thread::set_capabilities(None, sets)?;
    for number in (0..64).filter(|number| wanted.ambient >> number & 1 == 1) {
        // SAFETY: the call takes only numbers.
        if unsafe {
            libc::prctl(
                libc::PR_CAP_AMBIENT,
                libc::PR_CAP_AMBIENT_RAISE,
                number,
                0,
                0,
            )
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
    }

    Ok(())
}

/// Changes the user, group and supplementary groups of this process. The process keeps its
/// permitted capabilities until [`set_capabilities`] is called.
pub fn become_user(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    use rustix::process::{Gid, Uid};
    let groups: Vec<Gid> = groups.iter().map(|group| Gid::from_raw(*group)).collect();
    rustix::thread::set_keep_capabilities(true)?;
    rustix::thread::set_thread_groups(&groups)?;
    let uid = Uid::from_raw(uid);
    let gid = Gid::from_raw(gid);
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    rustix::thread::set_keep_capabilities(false)?;
    // The change of the user id cleared the effective capabilities. Restore them from the permitted
    // capabilities.
    let mut sets = rustix::thread::capabilities(None)?;
    sets.effective = sets.permitted;
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Sets a resource limit of this process. `resource` is an `RLIMIT_*` constant. Raising the hard
/// limit requires `CAP_SYS_RESOURCE`.
pub fn set_resource_limit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit {
        rlim_cur: soft,
        rlim_max: hard,
    };

    // SAFETY: the structure lives until the call returns.
    match unsafe { libc::setrlimit(resource, &raw const limit) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the hard limit of a resource. `resource` is an `RLIMIT_*` constant.
pub fn hard_resource_limit(resource: u32) -> io::Result<u64> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };

    // SAFETY: the structure lives until the call returns.
    match unsafe { libc::getrlimit(resource, &raw mut limit) } {
        0 => Ok(limit.rlim_max),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Limit of open files with which this process was started. The value is stored when
/// [`raise_descriptor_limit`] first changes the limit.
static FIRST_DESCRIPTOR_LIMIT: std::sync::OnceLock<rustix::process::Rlimit> =
    std::sync::OnceLock::new();

/// Raises the limit of open files of this process to its hard limit. Children inherit the raised
/// limit, unless [`give_first_descriptor_limit`] restores the original one.
pub fn raise_descriptor_limit() -> io::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return Ok(());
    }

    FIRST_DESCRIPTOR_LIMIT.get_or_init(|| limit);
    Ok(setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )?)
}

/// Sets the limit of open files of another process to the limit with which this process was
/// started.
///
/// Go's runtime does this for dockerd's children. With a high limit, programs that use `select` can
/// fail, and programs that close all possible file descriptors are slow.
pub fn give_first_descriptor_limit(pid: u32) -> io::Result<()> {
    use rustix::process::{Pid, Resource, prlimit};
    let Some(first) = FIRST_DESCRIPTOR_LIMIT.get() else {
        return Ok(());
    };

    let pid = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or(io::ErrorKind::InvalidInput)?;

    prlimit(Some(pid), Resource::Nofile, *first)?;
    Ok(())
}

/// Replaces the command line that `ps` shows for this process. The text is cut to the length of the
/// original command line.
pub fn set_title(words: &[&[u8]]) -> io::Result<()> {
    use std::os::unix::fs::FileExt;
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // Fields 48 and 49 hold the memory addresses of the command line. The name in the second field
    // can contain spaces, so parsing starts after its closing parenthesis.
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let mut fields = fields
        .split(' ')
        .skip(45)
        .map_while(|field| field.trim().parse::<u64>().ok());

    let (Some(start), Some(end)) = (fields.next(), fields.next()) else {
        return Err(io::ErrorKind::InvalidData.into());
    };

    let room = usize::try_from(end.saturating_sub(start)).unwrap_or(0);
    let mut title = words.join(&0);
    title.resize(room, 0);
    // The last byte must be zero. Otherwise the kernel assumes that the command line continues in
    // the environment.
    if let Some(last) = title.last_mut() {
        *last = 0;
    }

    std::fs::File::options()
        .write(true)
        .open("/proc/self/mem")?
        .write_all_at(&title, start)
}
