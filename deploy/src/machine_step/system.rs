//! Changes the files and units of this machine. A file has its old or its new content after a power failure.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::Command;

const POLL: Duration = Duration::from_millis(50);

/// Runs a program, and returns its output.
pub(super) async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .await;
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "'{program} {}' has failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub(super) async fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    run("systemctl", arguments).await
}

/// Returns when the former daemon has ended. The start of the new one may never end, so it is not awaited.
pub(super) async fn restart_daemon() -> anyhow::Result<()> {
    let main_pid =
        async || systemctl(&["show", "--property=MainPID", "--value", "shoal.service"]).await;
    let former = main_pid().await?;

    // A unit that has never been loaded has no failure to reset.
    let _ = systemctl(&["reset-failed", "shoal.socket", "shoal.service"]).await;
    systemctl(&["start", "shoal.socket"]).await?;
    systemctl(&["restart", "--no-block", "shoal.service"]).await?;
    while former != "0" && main_pid().await? == former {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Waits for a step of an interrupted run, or for the guard.
pub(super) fn lock(path: &str) -> anyhow::Result<File> {
    let file = File::create(path).with_context(|| format!("cannot create {path}"))?;
    file.lock().with_context(|| format!("cannot lock {path}"))?;
    Ok(file)
}

pub(super) fn put(path: &Path, text: &str) -> anyhow::Result<()> {
    let part = part_of(path);
    fs::write(&part, text).with_context(|| format!("cannot write {}", part.display()))?;
    rename(&part, path)
}

pub(super) fn put_program(source: &Path, path: &Path) -> anyhow::Result<()> {
    let part = part_of(path);
    let copy = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::copy(source, &part)?;
        fs::set_permissions(&part, Permissions::from_mode(0o755))
    };
    copy().with_context(|| format!("cannot copy {} to {}", source.display(), part.display()))?;
    rename(&part, path)
}

fn part_of(path: &Path) -> PathBuf {
    path.with_added_extension("part")
}

pub(super) fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    flush(from)?;
    fs::rename(from, to).with_context(|| format!("cannot write {}", to.display()))?;
    to.parent().map_or(Ok(()), flush)
}

pub(super) fn flush(path: &Path) -> anyhow::Result<()> {
    let flushed = File::open(path).and_then(|file| file.sync_all());
    flushed.with_context(|| format!("cannot flush {}", path.display()))
}

pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot remove {}", path.display())),
    }
}
