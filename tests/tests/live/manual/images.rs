//! Stand-ins for the public images that the tutorials name, because a lab has no internet.

use anyhow::Context;
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image::{busybox, entry};
use shoal_tests::lab::Lab;

/// Debian's `redis-server` is a link to this program of the package redis-tools, which starts no
/// server on the machine when it is installed.
const REDIS: &str = "/usr/bin/redis-check-rdb";

/// Imports the stand-ins on one host. The other nodes load them from there.
pub(super) fn import(lab: &Lab, host: &str) -> anyhow::Result<()> {
    for (name, setting, files) in [
        ("busybox:1.36", "LABEL version=1.36", busybox()?),
        ("busybox:1.37", "LABEL version=1.37", busybox()?),
        ("redis:7", "WORKDIR /data", redis()?),
    ] {
        let import = lab.docker_command(host, &["import", "--change", setting, "-", name]);
        run_with_input(import, &files)?
            .ok()
            .with_context(|| format!("import of {name}"))?;
    }
    Ok(())
}

/// Creates a root file system with Redis, its libraries and busybox, as a tar archive.
fn redis() -> anyhow::Result<Vec<u8>> {
    let program = std::fs::read(REDIS).context("no Redis: install redis-tools")?;
    let mut tar = Vec::new();
    entry(&mut tar, "usr/bin/redis-server", b'0', 0o755, "", &program)?;

    let libraries = run("ldd", &[REDIS])?.ok()?;
    for word in libraries.split_whitespace() {
        if let Some(path) = word.strip_prefix('/') {
            entry(&mut tar, path, b'0', 0o755, "", &std::fs::read(word)?)?;
        }
    }
    tar.extend(busybox()?);
    Ok(tar)
}
