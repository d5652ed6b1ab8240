//! Containers that their restart policies start after a reboot.

use anyhow::ensure;
use shoal_tests::image;

use super::host::Host;
use super::{live, until};

#[test]
fn containers_start_after_those_that_they_need() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let host = Host::new("reboot")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    for flags in [
        "--name first --ipc shareable",
        "--name second --link first",
        "--network container:second",
        "--pid container:first",
        "--ipc container:first",
    ] {
        let words = format!("run -d --restart always {flags} {} sleep 1000", image::NAME);
        daemon.ok(&Vec::from_iter(words.split(' ')))?;
    }
    daemon.stop()?;
    let teardown = ["--teardown", "--shutdown-timeout", "0"];
    host.run(&host.words(&host.dockerd()?, "a", &teardown))?
        .ok()?;

    let daemon = host.start("a", &[])?;
    until(30, "all containers run", || {
        let states = daemon.ok(&["ps", "-a", "--format", "{{.State}}"])?;
        ensure!(states.lines().eq(["running"; 5]), "{states}");
        Ok(())
    })?;
    let all = daemon.ok(&["ps", "-q"])?;
    daemon.ok(&Vec::from_iter(["rm", "-f"].into_iter().chain(all.lines())))?;
    Ok(())
}
