//! Starts `ssh` in a session of its own.
//!
//! ## Design notes
//! Without a terminal, no `ssh` can ask a question, not even the one for a jump host: it fails instead. Ctrl-C does not
//! reach it either, so the signal can still travel to a container. macOS has no program `setsid`, and a hook between
//! fork and exec would be unsafe code. So this program starts itself with [`VERB`], and that process becomes `ssh`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use tokio::process::Command;

/// The first argument with which the program has to call [`become_ssh`].
pub const VERB: &str = "ssh-without-terminal";

/// Exit code of a shell for a program that it cannot find.
const NOT_FOUND: i32 = 127;

/// Returns a command that takes the arguments of `ssh`.
pub fn ssh() -> Command {
    let mut command = Command::new(this_program());
    command.arg(VERB);
    command
}

fn this_program() -> PathBuf {
    // An upgrade may replace the file of this program by another release. Linux still knows the running one.
    let running = PathBuf::from("/proc/self/exe");
    match running.exists() {
        true => running,
        false => std::env::current_exe().unwrap_or_else(|_| "shoal".into()),
    }
}

/// Replaces this process. Returns a message and an exit code if that fails.
pub fn become_ssh(arguments: &[OsString]) -> (String, i32) {
    if let Err(error) = rustix::process::setsid() {
        return (format!("cannot leave the terminal: {error}"), 1);
    }
    let error = Command::new("ssh").args(arguments).as_std_mut().exec();
    (format!("cannot run ssh: {error}"), NOT_FOUND)
}
