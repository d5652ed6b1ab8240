//! Separates the process from the daemon, and takes its privileges. All of this needs a process
//! with one thread.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CapabilitySet, CapabilitySets};

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;
/// The default of `fs.nr_open`, above which no limit of open files can be raised.
const MOST_FILES: u64 = 1 << 20;

/// Returns the connection to the daemon, which has come as the standard input.
pub(super) fn detach() -> io::Result<UnixStream> {
    close_inherited()?;
    let daemon = io::stdin().as_fd().try_clone_to_owned()?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;

    // Signals for the daemon's terminal or process group must not reach the proxy. `setsid` fails
    // only for the leader of a process group, which needs no new session.
    let _ = rustix::process::setsid();
    // `ss -p` shows this name beside the ports.
    rustix::thread::set_name(c"shoal")?;
    Ok(daemon.into())
}

/// The daemon can have descriptors from its own parent that stay open across `execve`.
fn close_inherited() -> io::Result<()> {
    let entries: Vec<_> = std::fs::read_dir("/proc/self/fd")?.collect::<Result<_, _>>()?;
    let numbers = entries
        .into_iter()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    for number in Vec::<RawFd>::from_iter(numbers) {
        if number > 2 {
            // One number was that of the listing, which is closed already.
            let _ = nix::unistd::close(number);
        }
    }
    Ok(())
}

/// Raises the limit of open files as far as allowed, and returns it.
pub(super) fn raise_file_limit() -> io::Result<usize> {
    let set = |files| {
        let limit = Rlimit {
            current: Some(files),
            maximum: Some(files),
        };
        setrlimit(Resource::Nofile, limit).map(|()| files as usize)
    };
    let allowed = getrlimit(Resource::Nofile).maximum.unwrap_or(MOST_FILES);
    Ok(set(MOST_FILES).or_else(|_| set(allowed))?)
}

/// The daemon's protection is inherited. With it, a flood of requests would make the kernel kill
/// tasks instead of the proxy.
fn face_oom_killer() -> io::Result<()> {
    const SCORE: &str = "/proc/self/oom_score_adj";
    match std::fs::read_to_string(SCORE)?.starts_with('-') {
        true => std::fs::write(SCORE, "0"),
        false => Ok(()),
    }
}

/// Makes this process one of the user `nobody`, without capabilities. It must have only one thread.
pub fn drop_privileges() -> io::Result<()> {
    face_oom_killer()?;
    if Uid::effective().is_root() || Uid::current().is_root() {
        let user = Uid::from_raw(NOBODY);
        let group = Gid::from_raw(NOBODY);
        setgroups(&[])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
    }

    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    rustix::thread::set_capabilities(None, none)?;
    rustix::thread::set_no_new_privs(true)?;
    // Other processes of `nobody` must not read the private keys, nor may a core dump have them.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(())
}
