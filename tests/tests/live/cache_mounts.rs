//! The files of `RUN --mount=type=cache` on two machines.

use std::fs;
use std::path::PathBuf;

use anyhow::ensure;
use shoal_tests::command::{CommandOutput, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};

/// Runs a command of `shoal` for the daemon of `host`. `line` is split at spaces.
fn shoal(lab: &Lab, host: &str, line: &str) -> anyhow::Result<CommandOutput> {
    let socket = lab.socket(host);
    let args = ["-H", &socket].into_iter().chain(line.split(' '));
    run(&binary(), &args.collect::<Vec<_>>())
}

#[test]
fn cache_mounts_move_to_another_machine() -> anyhow::Result<()> {
    let lab = Lab::up_with("cache-mounts", 2, 0, &["--no-cluster"])?;
    for host in ["m1", "m2"] {
        let import = lab.docker_command(host, &["import", "-", image::NAME]);
        run_with_input(import, &image::busybox()?)?.ok()?;
    }
    let folder = PathBuf::from(lab.dir()).join("context");
    fs::create_dir_all(&folder)?;
    let build = |host: &str, command: &str| {
        let mount = "--mount=type=cache,id=packages,target=/cache";
        let text = format!("FROM {}\nRUN {mount} {command}\n", image::NAME);
        fs::write(folder.join("Dockerfile"), text)?;
        shoal(&lab, host, &format!("build {}", folder.display()))
    };

    build("m1", "echo kept > /cache/file")?.ok()?;
    build("m2", "grep kept /cache/file")?.refused()?;
    let archive = folder.join("packages.tar");
    let archive = archive.display();
    shoal(
        &lab,
        "m1",
        &format!("builder cache export -o {archive} packages"),
    )?
    .ok()?;
    shoal(&lab, "m2", &format!("builder cache import {archive}"))?.ok()?;
    build("m2", "grep kept /cache/file")?.ok()?;

    let missing = shoal(&lab, "m2", "builder cache export other")?.refused()?;
    ensure!(missing.contains("no such cache mount: other"), "{missing}");
    lab.down()
}
