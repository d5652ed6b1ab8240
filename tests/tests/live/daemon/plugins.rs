//! Tests containers and tasks with the volumes of a plugin.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use shoal_tests::wait::until;

use super::host::Host;

/// Answers one call. Volumes are folders in `store`, and each mount is a link in `mounts`.
fn serve(mut stream: UnixStream, folder: &Path) -> anyhow::Result<()> {
    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let first = lines.next().context("no request")?;
    let body = lines
        .find(|line| line.starts_with('{'))
        .context("no body")?;
    let body: Value = serde_json::from_str(&body)?;
    let data = folder
        .join("store")
        .join(body["Name"].as_str().unwrap_or_default());
    let link = folder
        .join("mounts")
        .join(body["ID"].as_str().unwrap_or_default());

    let done = match first.split([' ', '.']).nth(2) {
        Some("Create") => std::fs::create_dir(&data),
        Some("Mount") => std::os::unix::fs::symlink(&data, &link),
        Some("Unmount") => std::fs::remove_file(&link),
        Some("Remove") => std::fs::remove_dir_all(&data),
        _ => data.metadata().map(drop),
    };
    let answer = match done {
        Ok(()) => json!({"Implements": ["VolumeDriver"], "Volume": {}, "Mountpoint": link}),
        Err(error) => json!({"Err": error.to_string()}),
    };
    Ok(write!(stream, "HTTP/1.0 200 OK\r\n\r\n{answer}")?)
}

#[test]
fn each_mount_of_a_plugin_ends_with_its_container() -> anyhow::Result<()> {
    let host = Host::new("volume-plugin")?;
    for folder in ["plugins", "mounts", "store/old"] {
        std::fs::create_dir_all(host.path(folder))?;
    }
    let listener = UnixListener::bind(host.path("plugins/shelf.sock"))?;
    let folder = host.folder.clone();
    std::thread::spawn(move || {
        listener
            .incoming()
            .try_for_each(|stream| serve(stream?, &folder))
    });
    let exists = |path: &str| host.folder.join(path).exists();
    let until_mounts = |expected: usize| {
        until(60, "the plugin has the expected mounts", || {
            let count = std::fs::read_dir(host.path("mounts"))?.count();
            ensure!(count == expected, "{count} instead of {expected}");
            Ok(())
        })
    };
    let flags = ["--plugin-dir", &host.path("plugins")];
    let daemon = host.start("a", &flags)?;
    daemon.load_image()?;

    let mounts = "--mount src=old,dst=/a,volume-driver=shelf --mount dst=/b,volume-driver=absent";
    let failed = daemon.line(&format!("create {mounts} IMAGE true"));
    ensure!(
        failed.is_err() && exists("store/old"),
        "a failed creation has removed data"
    );

    let local = daemon.line("create --mount src=old,dst=/a,volume-driver=local IMAGE true");
    ensure!(
        local.is_err(),
        "the driver local has taken a plugin's volume"
    );

    daemon.line("run -d --name plain --volume-driver shelf -v data:/bin IMAGE sleep 600")?;
    ensure!(exists("store/data/busybox"));
    daemon.stop()?;
    let daemon = host.start("a", &flags)?;
    daemon.line("exec plain true")?;
    until_mounts(1)?;
    daemon.line("kill plain")?;
    daemon.line(&format!("cp {} plain:/bin", host.write("note", "hello")?))?;
    ensure!(exists("store/data/note"));
    until_mounts(0)?;
    daemon.line("rm -v plain")?;

    daemon.line("swarm init --advertise-addr 127.0.0.1")?;
    daemon.line(
        "service create -d --no-resolve-image --name db --replicas 2 --stop-signal KILL \
         --mount src=data,dst=/data,volume-driver=shelf IMAGE sleep 600",
    )?;
    until_mounts(2)?;
    daemon.line("service rm db")?;
    until_mounts(0)?;
    ensure!(exists("store/data/note"));
    until(60, "the volume is unused", || {
        daemon.line("volume rm data").map(drop)
    })?;
    ensure!(!exists("store/data"));
    daemon.line("swarm leave --force")?;
    daemon.stop()
}
