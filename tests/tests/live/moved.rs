//! Tests nodes whose addresses change, and nodes that have lost files of the cluster.

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

/// Replaces the address of a host, as a DHCP server does with a new lease. The new address ends in
/// `last`.
fn readdress(lab: &Lab, host: &str, last: &str) -> anyhow::Result<String> {
    let shown = lab
        .on(host, &["ip", "-o", "-4", "address", "show", "dev", "eth0"])?
        .ok()?;
    let old = shown
        .split_whitespace()
        .nth(3)
        .with_context(|| format!("no address: {shown}"))?;
    let (subnet, _) = old.rsplit_once('.').context("no IPv4 address")?;
    let new = format!("{subnet}.{last}");
    lab.on(host, &["ip", "address", "del", old, "dev", "eth0"])?
        .ok()?;
    lab.on(
        host,
        &["ip", "address", "add", &format!("{new}/24"), "dev", "eth0"],
    )?
    .ok()?;
    Ok(new)
}

/// Waits until the cluster shows the node as ready at its new address, also for new members.
fn shown_at(lab: &Lab, ask: &str, host: &str, addr: &str) -> anyhow::Result<()> {
    until(30, &format!("{host} is ready at {addr}"), || {
        let format = "{{.Status.State}} {{.Status.Addr}} {{if .ManagerStatus}}{{.ManagerStatus.Addr}}{{end}}";
        let id = lab.ok(ask, &format!("node ls -q --filter name={host}"))?;
        let shown = lab.docker(ask, &["node", "inspect", &id, "--format", format])?.ok()?;
        ensure!(shown == format!("ready {addr} {addr}:2377"), "{shown}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_single_node_keeps_serving_when_its_address_changes() -> anyhow::Result<()> {
    let lab = Lab::up("moved", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "s", "", &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;

    // While the daemon runs.
    let addr = readdress(&lab, "m1", "21")?;
    shown_at(&lab, "m1", "m1", &addr)?;
    let join = lab.ok("m1", "swarm join-token worker")?;
    ensure!(join.contains(&format!("{addr}:2377")), "{join}");
    lab.ok("m1", "service scale -d s=2")?;
    converged(&lab, "m1", "s", "2/2")?;

    // While it is off.
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let addr = readdress(&lab, "m1", "22")?;
    lab.shoal(&["start", "m1"])?.ok()?;
    shown_at(&lab, "m1", "m1", &addr)?;
    lab.ok("m1", "service scale -d s=3")?;
    converged(&lab, "m1", "s", "3/3")?;
    lab.down()
}

#[test]
fn a_worker_reconnects_to_the_new_address_of_the_only_manager() -> anyhow::Result<()> {
    let lab = Lab::up("reconnect", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let id = lab.ok("w1", "info --format {{.Swarm.NodeID}}")?;
    let pinned = format!("--constraint node.id=={id}");
    lab.service("m1", "s", &pinned, &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let containers = lab.ok("w1", "ps -q")?;
    let stored = || std::fs::read_to_string(format!("{}/w1/data/cluster/node.json", lab.dir()));
    let reconnect = |addr: &str| lab.own_cli("w1", &format!("swarm reconnect {addr}"))?.ok();

    let addr = readdress(&lab, "m1", "41")?;
    shown_at(&lab, "m1", "m1", &addr)?;
    let before = stored()?;
    let refused = reconnect(&format!("{addr}:2399")).err();
    let refused = format!("{:#}", refused.context("a closed port was accepted")?);
    ensure!(refused.contains("changed nothing"), "{refused}");
    ensure!(stored()? == before, "a wrong address was stored");

    reconnect(&addr)?;
    ensure!(stored()?.contains(&addr), "the address was not stored");
    let is_back = || {
        let error = lab.ok("w1", "info --format {{.Swarm.Error}}")?;
        let format = "{{.Status.State}}";
        let state = lab.ok("m1", &format!("node inspect --format {format} {id}"))?;
        ensure!(error.is_empty() && state == "ready", "{state}: {error}");
        Ok(())
    };
    until(10, "w1 is ready under its id", is_back)?;
    converged(&lab, "m1", "s", "1/1")?;
    ensure!(
        lab.ok("w1", "ps -q")? == containers,
        "the task was replaced"
    );

    // The command does no harm to a connected node, and the address outlasts the daemon.
    reconnect(&addr)?;
    lab.shoal(&["kill", "w1", "-9"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    lab.service("m1", "later", &pinned, &["sleep", "1000"])?;
    converged(&lab, "m1", "later", "1/1")?;
    lab.down()
}

#[test]
fn managers_and_overlay_networks_follow_new_addresses() -> anyhow::Result<()> {
    let lab = Lab::up("roam", 3, 0)?;
    lab.load_image(&["m1", "m2", "m3"])?;
    lab.ok("m1", "network create -d overlay --attachable app")?;
    lab.service("m1", "g", "--mode global --network app", &["sleep", "1000"])?;
    converged(&lab, "m1", "g", "3/3")?;

    lab.shoal(&["kill", "m2", "-9"])?.ok()?;
    let second = readdress(&lab, "m2", "32")?;
    let third = readdress(&lab, "m3", "33")?;
    lab.shoal(&["start", "m2"])?.ok()?;
    shown_at(&lab, "m1", "m2", &second)?;
    shown_at(&lab, "m1", "m3", &third)?;
    converged(&lab, "m1", "g", "3/3")?;
    let ping = [
        "run",
        "--rm",
        "--network",
        "app",
        shoal_tests::image::NAME,
        "sh",
        "-c",
    ];
    let all = "for ip in $(nslookup tasks.g | grep -o '10[.]0[.][0-9.]*'); do ping -c1 -W1 $ip || exit 1; done";
    for host in ["m1", "m2", "m3"] {
        until(
            20,
            &format!("{host} reaches the tasks of all nodes"),
            || {
                let args: Vec<&str> = ping.iter().copied().chain([all]).collect();
                let said = lab.docker(host, &args)?.ok()?;
                ensure!(said.matches("1 packets received").count() >= 3, "{said}");
                Ok(())
            },
        )?;
    }
    lab.down()
}

#[test]
fn a_worker_names_its_missing_file_and_keeps_a_former_state() -> anyhow::Result<()> {
    let lab = Lab::up("worker-files", 1, 1)?;
    let data = std::path::PathBuf::from(format!("{}/w1/data", lab.dir()));
    let (file, aside) = (data.join("cluster/node.json"), data.join("aside"));
    let restart_after = |from, to| {
        lab.shoal(&["kill", "w1", "-9"])?.ok()?;
        std::fs::rename(from, to)?;
        lab.shoal(&["start", "w1"])?.ok()
    };
    restart_after(&file, &aside)?;
    let said = lab.ok("w1", "info --format {{.Swarm.Error}}")?;
    ensure!(said.contains("node.json is missing"), "{said}");
    restart_after(&aside, &file)?;

    // After a recovery without this node, such a folder may have the only copy of its last changes.
    std::fs::create_dir(data.join("cluster/raft.former-1"))?;
    lab.ok("w1", "swarm leave")?;
    let mut folders = std::fs::read_dir(&data)?.flatten();
    let is_kept = folders.any(|folder| folder.path().join("raft.former-1").exists());
    ensure!(is_kept, "the former state is gone");
    lab.down()
}

#[test]
fn a_missing_file_never_costs_the_cluster() -> anyhow::Result<()> {
    let lab = Lab::up("missing", 1, 0)?;
    lab.ok("m1", "swarm leave --force")?;
    lab.ok("m1", "swarm init --data-path-port 4790")?;
    lab.ok("m1", "config create kept /etc/hostname")?;
    let folder = format!("{}/m1/data/cluster", lab.dir());
    let info = || {
        lab.ok(
            "m1",
            "info --format {{.Swarm.LocalNodeState}}|{{.Swarm.Error}}",
        )
    };

    // The addresses can be found out again.
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    std::fs::remove_file(format!("{folder}/node.json"))?;
    lab.shoal(&["start", "m1"])?.ok()?;
    until(20, "the cluster is there without node.json", || {
        let configs = lab.ok("m1", "config ls --format {{.Name}}")?;
        ensure!(configs == "kept", "{configs}");
        Ok(())
    })?;
    let rebuilt = std::fs::read_to_string(format!("{folder}/node.json"))?;
    ensure!(rebuilt.contains("4790"), "the port is lost: {rebuilt}");

    // Keys and other files of the manager can't. The start names them and changes nothing.
    for name in [
        "cluster/certificates/node.pem",
        "cluster/certificates/root-ca.pem",
        "certificates/raft-kek",
        "raft/member",
        "raft/keys",
    ] {
        lab.shoal(&["kill", "m1", "-9"])?.ok()?;
        let file = format!("{folder}/{name}");
        let aside = format!("{}/aside", lab.dir());
        std::fs::rename(&file, &aside).with_context(|| file.clone())?;
        let start_fails = || {
            lab.shoal(&["start", "m1"])?.ok()?;
            let said = info()?;
            ensure!(
                said.starts_with("error|") && said.contains(name),
                "{name}: {said}"
            );
            lab.shoal(&["kill", "m1", "-9"])?.ok()
        };
        start_fails()?;
        ensure!(!std::path::Path::new(&file).exists(), "{name} was replaced");
        std::fs::write(&file, "")?;
        start_fails()?;
        ensure!(std::fs::read(&file)?.is_empty(), "{name} was replaced");
        std::fs::rename(&aside, &file)?;
        lab.shoal(&["start", "m1"])?.ok()?;
        until(20, &format!("the cluster is back with {name}"), || {
            let configs = lab.ok("m1", "config ls --format {{.Name}}")?;
            ensure!(configs == "kept", "{configs}");
            Ok(())
        })?;
    }

    // Who leaves a damaged cluster keeps its data.
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    std::fs::remove_file(format!("{folder}/cluster/certificates/node.pem"))?;
    lab.shoal(&["start", "m1"])?.ok()?;
    lab.ok("m1", "swarm leave --force")?;
    let kept = std::fs::read_dir(format!("{}/m1/data", lab.dir()))?
        .flatten()
        .any(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with("cluster-kept-")
                && entry.path().join("raft/log").exists()
        });
    ensure!(kept, "the data of the cluster is gone");
    lab.down()
}
