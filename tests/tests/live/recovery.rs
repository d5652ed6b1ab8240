//! Clusters that lost most of their managers, or all of them.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, run};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch};

/// Runs a command of `shoal` for the daemon of `host`.
pub(super) fn shoal(lab: &Lab, host: &str, args: &[&str]) -> anyhow::Result<CommandOutput> {
    let socket = lab.socket(host);
    let mut all = vec!["-H", &socket];
    all.extend(args);
    run(&binary(), &all)
}

fn kill(lab: &Lab, hosts: &[&str]) -> anyhow::Result<()> {
    hosts
        .iter()
        .try_for_each(|host| lab.shoal(&["kill", host, "-9"])?.ok().map(drop))
}

/// Waits until `ask` shows the node in this state and with this role in the raft group.
fn until_shown(lab: &Lab, ask: &str, node: &str, expected: &str) -> anyhow::Result<()> {
    until(60, &format!("{node} is {expected}"), || {
        let nodes = lab.ok(
            ask,
            "node ls --format {{.Hostname}}={{.Status}},{{.ManagerStatus}}",
        )?;
        let wanted = format!("{node}={expected}");
        ensure!(nodes.lines().any(|line| line == wanted), "{nodes}");
        Ok(())
    })
    .map(drop)
}

/// Changes the number of replicas, and waits for the tasks. They run on the worker, which must accept new
/// assignments. The first attempt has to succeed: a cluster serves when the command of its recovery ends.
fn scales(lab: &Lab, host: &str, replicas: u32) -> anyhow::Result<()> {
    lab.ok(host, &format!("service scale -d s={replicas}"))?;
    converged(lab, host, "s", &format!("{replicas}/{replicas}"))
}

#[test]
fn one_survivor_continues_and_the_others_come_back_as_workers() -> anyhow::Result<()> {
    let lab = Lab::up("survivor", 3, 1)?;
    lab.load_image(&["w1"])?;
    let flags = "--constraint node.hostname==w1";
    lab.ok("m1", "network create -d overlay net")?;
    lab.service(
        "m1",
        "s",
        &format!("{flags} --network net"),
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "s", "1/1")?;

    kill(&lab, &["m2", "m3"])?;
    lab.ok("m1", "swarm init --force-new-cluster")?;
    scales(&lab, "m1", 2)?;
    until_shown(&lab, "m1", "m2", "Down,")?;

    // Together, both have a majority of the former managers.
    lab.shoal(&["start", "m2"])?.ok()?;
    lab.shoal(&["start", "m3"])?.ok()?;
    for node in ["m2", "m3"] {
        until_shown(&lab, "m1", node, "Ready,")?;
        let folder = format!("{}/{node}", lab.dir());
        let kept = run("find", &[&folder, "-name", "raft.former-*"])?.ok()?;
        ensure!(!kept.is_empty(), "{node} has lost its data");
    }
    lab.ok("m1", "node promote m2")?;
    until_shown(&lab, "m1", "m2", "Ready,Reachable")?;
    scales(&lab, "m2", 3)?;
    lab.down()
}

#[test]
fn a_backup_replaces_managers_that_are_lost_for_good() -> anyhow::Result<()> {
    let lab = Lab::up("backup", 2, 1)?;
    lab.load_image(&["w1"])?;
    let flags = "--constraint node.hostname==w1";
    lab.service("m1", "s", flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    lab.ok("m1", "network create -d overlay --attachable app")?;

    let path = |name: &str| format!("{}/{name}", lab.dir());
    let (key, wrong, file) = (path("key"), path("wrong"), path("swarm.backup"));
    std::fs::write(&key, "correct horse\n")?;
    std::fs::write(&wrong, "battery staple\n")?;
    let refused = shoal(&lab, "m1", &["swarm", "backup", &file])?.refused()?;
    ensure!(refused.contains("needs a passphrase"), "{refused}");
    let backup = ["swarm", "backup", "--passphrase-file", &key, &file];
    shoal(&lab, "m1", &backup)?.ok()?;

    // The worker sees newer states than the one in the backup.
    scales(&lab, "m1", 3)?;
    let server = format!("--network app -p 8080:80 {NAME} httpd -f -h /bin");
    lab.ok(
        "w1",
        &format!("run -d --name late --stop-timeout 0 {server}"),
    )?;
    lab.ok("m1", "network create -d overlay --attachable later")?;
    let server = format!("--network later {NAME} httpd -f -h /bin");
    lab.ok(
        "w1",
        &format!("run -d --name alone --stop-timeout 0 {server}"),
    )?;
    let restore = |host: &str, args: &[&str]| {
        let mut all = vec!["swarm", "restore", &file];
        all.extend(args);
        shoal(&lab, host, &all)
    };
    let with_key = ["--passphrase-file", key.as_str()];
    let refused = restore("m1", &with_key)?.refused()?;
    ensure!(refused.contains("already part of a swarm"), "{refused}");

    kill(&lab, &["m2"])?;
    lab.ok("m1", "swarm leave --force")?;
    let refused = restore("m1", &["--passphrase-file", &wrong])?.refused()?;
    ensure!(refused.contains("passphrase is wrong"), "{refused}");
    let nonsense = ["swarm", "restore", "--passphrase-file", &key, &wrong];
    let refused = shoal(&lab, "m1", &nonsense)?.refused()?;
    ensure!(refused.contains("not a backup"), "{refused}");
    let checked = restore("m1", &["--check", with_key[0], with_key[1]])?.ok()?;
    ensure!(checked.contains("is complete"), "{checked}");

    let address = lab.address("m1")?;
    let restored = restore(
        "m1",
        &[with_key[0], with_key[1], "--advertise-addr", &address],
    )?;
    ensure!(restored.err.contains("join tokens"), "{}", restored.err);
    restored.ok().context("restore")?;
    scales(&lab, "m1", 2)?;
    until_shown(&lab, "m1", "w1", "Ready,")?;
    lab.shoal(&["start", "m2"])?.ok()?;
    until_shown(&lab, "m1", "m2", "Ready,")?;

    later_containers_are_connected_again(&lab)?;

    // The new manager does not look for the lost one at its own address.
    let log = std::fs::read_to_string(path("m1/daemon.log"))?;
    let own = format!("TLS handshake failed addr={address}:");
    ensure!(!log.contains(&own), "{log}");
    lab.down()
}

/// Checks that the containers whose addresses the backup does not know get their networks and ports back.
fn later_containers_are_connected_again(lab: &Lab) -> anyhow::Result<()> {
    let answers = |network: &str, url: &str| {
        let fetch = format!("wget -q -O /dev/null http://{url}/busybox");
        until(30, &format!("{url} answers"), || {
            lab.ok(
                "w1",
                &format!("run --rm --network {network} {NAME} {fetch}"),
            )
            .map(drop)
        })
    };
    answers("app", "late")?;
    answers("app", &format!("{}:8080", lab.address("w1")?))?;

    // The backup does not know the network of this container either. The next daemon asks again.
    until(30, "the daemon gives up", || {
        let log = std::fs::read_to_string(format!("{}/w1/daemon.log", lab.dir()))?;
        ensure!(log.contains("cannot connect the container"), "{log}");
        Ok(())
    })?;
    kill(lab, &["w1"])?;
    lab.ok("m1", "network create -d overlay --attachable later")?;
    lab.shoal(&["start", "w1"])?.ok()?;
    answers("later", "alone").map(drop)
}

#[test]
fn regular_backups_replace_each_other_and_can_be_restored() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let path = |name: &str| format!("{}/{name}", place.path().display());
    let (folder, saved, typed) = (path("backups"), path("saved"), path("typed"));
    std::fs::write(&saved, "\u{feff}correct horse\r\n")?;
    std::fs::write(&typed, "correct horse")?;
    let flags = [
        format!("--daemon-argument=--backup-to={folder}"),
        format!("--daemon-argument=--backup-passphrase-file={saved}"),
        "--daemon-argument=--backup-every=1s".to_owned(),
        "--daemon-argument=--backup-keep=2".to_owned(),
    ];
    let lab = Lab::up_with("regular", 1, 0, &flags.each_ref().map(String::as_str))?;
    lab.ok("m1", "network create -d overlay kept")?;

    let backups = || -> anyhow::Result<Vec<String>> {
        let found = run("find", &[&folder, "-name", "*.backup"])?.ok()?;
        Ok(found.lines().map(str::to_owned).collect())
    };
    until(60, "the first backup is written", || {
        backups()?.first().map(drop).context("no backup")
    })?;

    // The next backup may have begun before the network existed.
    let early = backups()?;
    until(60, "two later backups are left", || {
        let now = backups()?;
        let are_later = now.iter().all(|file| !early.contains(file));
        ensure!(now.len() == 2 && are_later, "{now:?}");
        Ok(())
    })?;

    lab.ok("m1", "swarm leave --force")?;
    let newest = backups()?.into_iter().max().context("no backup")?;
    let address = lab.address("m1")?;
    let restore = ["swarm", "restore", &newest, "--passphrase-file", &typed];
    let restore = [&restore[..], &["--advertise-addr", &address]].concat();
    shoal(&lab, "m1", &restore)?.ok()?;
    lab.ok("m1", "network rm kept")?;
    lab.down()
}

#[test]
fn a_restore_also_dismisses_managers_that_the_backup_does_not_know() -> anyhow::Result<()> {
    let lab = Lab::up("promoted", 1, 2)?;
    let path = |name: &str| format!("{}/{name}", lab.dir());
    let (key, file) = (path("key"), path("swarm.backup"));
    std::fs::write(&key, "correct horse\n")?;
    let with_key = ["--passphrase-file", &key, &file];
    shoal(&lab, "m1", &[&["swarm", "backup"], &with_key[..]].concat())?.ok()?;
    lab.ok("m1", "node promote w1 w2")?;
    for node in ["w1", "w2"] {
        until_shown(&lab, "m1", node, "Ready,Reachable")?;
    }

    let restore = [&["swarm", "restore", "--force"], &with_key[..]].concat();
    shoal(&lab, "m1", &restore)?.ok()?;
    for node in ["w1", "w2"] {
        until(60, &format!("{node} is a worker"), || {
            let role = lab.ok(node, "info --format {{.Swarm.ControlAvailable}}")?;
            ensure!(role == "false", "it is still a manager");
            Ok(())
        })?;
        until_shown(&lab, "m1", node, "Ready,")?;
    }
    lab.down()
}

#[test]
fn after_a_restore_a_task_waits_for_the_port_of_an_unknown_one() -> anyhow::Result<()> {
    let lab = Lab::up("unknown", 1, 0)?;
    lab.load_image(&["m1"])?;
    let path = |name: &str| format!("{}/{name}", lab.dir());
    let (key, file) = (path("key"), path("swarm.backup"));
    std::fs::write(&key, "correct horse\n")?;
    let with_key = ["--passphrase-file", &key, &file];
    shoal(&lab, "m1", &[&["swarm", "backup"], &with_key[..]].concat())?.ok()?;

    // A task that fails is not replaced.
    let create = "service create -d --restart-condition none -p mode=host,published=8080,target=80";
    let slow = "--name old --stop-grace-period 3s";
    lab.ok("m1", &format!("{create} {slow} {NAME} sleep 1000"))?;
    converged(&lab, "m1", "old", "1/1")?;
    let restore = [&["swarm", "restore", "--force"], &with_key[..]].concat();
    shoal(&lab, "m1", &restore)?.ok()?;
    let new = "--name new --stop-signal KILL";
    lab.ok("m1", &format!("{create} {new} {NAME} sleep 1000"))?;
    converged(&lab, "m1", "new", "1/1")?;
    lab.down()
}

#[test]
fn a_manager_with_a_damaged_log_gets_the_state_from_the_others() -> anyhow::Result<()> {
    let lab = Lab::up("damaged", 3, 0)?;
    lab.ok("m1", "network create -d overlay before")?;
    kill(&lab, &["m3"])?;

    let folder = format!("{}/m3/data/cluster", lab.dir());
    let log = format!("{folder}/raft/log");
    let mut content = std::fs::read(&log)?;
    content[4096..].fill(0x55);
    std::fs::write(&log, content)?;

    lab.shoal(&["start", "m3"])?.ok()?;
    until_shown(&lab, "m3", "m3", "Ready,Reachable")?;
    lab.ok("m3", "network rm before")?;
    let kept = run("find", &[&folder, "-name", "raft.former-*"])?.ok()?;
    ensure!(!kept.is_empty(), "the damaged files are deleted");

    // Docker's way to reset a node.
    lab.load_image(&["m3"])?;
    let create = "service create -d --name db --stop-signal KILL --constraint node.hostname==m3";
    lab.ok("m3", &format!("{create} {NAME} sleep 1000"))?;
    converged(&lab, "m3", "db", "1/1")?;
    kill(&lab, &["m3"])?;
    std::fs::remove_dir_all(&folder)?;
    lab.shoal(&["start", "m3"])?.ok()?;
    let warnings = lab.ok("m3", "info --format {{.Warnings}}")?;
    ensure!(warnings.contains("has containers of tasks"), "{warnings}");
    lab.ok("m3", "swarm leave --force")?;
    ensure!(lab.ok("m3", "ps -aq")?.is_empty());
    lab.down()
}

#[test]
fn managers_that_a_restore_displaces_keep_their_tasks() -> anyhow::Result<()> {
    let lab = Lab::up("displace", 3, 0)?;
    lab.load_image(&["m2"])?;
    let flags = "--constraint node.hostname==m2";
    lab.service("m1", "s", flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let container = lab.ok("m2", "ps -q")?;

    let path = |name: &str| format!("{}/{name}", lab.dir());
    let (key, file) = (path("key"), path("swarm.backup"));
    std::fs::write(&key, "correct horse\n")?;
    for command in [&["swarm", "backup"][..], &["swarm", "restore", "--force"]] {
        let words = [command, &["--passphrase-file", &key, &file]].concat();
        shoal(&lab, "m1", &words)?.ok()?;
    }
    until(60, "m2 is a worker", || {
        let role = lab.ok("m2", "info --format {{.Swarm.ControlAvailable}}")?;
        ensure!(role == "false", "it is still a manager");
        Ok(())
    })?;

    // A second task shows that m2 follows the restored cluster.
    scales(&lab, "m1", 2)?;
    let running = lab.ok("m2", "ps -q")?;
    ensure!(running.contains(&container), "{container}: {running}");
    lab.down()
}

/// Returns the different pages that six requests get. Fails if one of them does.
fn pages(mut fetch: impl FnMut() -> anyhow::Result<String>) -> anyhow::Result<BTreeSet<String>> {
    (0..6).map(|_| fetch()).collect()
}

#[test]
fn nodes_without_managers_avoid_tasks_that_have_failed() -> anyhow::Result<()> {
    let lab = Lab::up("unguided", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay net")?;
    let flags = "--mode global --network net -p 8080:80";
    lab.service("m1", "web", flags, &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "3/3")?;
    let client = lab.ok("w1", "ps -q")?;
    let is_served_by = |tasks: usize| {
        until(60, &format!("{tasks} tasks get all requests"), || {
            let names = lab.ok("w1", &format!("exec {client} nslookup -type=a tasks.web."))?;
            ensure!(names.matches("Address: 10.").count() == tasks, "{names}");
            let inside = format!("exec {client} timeout 2 wget -q -O - http://web/");
            let by_name = pages(|| lab.ok("w1", &inside))?;
            let by_port = pages(|| fetch(&lab, "w1", "http://127.0.0.1:8080/"))?;
            ensure!(
                by_name.len() == tasks && by_port == by_name,
                "{by_name:?} {by_port:?}"
            );
            Ok(())
        })
    };
    is_served_by(3)?;

    // The task of the manager does not need its daemon, and stays in service.
    kill(&lab, &["m1"])?;
    lab.shoal(&["cut", "w2"])?.ok()?;
    is_served_by(2)?;
    lab.shoal(&["mend", "w2"])?.ok()?;
    is_served_by(3)?;
    lab.ok("w2", &format!("kill {}", lab.ok("w2", "ps -q")?))?;
    is_served_by(2)?;

    lab.shoal(&["start", "m1"])?.ok()?;
    is_served_by(3)?;
    lab.down()
}

#[test]
fn a_slow_network_carries_a_large_config_to_old_and_new_managers() -> anyhow::Result<()> {
    let lab = Lab::up("slow-line", 2, 1)?;
    let slow = "tc qdisc add dev eth0 root handle 1: htb default 1; \
        tc class add dev eth0 parent 1: classid 1:1 htb rate 1500kbit; \
        ip link set eth0 gso_max_size 1500";
    lab.on("m1", &["sh", "-ec", slow])?.ok()?;
    let file = format!("{}/large", lab.dir());
    std::fs::write(&file, vec![b'x'; 1_000_000])?;
    lab.ok("m1", &format!("config create large {file}"))?;

    lab.ok("m1", "node promote w1")?;
    until_shown(&lab, "m1", "w1", "Ready,Reachable")?;

    // The new manager is needed for a majority now.
    kill(&lab, &["m1"])?;
    until(60, "the others continue", || {
        lab.ok("w1", "config rm large").map(drop)
    })?;
    lab.down()
}
