//! User namespaces: creates them with a mapping of ids, and creates network namespaces that belong
//! to them.
//!
//! ## Design notes
//! - The kernel does not let a process with several threads enter a user namespace. Each namespace
//!   is therefore created together with a short-lived child process. The child only waits to be
//!   killed, while the parent opens a handle of the namespace.
//! - The child shares the memory of this process. Copying the memory map would take a millisecond
//!   for a daemon of 25 MB, and would slow down later writes of the daemon.
//! - Because of the shared memory, the child has its own stack and makes only direct system calls.
//!   A failed call changes `errno` in the thread-local storage of the parent's thread. That thread
//!   waits until the child has reported its result, and the child then sleeps until it is killed.

#![expect(
    unsafe_code,
    reason = "a child that makes only system calls has no safe wrapper"
)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use crate::netns::Namespace;
use crate::process;

/// Mapping of ids, in the format of `/proc/<pid>/uid_map`. Each line holds the first id in the
/// namespace, the first id outside the namespace, and the number of ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Maps<'a> {
    /// Mapping of user ids.
    pub uids: &'a str,
    /// Mapping of group ids.
    pub gids: &'a str,
}

/// Handle of a user namespace. The namespace exists at least as long as the handle.
#[derive(Debug)]
pub struct UserNamespace {
    file: OwnedFd,
}

impl AsFd for UserNamespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl UserNamespace {
    /// Creates a user namespace. Fails if the kernel rejects the mapping.
    pub fn create(maps: Maps<'_>) -> io::Result<Self> {
        let child = HolderProcess::start(libc::CLONE_NEWUSER, None)?;
        child.write_maps(maps)?;
        child.user()
    }

    /// Creates a user namespace, and a network namespace that belongs to it.
    pub fn create_with_network(maps: Maps<'_>) -> io::Result<(Self, Namespace)> {
        let child = HolderProcess::start(libc::CLONE_NEWUSER | libc::CLONE_NEWNET, None)?;
        child.write_maps(maps)?;
        Ok((child.user()?, child.network()?))
    }

    /// Opens the user namespace that is mounted at `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file: OwnedFd = File::open(path)?.into();
        if !crate::netns::is_namespace_file(&file)? {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "not a user namespace",
            ));
        }

        Ok(Self { file })
    }

    /// Bind-mounts the namespace at `path`, so that it exists until it is unmounted, even after
    /// this process has exited. Fails if the path exists.
    pub fn bind(&self, path: &Path) -> io::Result<()> {
        crate::netns::bind_handle(self.file.as_fd(), path)
    }

    /// Creates a network namespace that belongs to this user namespace.
    pub fn new_network(&self) -> io::Result<Namespace> {
        HolderProcess::start(0, Some(self.file.as_fd()))?.network()
    }

    /// Moves this process into the user namespace and makes it root there. The process must have a
    /// single thread.
    pub fn enter(&self) -> io::Result<()> {
        // SAFETY: `setns` changes the privileges of this process. It does not affect memory or file
        // descriptors.
        if unsafe { libc::setns(self.file.as_raw_fd(), libc::CLONE_NEWUSER) } != 0 {
            return Err(io::Error::last_os_error());
        }

        process::become_user(0, 0, &[])
    }
}

/// A child process that waits to be killed.
struct HolderProcess {
    pid: libc::pid_t,
    /// Stack of the child. The memory must stay allocated until the child has exited.
    _stack: Stack,
}

/// Input of the child. The parent keeps the value in memory until the child has reported its
/// result.
struct ChildInput {
    join: Option<libc::c_int>,
    result_pipe: libc::c_int,
    parent: u32,
}

/// Memory for the stack of a child. The memory below the stack is inaccessible, so that a stack
/// overflow cannot corrupt other data.
struct Stack {
    start: *mut libc::c_void,
}

impl Stack {
    const BYTES: usize = 64 * 1024;
    const GUARD_BYTES: usize = 64 * 1024;

    fn new() -> io::Result<Self> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_STACK;
        // SAFETY: the kernel selects an unused address for the new memory.
        let start = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                Self::GUARD_BYTES + Self::BYTES,
                libc::PROT_NONE,
                flags,
                -1,
                0,
            )
        };

        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }

        let stack = Self { start };
        // SAFETY: the range is the upper part of the memory that was just mapped.
        let writable = unsafe {
            libc::mprotect(
                stack.start.byte_add(Self::GUARD_BYTES),
                Self::BYTES,
                libc::PROT_READ | libc::PROT_WRITE,
            )
        };

        if writable == 0 {
            Ok(stack)
        } else {
            Err(io::Error::last_os_error())
        }
    }

    /// Returns the end of the stack memory, from which the stack grows downwards.
    fn top(&self) -> *mut libc::c_void {
        // SAFETY: the result points one byte past the end of the mapped memory.
        unsafe { self.start.byte_add(Self::GUARD_BYTES + Self::BYTES) }
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: this value owns the memory, and the child that used it has exited.
        unsafe { libc::munmap(self.start, Self::GUARD_BYTES + Self::BYTES) };
    }
}

impl HolderProcess {
    /// Starts a child. Without `join`, the kernel creates the namespaces that `flags` selects, and
    /// the child starts in them. With `join`, the child enters the user namespace `join` and
    /// creates a network namespace.
    fn start(flags: libc::c_int, join: Option<BorrowedFd<'_>>) -> io::Result<Self> {
        let (read, write) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
        let stack = Stack::new()?;
        let mut input = ChildInput {
            join: join.map(|fd| fd.as_raw_fd()),
            result_pipe: write.as_raw_fd(),
            parent: std::process::id(),
        };

        // SAFETY: signal sets are plain memory. While all signals are blocked, no signal handler of
        // this process can run in the child.
        let old = unsafe {
            let mut all = std::mem::zeroed();
            let mut old = std::mem::zeroed();
            libc::sigfillset(&raw mut all);
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut old);
            old
        };

        // SAFETY: the child has its own stack, which lives until the child has exited. The child
        // makes only direct system calls, so the state of other threads does not matter (see the
        // design notes). `input` lives until the child no longer uses it, because this function
        // returns only after the child has reported its result or has exited.
        let pid = unsafe {
            libc::clone(
                wait_to_be_killed,
                stack.top(),
                libc::CLONE_VM | flags,
                (&raw mut input).cast(),
            )
        };

        let failed = (pid < 0).then(io::Error::last_os_error);
        drop(write);
        let mut code = [0_u8; 1];
        let reported = match &failed {
            None => rustix::io::retry_on_intr(|| rustix::io::read(&read, &mut code)),
            Some(_) => Ok(0),
        };

        // Unblock signals only now, after the child has reported its result. Before that, a signal
        // handler could have changed the `errno` that the child reads.
        // SAFETY: `old` holds the signal mask of this thread, which was saved above.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const old, std::ptr::null_mut()) };
        if let Some(error) = failed {
            return Err(error);
        }

        // From here on, `Drop` kills the child and waits for it, even if this function returns an
        // error.
        let child = Self { pid, _stack: stack };
        match (reported?, code[0]) {
            (0, _) => Err(io::Error::other(
                "the process that creates the namespaces exited early",
            )),
            (_, 0) => Ok(child),
            (_, code) => Err(io::Error::from_raw_os_error(code.into())),
        }
    }

    fn write_maps(&self, maps: Maps<'_>) -> io::Result<()> {
        // Each mapping must be written by a single call. The kernel rejects a second call.
        std::fs::write(format!("/proc/{}/uid_map", self.pid), maps.uids)?;
        std::fs::write(format!("/proc/{}/gid_map", self.pid), maps.gids)
    }

    fn user(&self) -> io::Result<UserNamespace> {
        Ok(UserNamespace {
            file: File::open(format!("/proc/{}/ns/user", self.pid))?.into(),
        })
    }

    fn network(&self) -> io::Result<Namespace> {
        Namespace::open(Path::new(&format!("/proc/{}/ns/net", self.pid)))
    }
}

impl Drop for HolderProcess {
    fn drop(&mut self) {
        // SAFETY: the process is a child of this process, and no other code waits for it. `__WALL`
        // is required because the child sends no signal when it exits.
        unsafe {
            libc::kill(self.pid, libc::SIGKILL);
            libc::waitpid(self.pid, std::ptr::null_mut(), libc::__WALL);
        }
    }
}

/// Main function of the child. It makes only direct system calls, because other functions of the C
/// library use thread-local storage, which belongs to the parent's thread.
extern "C" fn wait_to_be_killed(input: *mut libc::c_void) -> libc::c_int {
    let failed = 1;
    // SAFETY: the parent's thread keeps the value unchanged until it has read the result that is
    // written below.
    let ChildInput {
        join,
        result_pipe,
        parent,
    } = unsafe { &*input.cast::<ChildInput>() };

    // SAFETY: these are plain system calls. The file descriptors are copies that belong to the
    // child.
    unsafe {
        libc::syscall(
            libc::SYS_prctl,
            libc::PR_SET_PDEATHSIG,
            libc::SIGKILL,
            0,
            0,
            0,
        );

        // If the parent exited before `PR_SET_PDEATHSIG` was set, no signal arrives. The child must
        // then exit by itself.
        if libc::syscall(libc::SYS_getppid) != libc::c_long::from(*parent) {
            return failed;
        }

        // Close all inherited file descriptors except `join` and `result_pipe`. Otherwise the child
        // would keep locks and ports of the parent in use.
        let other = join.unwrap_or(*result_pipe);
        let low = (*result_pipe).min(other);
        let high = (*result_pipe).max(other);
        let close = |first: libc::c_int, last: libc::c_uint| {
            if first.cast_unsigned() <= last {
                libc::syscall(libc::SYS_close_range, first.cast_unsigned(), last, 0);
            }
        };

        close(0, low.cast_unsigned().saturating_sub(1));
        close(low + 1, high.cast_unsigned().saturating_sub(1));
        close(high + 1, libc::c_uint::MAX);
        let joined = join.is_none_or(|fd| {
            libc::syscall(libc::SYS_setns, fd, libc::CLONE_NEWUSER) == 0
                && libc::syscall(libc::SYS_unshare, libc::CLONE_NEWNET) == 0
        });

        let code = if joined {
            0
        } else {
            u8::try_from(*libc::__errno_location()).unwrap_or(u8::MAX)
        };

        if libc::syscall(libc::SYS_write, *result_pipe, (&raw const code), 1) != 1 {
            return failed;
        }

        loop {
            // Waits forever. All signals are blocked except `SIGKILL`.
            libc::syscall(libc::SYS_ppoll, 0, 0, 0, 0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::FromRawFd;

    use super::*;

    const MAPS: Maps<'static> = Maps {
        uids: "0 300000 1000\n",
        gids: "0 400000 1000\n",
    };

    #[test]
    fn as_root_a_namespace_is_kept_by_a_path_and_owns_networks() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("user");
        let (user, network) = UserNamespace::create_with_network(MAPS).unwrap();
        user.bind(&path).unwrap();
        let again = UserNamespace::open(&path).unwrap();
        let second = again.new_network().unwrap();
        assert_ne!(network.identity().unwrap(), second.identity().unwrap());
        for network in [&network, &second] {
            // SAFETY: the request `NS_GET_USERNS` takes no argument and returns a new file
            // descriptor.
            let owner =
                unsafe { OwnedFd::from_raw_fd(libc::ioctl(network.as_fd().as_raw_fd(), 0xb701)) };
            let inode = |file: OwnedFd| {
                std::os::unix::fs::MetadataExt::ino(&File::from(file).metadata().unwrap())
            };

            assert_eq!(inode(owner), inode(user.file.try_clone().unwrap()));
        }

        crate::netns::unbind(&path).unwrap();
        assert!(!path.exists());
    }

    /// Creating user namespaces must work while other threads run and start child processes,
    /// because the child shares the memory of this process.
    #[test]
    fn as_root_many_are_made_at_once_and_leave_this_process_as_it_was() {
        let dumpable = || rustix::process::dumpable_behavior().unwrap();
        let before = dumpable();
        let work = |number: usize| {
            for round in 0..20 {
                let (user, first) = UserNamespace::create_with_network(MAPS).unwrap();
                let second = user.new_network().unwrap();
                assert_ne!(first.identity().unwrap(), second.identity().unwrap());
                let noise: Vec<String> = (0..100)
                    .map(|word| format!("{number} {round} {word}"))
                    .collect();
                assert!(
                    noise
                        .iter()
                        .enumerate()
                        .all(|(word, text)| text.ends_with(&format!(" {word}")))
                );

                // The error of a failed system call in the child reaches the caller.
                let refused = HolderProcess::start(0, Some(first.as_fd())).err().unwrap();
                assert_eq!(refused.raw_os_error(), Some(libc::EINVAL));
            }
        };

        std::thread::scope(|scope| {
            (0..4).for_each(|number| drop(scope.spawn(move || work(number))));
        });
        assert_eq!(dumpable(), before);
    }

    #[test]
    fn as_root_maps_that_are_none_are_refused() {
        UserNamespace::create(Maps {
            uids: "0 1 0\n",
            gids: "0 1 1\n",
        })
        .unwrap_err();
        UserNamespace::create(Maps {
            uids: "nonsense",
            gids: "0 1 1\n",
        })
        .unwrap_err();
    }
}
