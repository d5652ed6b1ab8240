//! Tests which folders the daemon accepts as its data root.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use shoal_engine_sys::fs::set_attribute;
use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::binary;

use super::host::Host;
use super::{fetch, serve, until};

#[test]
fn the_folders_of_docker_are_refused_and_unchanged() -> anyhow::Result<()> {
    let host = Host::new("foreign")?;
    let container = format!("docker/data/containers/{}", "a".repeat(64));
    for folder in [&container, "docker/data/network/files"] {
        std::fs::create_dir_all(host.path(folder))?;
    }
    let record = host.write(&format!("{container}/config.v2.json"), "{}")?;
    host.write("docker/data/network/files/local-kv.db", "")?;
    host.write("docker.json", "{}")?;
    for more in [&[][..], &["--validate"], &["--teardown"]] {
        let words = host.words(&host.dockerd()?, "docker", more);
        let said = host.run(&words)?.refused()?;
        ensure!(said.contains("belongs to Docker"), "{said}");
    }
    ensure!(Path::new(&record).exists());
    ensure!(std::fs::read_dir(host.path("docker/data"))?.count() == 2);
    Ok(())
}

#[test]
fn running_containers_keep_their_folders_and_their_bridge() -> anyhow::Result<()> {
    let host = Host::new("moving")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    serve(&daemon, "8080")?;
    daemon.ok(&["update", "--restart", "unless-stopped", "web"])?;
    daemon.stop()?;

    let other = ["--bip", "192.168.200.1/24"];
    let daemon = host.start("a", &other)?;
    ensure!(
        daemon
            .log()
            .contains("the default bridge keeps its addresses")
    );
    until(10, "the page is served", || fetch(&host, "8080").map(drop))?;
    daemon.stop()?;

    let (data, former) = (host.path("a/data"), host.path("a/former"));
    let dockerd = host.dockerd()?;
    std::fs::rename(&data, &former)?;
    run("cp", &["-a", &former, &data])?.ok()?;
    let said = host.run(&host.words(&dockerd, "a", &[]))?.refused()?;
    ensure!(
        said.contains("still write to the former data root"),
        "{said}"
    );
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&former, &data)?;
    let teardown = ["--teardown", "--shutdown-timeout", "0"];
    host.run(&host.words(&dockerd, "a", &teardown))?.ok()?;
    std::fs::rename(&data, &former)?;
    run("cp", &["-a", &former, &data])?.ok()?;

    let daemon = host.start("a", &other)?;
    until(10, "the page is served again", || {
        fetch(&host, "8080").map(drop)
    })?;
    let addr = daemon.ok(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web"])?;
    ensure!(addr == "192.168.200.2", "{addr}");

    daemon.ok(&["rm", "-f", "web"])?;
    daemon.stop()?;
    let pool = ["--default-address-pool", "base=172.30.128.0/17,size=24"];
    let daemon = host.start("a", &pool)?;
    serve(&daemon, "8080")?;
    let addr = daemon.ok(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web"])?;
    ensure!(addr == "172.30.128.2", "{addr}");

    // The bridge fills this pool, and has to shrink.
    daemon.ok(&["rm", "-f", "web"])?;
    daemon.stop()?;
    let pool = ["--default-address-pool", "base=172.30.128.0/24,size=26"];
    host.start("a", &pool)?.line("network create second")?;
    Ok(())
}

#[test]
fn the_exec_root_stays_while_containers_run_and_volumes_follow_the_data_root() -> anyhow::Result<()>
{
    let host = Host::new("roots")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let write = "echo kept >> /v/file; exec sleep 1000";
    let volume = ["run", "-d", "--name", "db", "-v", "data:/v"];
    daemon.ok(&[&volume[..], &[image::NAME, "sh", "-c", write]].concat())?;
    until(10, "the file is written", || {
        daemon.ok(&["exec", "db", "cat", "/v/file"]).map(drop)
    })?;
    daemon.stop()?;

    let dockerd = host.dockerd()?;
    let elsewhere = host.path("a/elsewhere");
    let other = host.words(&dockerd, "a", &["--exec-root", &elsewhere]);
    let said = host.run(&other)?.refused()?;
    ensure!(said.contains("with the former exec root"), "{said}");

    let teardown = ["--teardown", "--shutdown-timeout", "0"];
    host.run(&host.words(&dockerd, "a", &teardown))?.ok()?;
    let moved = host.path("a/moved");
    std::fs::rename(host.path("a/data"), &moved)?;
    let daemon = host.start("a", &["--data-root", &moved])?;
    daemon.ok(&["start", "db"])?;
    until(10, "the file is continued", || {
        let text = std::fs::read_to_string(format!("{moved}/volumes/data/_data/file"))?;
        ensure!(text == "kept\nkept\n", "{text}");
        Ok(())
    })?;
    daemon.ok(&["rm", "-f", "db"])?;
    daemon.stop()?;
    std::fs::rename(&moved, host.path("a/data"))?;
    Ok(())
}

#[test]
fn acls_and_groups_of_the_host_stay_out_of_images() -> anyhow::Result<()> {
    let host = Host::new("acl")?;
    // Version 2, and then the rights of the owner, user 77, the group, the mask and the others.
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, rights) in [(0x01, 7), (0x02, 7), (0x04, 5), (0x10, 7), (0x20, 0)] {
        acl.extend([tag, 0, rights, 0, 77, 0, 0, 0]);
    }
    std::fs::create_dir_all(host.path("a/data"))?;
    let root = std::fs::File::open(host.path("a/data"))?;
    ensure!(set_attribute(
        &root,
        "system.posix_acl_default".as_ref(),
        &acl
    )?);
    let script = format!(
        "#!/bin/sh\nexec setpriv --regid 44 --clear-groups {} daemon \"$@\"",
        binary()
    );
    std::fs::set_permissions(
        host.write("dockerd", &script)?,
        PermissionsExt::from_mode(0o755),
    )?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;

    std::fs::create_dir(host.path("context"))?;
    let steps = "RUN mkdir /made; echo > /bin/made\nCOPY . /copied";
    host.write(
        "context/Dockerfile",
        &format!("FROM {}\n{steps}", image::NAME),
    )?;
    let context = host.path("context");
    run(
        &binary(),
        &["-H", &daemon.socket, "build", "-t", "built", &context],
    )?
    .ok()?;
    let modes =
        daemon.line("run --name used -w /a/b built busybox stat -c %a /a /made /bin/made")?;
    ensure!(modes == "755\n755\n644", "{modes}");
    let groups = daemon.line("run --rm built busybox stat -c %g / /dev/null /copied/Dockerfile")?;
    ensure!(groups == "0\n0\n0", "{groups}");

    daemon.line("commit used committed")?;
    daemon.ok(&["save", "-o", &host.path("saved"), "committed"])?;
    let saved = std::fs::read(host.path("saved"))?;
    ensure!(!String::from_utf8_lossy(&saved).contains("system.posix_acl"));
    Ok(())
}

/// A daemon in a container has its data root on overlayfs, unless it gets a volume.
#[test]
fn images_delete_files_on_overlayfs_and_after_a_move_from_there() -> anyhow::Result<()> {
    let host = Host::new("in-folder")?;
    let shell = |script: &str| {
        let script = format!("cd {}; {script}", host.path(""));
        host.run(&["sh", "-ec", &script])?.ok()
    };
    let list = "run --rm second busybox ls /d";
    let on_overlay = || {
        let daemon = host.start("a", &[])?;
        daemon.load_image()?;
        daemon.script("--name first", "mkdir /d; echo > /d/gone; echo > /d/kept")?;
        daemon.line("commit first first")?;
        daemon.line("run --name second first busybox rm /d/gone")?;
        daemon.line("commit second second")?;
        daemon.line("rm first second")?;
        ensure!(daemon.line(list)? == "kept");
        daemon.stop()?;
        // If a layer's record is copied last, no time shows the move.
        shell("cp -a a/data moved; touch moved/image/layers/*/layer.json")
    };
    shell(
        "mkdir -p lower upper work a/data; \
         mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work nested a/data",
    )?;
    let result = on_overlay();
    shell("umount --lazy a/data")?;
    result?;

    shell("mv -T moved a/data")?;
    let daemon = host.start("a", &[])?;
    ensure!(daemon.line(list)? == "kept");
    run(&binary(), &["-H", &daemon.socket, "image", "verify"])?.ok()?;
    daemon.stop()?;

    let daemon = host.start("a", &[])?;
    ensure!(daemon.line("info -f {{.Driver}}")? == "overlay2");
    ensure!(daemon.line(list)? == "kept");
    daemon.stop()
}
