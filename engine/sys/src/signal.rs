//! Receives signals through file descriptors, sends signals, and resets signal handling before
//! another program is started.

#![expect(unsafe_code, reason = "system calls that no safe wrapper covers")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

/// File descriptor that becomes readable when a child process has exited.
#[derive(Debug)]
pub struct ChildEvents(SignalFd);

impl ChildEvents {
    /// Blocks `SIGCHLD` and reports it through the file descriptor. Also blocks `SIGPIPE`,
    /// `SIGHUP`, `SIGINT` and `SIGTERM`, which must not stop a shim.
    pub fn open() -> io::Result<Self> {
        let mut blocked = SigSet::empty();
        for signal in [
            Signal::SIGCHLD,
            Signal::SIGPIPE,
            Signal::SIGHUP,
            Signal::SIGINT,
            Signal::SIGTERM,
        ] {
            blocked.add(signal);
        }

        blocked.thread_block()?;
        let mut heard = SigSet::empty();
        heard.add(Signal::SIGCHLD);
        Ok(Self(SignalFd::with_flags(
            &heard,
            SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC,
        )?))
    }

    /// Discards the pending events. One event can report several exited children.
    pub fn drain(&mut self) {
        while let Ok(Some(_)) = self.0.read_signal() {}
    }
}

impl AsFd for ChildEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Restores the default handling of all signals and unblocks them. Called in a child process right
/// before `execve`, because the new program would otherwise inherit the ignored and blocked
/// signals. The Rust runtime ignores `SIGPIPE`, for example.
pub fn reset() {
    // The kernel's `struct sigaction` for the default handling consists of zeros on all processors. The C
    // library would refuse the signals 32 and 33, which its `posix_spawn` leaves ignored.
    let default = [0_u64; 4];
    let no_old = std::ptr::null_mut::<u64>();
    for signal in 1..=64 {
        // SAFETY: `default` is as large as the structure, and the last argument is the size of a set of
        // signals. For signals that cannot be changed, the call returns `EINVAL`.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                &raw const default,
                no_old,
                8_usize,
            )
        };
    }

    let _ = SigSet::empty().thread_set_mask();
}

/// Sends a signal to the process behind a pidfd. Fails with `ESRCH` if the process has exited, and
/// with `EINVAL` if `signal` is not a signal number.
pub fn send(pidfd: impl AsFd, signal: i32) -> io::Result<()> {
    let fd = pidfd.as_fd().as_raw_fd();
    // SAFETY: the file descriptor is open. The kernel accepts a null pointer as signal information.
    match unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            fd,
            signal,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Signal that the kernel sends to a process when one of its children exits, stops or continues.
pub const SIGCHLD: i32 = libc::SIGCHLD;

/// File descriptor that receives all signals that can be blocked.
#[derive(Debug)]
pub struct AllSignals(SignalFd);

impl AllSignals {
    /// Blocks all signals except those that report a fault of this process, such as `SIGSEGV`.
    pub fn open() -> io::Result<Self> {
        let mut heard = SigSet::all();
        for fault in [
            Signal::SIGSEGV,
            Signal::SIGBUS,
            Signal::SIGFPE,
            Signal::SIGILL,
            Signal::SIGABRT,
            Signal::SIGTRAP,
        ] {
            heard.remove(fault);
        }

        heard.thread_block()?;
        Ok(Self(SignalFd::with_flags(&heard, SfdFlags::SFD_CLOEXEC)?))
    }

    /// Waits for the next signal and returns its number.
    pub fn wait(&mut self) -> io::Result<i32> {
        loop {
            if let Some(info) = self.0.read_signal()? {
                return Ok(i32::try_from(info.ssi_signo).unwrap_or(0));
            }
        }
    }
}

impl AsFd for AllSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Sends a signal to a child of this process. The kernel does not reuse the process id of a child
/// before the parent has waited for it, so no pidfd is needed.
pub fn send_to(child: u32, signal: i32) -> io::Result<()> {
    let pid =
        libc::pid_t::try_from(child).map_err(|_| io::Error::from_raw_os_error(libc::ESRCH))?;
    // SAFETY: the call takes only numbers.
    match unsafe { libc::kill(pid, signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs `run` while `SIGTTOU` and `SIGTTIN` are ignored. These signals would stop a background
/// process that changes or reads the terminal.
pub fn with_terminal_signals_ignored(run: impl FnOnce()) {
    for signal in [libc::SIGTTOU, libc::SIGTTIN] {
        // SAFETY: `SIG_IGN` is a valid disposition.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }

    run();
    for signal in [libc::SIGTTOU, libc::SIGTTIN] {
        // SAFETY: `SIG_DFL` is a valid disposition.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
}
