//! A target whose password is the first line of a key gets a secret one.

use std::fs;

use anyhow::ensure;
use shoal_tests::backups::RESTIC;
use shoal_tests::command::run;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers::backup_tool;

use super::refused;
use crate::volumes::{contains, shoal};

pub(super) const PEM: &str = "-----BEGIN PRIVATE KEY-----\nQQ==\n-----END PRIVATE KEY-----\n";

/// The folder is on a worker, which gets no password of the user, and has to send the state back.
pub(super) fn replace_a_pem_header(lab: &Lab) -> anyhow::Result<()> {
    let [folder, pem, header, new] =
        ["attic", "key.pem", "header", "new.key"].map(|name| format!("{}/{name}", lab.dir()));
    fs::write(&pem, PEM)?;
    fs::write(&header, "-----BEGIN PRIVATE KEY-----")?;
    fs::write(&new, "a-password-that-is-secret\n\n")?;
    let restic = |password: &str, words: &[&str]| {
        let flags = ["--no-cache", "-r", &folder, "-p", password];
        run(&backup_tool("restic")?, &[&flags, words].concat())
    };
    let keys = || anyhow::Ok(fs::read_dir(format!("{folder}/keys"))?.count());
    let doctor = || anyhow::Ok(lab.own_cli("m1", "doctor")?.out);
    let add = |file: &str| {
        format!(
            "backup target add --image {RESTIC} --password-saved --password-file {file} --node w1 attic {folder}"
        )
    };
    let change = |file: &str| {
        format!("backup target password --password-saved --password-file {file} attic")
    };

    contains(
        &refused(lab, &add(&pem))?,
        &["has further lines", "one secret line"],
    )?;
    ensure!(keys()? == 0);
    restic(&header, &["init"])?.ok()?;
    contains(
        &shoal(lab, &add(&pem))?,
        &["WARNING: Only the first line", "ready"],
    )?;
    contains(&doctor()?, &["backup-password", "target attic"])?;

    contains(&refused(lab, &change(&pem))?, &["has further lines"])?;
    contains(&refused(lab, &change(&header))?, &["everybody knows"])?;

    check_warnings(lab, &pem)?;

    // A restore would take this state, and could not open it.
    let cluster = lab.ok("m1", "info -f {{.Swarm.Cluster.ID}}")?;
    let junk = [
        "backup",
        "--time=2099-01-01 00:00:00",
        &format!("--tag=junk,cluster={cluster},version=99999999"),
        "--stdin-filename=/data/cluster/swarm.backup",
        "--stdin-from-command",
        "echo",
    ];
    restic(&header, &junk)?.ok()?;
    contains(
        &refused(lab, &change(&new))?,
        &["cannot open the newest state", "repeat the command"],
    )?;
    contains(&doctor()?, &["backup-password"])?;
    restic(
        &header,
        &[
            "forget",
            "--retry-lock=1m",
            "--tag=junk",
            "--unsafe-allow-remove-all",
        ],
    )?
    .ok()?;

    contains(
        &shoal(lab, &change(&new))?,
        &["verified", "still need the old password"],
    )?;
    contains(
        &restic(&header, &["cat", "config"])?.refused()?,
        &["wrong password"],
    )?;
    ensure!(!doctor()?.contains("backup-password"));

    shoal(lab, "backup target rm attic")?;
    ensure!(!shoal(lab, &add(&new))?.contains("WARNING"));
    ensure!(keys()? == 2);
    Ok(())
}

/// The other readers of a passphrase file take its first line, and warn.
fn check_warnings(lab: &Lab, pem: &str) -> anyhow::Result<()> {
    let dir = lab.dir();
    for verb in ["backup", "restore --check"] {
        let line = format!("swarm {verb} --passphrase-file {pem} {dir}/swarm.backup");
        contains(&shoal(lab, &line)?, &["WARNING: Only the first line"])?;
    }

    let config = format!("{dir}/backups.json");
    let options = serde_json::json!({"backup-to": "/b", "backup-passphrase-file": pem});
    fs::write(&config, options.to_string())?;
    let validated = run(
        &binary(),
        &["daemon", "--validate", "--config-file", &config],
    )?;
    contains(&validated.err, &["WARNING: only the first line"])?;
    validated.ok().map(drop)
}
