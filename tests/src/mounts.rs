//! Runs a test in a mount namespace of its own, so that it can have other files than the machine.

use std::process::Stdio;

use anyhow::{Context, ensure};

use crate::command::command;
use crate::lab::binary;

/// This environment variable is set inside the namespace, and names the [`mount_point`].
const INSIDE: &str = "SHOAL_TEST_MOUNT_POINT";

/// Returns an empty folder for a file system of the calling test, which runs in [`with_own_mounts`]. Its script finds
/// the folder in `SHOAL_TEST_MOUNT_POINT`. A mount on a folder of the machine, such as `/mnt`, could hide the checkout.
///
/// # Errors
/// Fails outside of the test's mount namespace.
pub fn mount_point() -> anyhow::Result<String> {
    std::env::var(INSIDE).context("the test has no mounts of its own")
}

/// Starts the calling test again in a new mount namespace. There, the shell script `prepare` runs, and then `body`.
///
/// # Errors
/// Fails if the script or the body fails.
pub fn with_own_mounts(prepare: &str, body: fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        return body();
    }

    let thread = std::thread::current();
    let test = thread
        .name()
        .context("the thread lacks the name of its test")?;
    let mount_point = tempfile::tempdir()?;
    let script = format!("{prepare}\nexec \"$@\"");
    // With the propagation `slave`, later mounts of the machine become visible in the new
    // namespace, but mounts in the namespace do not affect the machine.
    let again = command("unshare", &["--mount", "--propagation", "slave"])
        .args(["sh", "-ec", &script, "sh"])
        .arg(std::env::current_exe()?)
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, mount_point.path())
        .env("SHOAL_BINARY", binary())
        .stderr(Stdio::inherit())
        .output()?;

    // The test program also succeeds if no test has the given name.
    let told = String::from_utf8_lossy(&again.stdout);
    ensure!(
        again.status.success() && told.contains("1 passed"),
        "{test} failed in its mount namespace: {told}"
    );
    Ok(())
}
