//! Runs the file and the commands of the page on production, with stand-ins for its images and servers.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::backups::RESTIC;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::image::{busybox, entry};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use super::site::{EXAMPLE, SECRET, serve_s3};
use crate::problems::Server;
use crate::volumes::shoal;

const PAGE: &str = include_str!("../../../../deploy/docs/operate/production.md");
const HOSTS: [&str; 3] = ["m1", "m2", "m3"];
/// These checks depend on the machine of the test.
const IGNORED: &str = "kernel-setting,open-files,disk-full,disk-filling";
const REQUESTS: usize = 20;

/// No registry answers for these names.
const SHOP: &str = "127.0.0.1:9/shop:1";
const DATABASE: &str = "127.0.0.1:9/postgres:17";

const SHOP_SCRIPTS: [(&str, &str); 4] = [
    ("start", "exec httpd -f -p 8000 -h /app"),
    ("app/health", ""),
    (
        "app/cgi-bin/upload",
        "head -c $CONTENT_LENGTH >/app/uploads/photo; echo; echo saved",
    ),
    (
        "app/cgi-bin/photo",
        "echo; echo $(hostname) $(cat /app/uploads/photo)",
    ),
];
const DATABASE_SCRIPTS: [(&str, &str); 2] = [
    (
        "start",
        "cat $POSTGRES_PASSWORD_FILE >/var/lib/postgresql/data/users; exec sleep 1000",
    ),
    (
        "usr/bin/pg_isready",
        "grep -q . /var/lib/postgresql/data/users",
    ),
];

/// Imports an image that has these shell scripts at their paths, and runs `/start`.
fn import(lab: &Lab, name: &str, scripts: &[(&str, &str)]) -> anyhow::Result<()> {
    let mut files = Vec::new();
    for (path, script) in scripts {
        let text = format!("#!/bin/sh\n{script}\n");
        entry(&mut files, path, b'0', 0o755, "", text.as_bytes())?;
    }
    files.extend(busybox()?);

    let import = lab.docker_command("m1", &["import", "-c", r#"CMD ["/start"]"#, "-", name]);
    run_with_input(import, &files)?.ok().map(drop)
}

/// Returns the page's first block of a language, with real values in the place of its examples.
fn block(language: &str, replacements: &[(&str, &str)]) -> anyhow::Result<String> {
    let opening = format!("```{language}\n");
    let (_, rest) = PAGE
        .split_once(&opening)
        .context("the page has no such block")?;
    let (text, _) = rest.split_once("```").context("the block has no end")?;

    let mut text = text.replace("\\\n", " ");
    for (example, real) in replacements {
        ensure!(text.contains(example), "the page lacks {example}");
        text = text.replace(example, real);
    }
    ensure!(!text.contains("example.com"), "no stand-in: {text}");
    Ok(text)
}

/// Runs a line of the page in a folder, and answers its question with yes.
fn type_line(lab: &Lab, folder: &Path, line: &str) -> anyhow::Result<()> {
    let script = format!(
        "shoal() {{ '{}' -H {} \"$@\"; }}\n{line}",
        binary(),
        lab.socket("m1")
    );
    let mut shell = command("bash", &["-eo", "pipefail", "-c", &script]);
    shell.current_dir(folder);
    run_with_input(shell, b"y\n")?
        .ok()
        .context(line.to_owned())
        .map(drop)
}

fn every_request_finds_an_upload(lab: &Lab) -> anyhow::Result<()> {
    let root = format!("{}/root.pem", lab.dir());
    let curl = |host: &str, request: &str| {
        let line = format!(
            "-fsS -m 40 --http1.1 --noproxy * --cacert {root} --connect-to ::{}: {request}",
            lab.address(host)?
        );
        run("curl", &Vec::from_iter(line.split(' ')))?.ok()
    };
    for host in HOSTS {
        until(60, "the node serves the site", || {
            fs::write(&root, lab.own_cli("m1", "route ca")?.ok()?)?;
            curl(host, "https://shop.test/health").map(drop)
        })?;
    }
    ensure!(curl("m1", "-d sunset https://shop.test/cgi-bin/upload")? == "saved");

    let requests = format!("https://shop.test/cgi-bin/photo?[1-{REQUESTS}]");
    let mut replicas = BTreeSet::new();
    for host in HOSTS {
        let answers = curl(host, &requests)?;
        let found = answers
            .lines()
            .filter_map(|line| line.strip_suffix(" sunset"));
        let found = Vec::from_iter(found.map(str::to_owned));
        ensure!(found.len() == REQUESTS, "{host}: {answers}");
        replicas.extend(found);
    }
    ensure!(replicas.len() == 2, "{replicas:?} have answered");
    Ok(())
}

#[test]
fn the_page_on_production_works_as_written() -> anyhow::Result<()> {
    let lab = Lab::up("production", 3, 0)?;
    lab.prepare_backups()?;
    import(&lab, SHOP, &SHOP_SCRIPTS)?;
    import(&lab, DATABASE, &DATABASE_SCRIPTS)?;
    // The page agrees to the terms of an authority, which a test must never reach.
    shoal(
        &lab,
        "swarm update --acme-directory https://127.0.0.1:9/dir",
    )?;

    let buckets = tempfile::tempdir()?;
    let (s3, location) = serve_s3(&lab, buckets.path())?;
    let target = format!("{location} --image {RESTIC}");
    Server::start(&lab, "m1")?;
    let receiver = format!("http://{}:8099", lab.address("m1")?);

    let folder = tempfile::tempdir()?;
    let keys = format!("AWS_ACCESS_KEY_ID=shop\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n");
    fs::write(folder.path().join("s3.env"), keys)?;
    let names = [
        ("registry.example.com/shop:1", SHOP),
        ("postgres:17", DATABASE),
        ("shop.example.com", "shop.test"),
    ];
    fs::write(folder.path().join("compose.yaml"), block("yaml", &names)?)?;

    let servers = [
        (EXAMPLE, target.as_str()),
        ("https://ntfy.example.com", receiver.as_str()),
        ("https://monitor.example.com", receiver.as_str()),
    ];
    let commands = block("sh", &servers)?;
    let steps = commands
        .strip_suffix("shoal doctor --fail-on warning\n")
        .context("the doctor is not the last command")?;
    for line in steps.lines() {
        type_line(&lab, folder.path(), line)?;
    }

    let doctor = format!("doctor --fail-on warning --ignore {IGNORED}");
    let await_health = || until(60, "no warning", || shoal(&lab, &doctor).map(drop));
    await_health()?;
    every_request_finds_an_upload(&lab)?;
    await_health()?;

    drop(s3);
    lab.down()
}
