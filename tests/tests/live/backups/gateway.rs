//! A worker saves to a bucket and restores from it, without its keys and without the backups of others.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers::backup_tool;
use shoal_tests::wait::until;

use super::site::{SECRET, serve_s3};
use super::start_shop;
use crate::volumes::{DESCRIBE, FILL, contains, inside, shoal, until_inside};

/// Returns the names of the files below a folder of the repository.
fn names(repository: &Path, folder: &str) -> anyhow::Result<Vec<String>> {
    let folder = repository.join(folder).display().to_string();
    let found = run("find", &[&folder, "-type", "f", "-printf", "%f\n"])?;
    Ok(found.out.lines().map(str::to_owned).collect())
}

/// Holds the worker's restic in a save, and sends requests in its place. `others` are the files of other backups.
fn a_save_reaches_nothing_else(
    lab: &Lab,
    repository: &Path,
    others: &[String],
) -> anyhow::Result<()> {
    inside(lab, "shop_db", "head -c 30000000 /dev/urandom >table")?;
    let words = ["-H", &lab.socket("m1"), "backup", "run", "shop_db"];
    let mut client = Process(command(&binary(), &words).spawn()?);
    let mut container = String::new();
    until(60, "restic runs", || {
        container = lab.ok("w1", "ps -q -f label=shoal.restic")?;
        lab.ok("w1", &format!("pause {container}")).map(drop)
    })?;
    let pid = lab.ok("w1", &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
    let root = format!("/proc/{pid}/root/run");
    ensure!(run("ls", &[&format!("{root}/secrets")])?.ok()? == "password");

    let socket = format!("{root}/gateway/socket");
    let status = |method: &str, path: &str, body: &str| {
        let url = format!("http://localhost/{path}");
        let flags = [
            "-so/dev/null",
            "-w%{http_code}",
            "--unix-socket",
            &socket,
            "-X",
            method,
        ];
        run(
            "curl",
            &[&flags[..], &["--data-binary", body, &url]].concat(),
        )?
        .ok()
    };
    ensure!(status("GET", "config", "")? == "200" && status("GET", "data/", "")? == "403");
    for path in others {
        for method in ["GET", "POST", "DELETE"] {
            ensure!(status(method, path, "forged")? == "403", "{method} {path}");
        }
    }
    // These files have valid names and contents, but are not of this run.
    for folder in ["index", "snapshots", "keys"] {
        for name in names(repository, folder)? {
            let file = format!("@{}/{folder}/{name}", repository.display());
            ensure!(
                status("POST", &format!("{folder}/{name}"), &file)? == "403",
                "{folder}"
            );
        }
    }

    lab.ok("w1", &format!("unpause {container}"))?;
    ensure!(client.0.wait()?.success() && names(repository, "locks")?.is_empty());
    Ok(())
}

#[test]
fn a_worker_saves_and_restores_its_own_data_without_the_keys() -> anyhow::Result<()> {
    let lab = Lab::up("backup-gateway", 1, 1)?;
    let buckets = tempfile::tempdir()?;
    let repository = &buckets.path().join("shop");
    let (server, location) = serve_s3(&lab, buckets.path())?;
    let keys = format!("{}/s3.env", lab.dir());
    fs::write(
        &keys,
        format!("AWS_ACCESS_KEY_ID=shop\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n"),
    )?;
    let flags = lab.prepare_backups()?;
    shoal(
        &lab,
        &format!(
            "backup target add {flags} --password-saved --keys-file {keys} offsite {location}"
        ),
    )?;
    start_shop(&lab, "")?;
    let flags = "--stop-signal KILL --constraint node.role==manager --mount src=payroll,dst=/data";
    lab.service("m1", "payroll", flags, &["sleep", "600"])?;
    until_inside(&lab, "payroll", "echo 4711 | tee /data/salaries", "4711")?;
    shoal(&lab, "backup run payroll")?;
    let mut others = Vec::new();
    for folder in ["data", "snapshots"] {
        others.extend(
            names(repository, folder)?
                .iter()
                .map(|name| format!("{folder}/{name}")),
        );
    }

    inside(&lab, "shop_db", FILL)?;
    shoal(&lab, "backup run shop_db")?;
    // Without its cache, restic asks for the folders of the last backup.
    let cache = lab.ok("w1", "info -f {{.DockerRootDir}}")? + "/backup-cache";
    fs::remove_dir_all(&cache).context(cache)?;
    a_save_reaches_nothing_else(&lab, repository, &others)?;

    let content = inside(&lab, "shop_db", DESCRIBE)?;
    inside(&lab, "shop_db", "echo later >rows")?;
    contains(
        &shoal(&lab, "backup restore shop_data")?,
        &["restored on w1"],
    )?;
    until_inside(&lab, "shop_db", DESCRIBE, &content)?;
    shoal(&lab, "backup check --read-data")?;

    let (folder, password) = (
        repository.display().to_string(),
        format!("{}/backup.key", lab.dir()),
    );
    let words = [
        "--no-cache",
        "--no-lock",
        "-r",
        &folder,
        "-p",
        &password,
        "dump",
        "--host=shop_db.1",
    ];
    let dumped = run(
        &backup_tool("restic")?,
        &[&words[..], &["latest", "/data/shop_data/rows"]].concat(),
    )?;
    ensure!(dumped.ok()? == "orders");
    drop(server);
    lab.down()
}
