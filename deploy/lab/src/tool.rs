//! Runs programs that are installed on this machine: `ip`, daemons and shells.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

#[expect(
    clippy::disallowed_methods,
    reason = "the lab is a development tool; it starts `ip`, daemons and shells, never a container"
)]
fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    Command::new(program)
}

/// Runs `ip` with the given arguments in the calling thread's network namespace and returns the
/// output.
pub(super) fn ip(words: &str) -> anyhow::Result<String> {
    let output = command("ip")
        .args(words.split_whitespace())
        .stdin(Stdio::null())
        .output();
    let output = output.context("cannot start 'ip' (Debian package iproute2)")?;
    if !output.status.success() {
        bail!(
            "ip {words}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts a program in its own session and in the calling thread's namespaces, appends its output
/// to `log`, and returns its process id.
pub(super) fn start(program: &Path, arguments: &[String], log: &Path) -> anyhow::Result<u32> {
    let output = File::options()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("cannot open {}", log.display()))?;
    let errors = output
        .try_clone()
        .context("cannot use the log for standard error")?;
    // `setsid` does not fork here but replaces itself with the program, so the id of the child
    // process is the id of the program.
    let child = command("setsid")
        .arg(program)
        .args(arguments)
        .env_remove("DOCKER_HOST")
        .env_remove("SHOAL_HOST")
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(errors)
        .current_dir("/")
        .spawn();
    Ok(child
        .with_context(|| format!("cannot start {}", program.display()))?
        .id())
}

/// Replaces this process by a program. Returns only if that fails.
pub(super) fn become_program(words: &[String], environment: &[(&str, &str)]) -> anyhow::Error {
    let Some((program, arguments)) = words.split_first() else {
        return anyhow::anyhow!("no command given");
    };
    let error = command(program)
        .args(arguments)
        .envs(environment.iter().copied())
        .exec();
    let code = if error.kind() == std::io::ErrorKind::NotFound {
        127
    } else {
        126
    };
    shoal_render::exit::fail(code, format!("{program}: {error}"))
}
