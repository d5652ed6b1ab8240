//! Tests managers with autolock.

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, run, run_with_input};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

const SECRET: &str = "a-secret-that-no-disk-may-show";

/// Kills and starts a daemon. Returns the state of its node.
fn restart(lab: &Lab, host: &str) -> anyhow::Result<String> {
    lab.shoal(&["kill", host, "-9"])?.ok()?;
    lab.shoal(&["start", host])?.ok()?;
    lab.ok(host, "info --format {{.Swarm.LocalNodeState}}")
}

fn unlock(lab: &Lab, host: &str, key: &str) -> anyhow::Result<CommandOutput> {
    let command = lab.docker_command(host, &["swarm", "unlock"]);
    run_with_input(command, format!("{key}\n").as_bytes())
}

/// Returns the files in the data root and the log of `m1` that `find` selects with this test.
fn files(lab: &Lab, test: &[&str]) -> anyhow::Result<Vec<String>> {
    let [data, log] = ["data", "daemon.log"].map(|name| format!("{}/m1/{name}", lab.dir()));
    let mut args = vec![data.as_str(), log.as_str(), "-xdev", "-type", "f"];
    args.extend(test);
    Ok(run("find", &args)?
        .ok()?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Returns the files of `m1` that contain one of the secrets.
fn leaks(lab: &Lab, secrets: &[Vec<u8>]) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for file in files(lab, &[])? {
        // Latin-1 keeps every byte, and the search in texts is fast without optimisation, too.
        let text = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
        let content = text(&std::fs::read(&file)?);
        if secrets.iter().any(|secret| content.contains(&text(secret))) {
            found.push(file);
        }
    }
    Ok(found)
}

#[test]
fn the_disk_of_a_locked_manager_holds_no_key_and_no_secret() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let backups = place.path().display().to_string();
    let target = format!("--daemon-argument=--backup-to={backups}");
    let flags = [
        target.as_str(),
        "--daemon-argument=--backup-with-unlock-key",
        "--daemon-argument=--backup-every=2s",
        "--daemon-argument=--backup-keep=1000",
    ];
    let lab = Lab::up_with("autolock", 1, 0, &flags)?;
    let create = lab.docker_command("m1", &["secret", "create", "word", "-"]);
    run_with_input(create, SECRET.as_bytes())?.ok()?;

    // Both kinds of kept copies exist before autolock.
    lab.ok("m1", "swarm init --force-new-cluster")?;
    let folder = format!("{}/m1/data/cluster", lab.dir());
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    run("cp", &["-a", &folder, &format!("{folder}-kept-1")])?.ok()?;
    let plain_key = std::fs::read(format!("{folder}/certificates/raft-kek"))?;
    let mut secrets = vec![plain_key, "PRIVATE KEY-----".into(), SECRET.into()];
    let open = leaks(&lab, &secrets)?;
    ensure!(open.len() == 4, "each folder has two keys: {open:?}");

    lab.shoal(&["start", "m1"])?.ok()?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "s", "--secret word", &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let container = lab.ok("m1", "ps -q")?;
    lab.ok("m1", "swarm update --autolock")?;
    let old = lab.ok("m1", "swarm unlock-key -q")?;
    let key_file = format!("{backups}/key");
    std::fs::write(&key_file, &old)?;
    until(20, "the unlock key opens a regular backup", || {
        let found = run("find", &[&backups, "-name", "*.backup"])?.ok()?;
        let backup = found.lines().next().context("no backup")?;
        let check = format!("swarm restore --check --passphrase-file {key_file} {backup}");
        lab.own_cli("m1", &check)?.ok().map(drop)
    })?;

    let new = lab.own_cli("m1", "swarm unlock-key -q --rotate")?.ok()?;
    let token = lab.ok("m1", "swarm join-token -q manager")?;
    for text in [&old, &new, &token] {
        secrets.push(text.rsplit('-').next().context("no key")?.into());
    }
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let found = leaks(&lab, &secrets)?;
    ensure!(found.is_empty(), "{found:?}");
    ensure!(files(&lab, &["-name", "raft-kek*"])?.is_empty());

    lab.shoal(&["start", "m1"])?.ok()?;
    for line in [
        "service ls",
        "swarm leave",
        "swarm init --force-new-cluster",
    ] {
        let said = lab.own_cli("m1", line)?.refused()?;
        ensure!(said.contains("unlock"), "{line}: {said}");
    }
    for key in [old.as_str(), "nonsense"] {
        let said = unlock(&lab, "m1", key)?.refused()?;
        ensure!(said.contains("invalid key"), "{said}");
    }
    unlock(&lab, "m1", &new)?.ok()?;
    lab.ok("m1", "swarm init --force-new-cluster")?;
    ensure!(lab.ok("m1", "secret ls --format {{.Name}}")? == "word");
    ensure!(lab.ok("m1", &format!("exec {container} cat /run/secrets/word"))? == SECRET);
    lab.down()
}

#[test]
fn a_promotion_locks_a_node_and_a_demotion_unlocks_it() -> anyhow::Result<()> {
    let lab = Lab::up("lockrole", 1, 1)?;
    lab.ok("m1", "swarm init --force-new-cluster --autolock")?;
    let key = lab.ok("m1", "swarm unlock-key -q")?;
    let change_role = |verb: &str, is_manager: &str| {
        until(30, verb, || {
            lab.ok("m1", &format!("node {verb} w1")).map(drop)
        })?;
        until(30, "w1 has its role", || {
            ensure!(lab.ok("w1", "info --format {{.Swarm.ControlAvailable}}")? == is_manager);
            Ok(())
        })
    };

    change_role("promote", "true")?;
    ensure!(restart(&lab, "w1")? == "locked");
    unlock(&lab, "w1", &key)?.ok()?;

    change_role("demote", "false")?;
    ensure!(restart(&lab, "w1")? == "active");
    lab.down()
}
