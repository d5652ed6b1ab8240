//! Tests the life of users and of their certificates.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::ensure;
use shoal_tests::command::{CommandOutput, run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

fn fails_with(output: CommandOutput, reason: &str) -> anyhow::Result<()> {
    let message = output.refused()?;
    ensure!(message.contains(reason), "expected {reason:?}: {message}");
    Ok(())
}

#[test]
fn a_context_works_with_both_clients_until_its_user_is_removed() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("users", 1, 0)?;

    // The first users race to create the authority.
    let (ann, ci) = std::thread::scope(|scope| {
        let ci = scope.spawn(|| lab.user("m1", "ci", "--role deployer --stack shop --ttl 5h"));
        (lab.user("m1", "ann", "--role viewer"), ci.join().unwrap())
    });
    let ann = ann?;
    ci?.shoal("node ls")?.ok()?;

    let file = &ann.archive;
    ensure!(std::fs::metadata(file)?.permissions().mode() & 0o777 == 0o600);
    ann.docker(&format!("context import stock {file}"))?.ok()?;
    ann.docker("--context stock node ls")?.ok()?;
    fails_with(ann.shoal("user create eve --role admin -o -")?, "viewer")?;

    for (flags, reason) in [
        ("ann --role admin -o -", "exists"),
        ("bob --role deployer -o -", "stack"),
        ("bob --role admin --ttl 0s -o -", "TTL"),
        ("unix:0 --role admin -o -", "name"),
        ("bob --role admin -o /dev/full", "was not created"),
        (&format!("bob --role admin -o {file}"), "exists"),
    ] {
        fails_with(lab.own_cli("m1", &format!("user create {flags}"))?, reason)?;
    }
    let users = lab.own_cli("m1", "user ls --format {{.Name}}:{{.Role}}:{{.Stacks}}")?;
    assert_eq!(users.ok()?, "ann:viewer:\nci:deployer:shop");

    lab.own_cli("m1", "user rm ann")?.ok()?;
    let successor = lab.user("m1", "ann", "--role admin")?;
    fails_with(successor.shoal("user rm ann")?, "cannot remove itself")?;
    successor.shoal("user ls")?.ok()?;
    fails_with(ann.shoal("node ls")?, "was removed")?;
    fails_with(ann.docker("node ls")?, "was removed")?;
    lab.down()
}

#[test]
fn users_survive_a_rotation_a_restore_a_lock_and_a_promotion() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("users-life", 1, 1)?;
    let ann = lab.user("m1", "ann", "--role admin")?;
    let folder = &ann.config;
    run("tar", &["-C", folder, "-xf", &ann.archive])?.ok()?;

    let connect = |host: &str, certificate: &str, key: &str| {
        let line = format!(
            "-H tcp://{}:2376 --tlsverify --tlscacert {folder}/tls/docker/ca.pem --tlscert {certificate} \
             --tlskey {key} node ls",
            lab.address(host)?
        );
        run(&binary(), &Vec::from_iter(line.split(' ')))
    };
    let [certificate, key] = ["cert", "key"].map(|name| format!("{folder}/tls/docker/{name}.pem"));
    let as_ann = |host| connect(host, &certificate, &key);
    let until_served = |host| until(60, "ann is served", || as_ann(host)?.ok().map(drop));

    let node = format!(
        "{}/w1/data/cluster/cluster/certificates/node.pem",
        lab.dir()
    );
    fails_with(connect("m1", &node, &node)?, "UnknownCA")?;

    // With TLS 1.3, the refusal follows the client's part of the handshake, so the client has to go on reading.
    let as_node = format!(
        "10 openssl s_client -ign_eof -connect {}:2377 -cert {certificate} -key {key}",
        lab.address("m1")?
    );
    fails_with(
        run("timeout", &Vec::from_iter(as_node.split(' ')))?,
        "alert unknown ca",
    )?;

    let root = ann.shoal("swarm ca")?.ok()?;
    ann.shoal("swarm ca --rotate")?.ok()?;
    ensure!(ann.shoal("swarm ca")?.ok()? != root);

    std::fs::write(format!("{folder}/phrase"), "correct horse battery")?;
    let backup = format!("--passphrase-file {folder}/phrase {folder}/backup");
    ann.shoal(&format!("swarm backup {backup}"))?.ok()?;
    lab.own_cli("m1", &format!("swarm restore --force {backup}"))?
        .ok()?;
    until_served("m1")?;

    lab.ok("m1", "swarm update --autolock")?;
    let unlock_key = lab.ok("m1", "swarm unlock-key -q")? + "\n";
    lab.shoal(&["kill", "m1"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    fails_with(as_ann("m1")?, "unlocked manager")?;
    let unlock = lab.docker_command("m1", &["swarm", "unlock"]);
    run_with_input(unlock, unlock_key.as_bytes())?.ok()?;
    until_served("m1")?;

    fails_with(as_ann("w1")?, "unlocked manager")?;
    until(30, "w1 is promoted", || {
        ann.shoal("node promote w1")?.ok().map(drop)
    })?;
    until_served("w1")?;
    lab.down()
}

#[test]
fn a_manager_without_a_listener_names_the_option() -> anyhow::Result<()> {
    let lab = Lab::up("users-off", 1, 0)?;

    let created = lab.own_cli("m1", "user create ann --role viewer -o -")?;
    fails_with(created, "--users-port")?;
    assert_eq!(lab.own_cli("m1", "user ls -q")?.ok()?, "");
    lab.down()
}
