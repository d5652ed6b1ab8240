//! Stand-ins for the public images that the tutorials name, because a lab has no internet.

use anyhow::Context;
use shoal_tests::command::run_with_input;
use shoal_tests::image::busybox;
use shoal_tests::lab::Lab;
use shoal_tests::servers::redis;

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
