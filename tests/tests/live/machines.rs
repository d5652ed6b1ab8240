//! `shoal machine add` and `rm`, and upgrades to bad releases, on hosts with Debian's sshd.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::image;
use shoal_tests::machines::{Machines, TESTED};
use shoal_tests::wait::until;

/// Returns a line for each node, with its name, state and role.
pub(crate) fn nodes(machines: &Machines) -> anyhow::Result<String> {
    let listed = machines.ok("node ls --format {{.Hostname}}:{{.Status}}:{{.ManagerStatus}}")?;
    Ok(listed.replace("Leader", "Reachable").replace('\n', " "))
}

/// Returns the name of the release on each host, which is the second line of its script.
pub(crate) fn releases(machines: &Machines) -> anyhow::Result<Vec<String>> {
    let read = |host: &String| {
        machines
            .on(host, "sed -n '2s/# //p' /usr/local/bin/shoal")?
            .ok()
    };
    machines.names.iter().map(read).collect()
}

/// Returns the ids and processes of the running containers on all hosts.
pub(crate) fn containers(machines: &Machines) -> anyhow::Result<Vec<String>> {
    let script = "shoal ps -q | sort | xargs -r shoal inspect -f '{{.Id}} {{.State.Pid}}'";
    machines
        .names
        .iter()
        .map(|host| machines.on(host, script)?.ok())
        .collect()
}

fn refuses(machines: &Machines, line: &str, words: &str) -> anyhow::Result<()> {
    let message = machines.shoal(line)?.refused()?;
    ensure!(message.contains(words), "{line}: {message}");
    Ok(())
}

fn cluster(name: &str, count: u32) -> anyhow::Result<Machines> {
    let machines = Machines::up(name, count)?;
    let release = machines.release_around("good", "", TESTED)?;
    machines.ok(&format!(
        "machine add --release {release} {}",
        machines.names.join(" ")
    ))?;
    machines.load_image()?;
    Ok(machines)
}

#[test]
fn servers_become_a_cluster_although_the_client_is_killed_in_each_step() -> anyhow::Result<()> {
    let machines = Machines::up("machines-add", 4)?;
    std::fs::write(machines.path("m2", "var/home/.bashrc"), "printf Welcome")?;
    let release = machines.release_around("good", "", TESTED)?;
    let add = format!("machine add --release {release} --label zone=a m1 ada@m2 bob@m3");

    for step in ["checking", "installing", "founding", "joining"] {
        machines.kill_at(&add, "secret\n", step)?;
    }
    run_with_input(machines.shoal_command(&add), b"secret\n")?.ok()?;
    assert_eq!(
        nodes(&machines)?,
        "m1:Ready:Reachable m2:Ready:Reachable m3:Ready:Reachable"
    );

    // The fourth machine lies behind a jump host, and gets the whole program of the client.
    let config = format!("{}/config", machines.folder);
    let before = std::fs::read_to_string(&config)?;
    std::fs::write(&config, format!("Host m4\n  ProxyJump m1\n{before}"))?;
    machines.kill_at("machine add m4", "", "uploading")?;
    assert!(
        machines
            .ok("machine add m4")?
            .contains("3 managers and 1 worker")
    );
    let labels = machines.ok("node inspect -f {{.Spec.Labels}} m3 m4")?;
    assert_eq!(
        labels,
        "map[shoal.login:bob@m3 zone:a]\nmap[shoal.login:m4]"
    );

    // Without the socket, a server that is its own client would log in to itself without end.
    let context = machines.ok("context inspect -f {{.Endpoints.docker.Host}} shoal")?;
    assert_eq!(context, "ssh://m1/run/shoal/shoal.sock");

    // The context goes on through a user who needs sudo for everything else.
    machines.lab.shoal(&["cut", "m1"])?.ok()?;
    until(60, "another manager answers", || {
        machines.ok("service ls").map(drop)
    })?;
    machines.down()
}

#[test]
fn each_obstacle_is_named_with_its_cure() -> anyhow::Result<()> {
    let machines = Machines::up("machines-obstacles", 2)?;
    let good = machines.release_around("good", "", TESTED)?;
    let add = format!("machine add --release {good}");
    let address = machines.lab.address("m2")?;

    let known = format!("{}/known_hosts", machines.folder);
    let keys = std::fs::read_to_string(&known)?;
    std::fs::write(&known, keys.replace(&address, "192.0.2.9"))?;
    refuses(
        &machines,
        &format!("{add} m1 m2"),
        "Host key verification failed",
    )?;
    std::fs::write(&known, keys)?;
    refuses(
        &machines,
        &format!("{add} bob@m1"),
        "sudo needs the password",
    )?;
    refuses(&machines, &format!("{add} m1 ada@m1"), "the same machine")?;

    let loader = "echo 'shoal: error while loading shared libraries: libseccomp.so.2: no such file' >&2; exit 127";
    let lacking = machines.release_around("lacking", loader, TESTED)?;
    refuses(
        &machines,
        &format!("machine add --release {lacking} m1"),
        "apt install libseccomp2",
    )?;
    let uname = "#!/bin/sh\n/bin/uname \"$@\" | sed 's/aarch64/x86_64/; t; s/x86_64/aarch64/'";
    let script =
        format!("cat >/usr/local/bin/uname <<'E'\n{uname}\nE\nchmod +x /usr/local/bin/uname");
    machines.on("m2", &script)?.ok()?;
    refuses(&machines, &format!("{add} m2"), "SHOAL_ARCHITECTURE=")?;
    machines.on("m2", "rm /usr/local/bin/uname")?.ok()?;
    machines.on("m1", "test ! -e /usr/local/bin/shoal")?.ok()?;

    machines.ok(&format!("{add} m1"))?;
    let block = |host: &str, rule: &str| {
        let rule = format!("iptables -F INPUT; iptables -A INPUT {rule} -j DROP");
        machines.on(host, &rule)?.ok()
    };
    let join = format!("{add} m2");
    block("m1", &format!("-s {address} -p tcp --dport 2377"))?;
    refuses(&machines, &join, "TCP port 2377 from")?;
    block("m1", &format!("-s {address} -p tcp --dport 7946"))?;
    refuses(&machines, &join, "--dports 2377,7946 -j ACCEPT")?;
    machines.on("m1", "iptables -F INPUT")?.ok()?;
    block("m2", "-p udp --dport 7946")?;
    refuses(&machines, &join, "UDP port 7946 from a manager")?;
    machines
        .on("m2", "test ! -e /usr/local/bin/shoal && iptables -F INPUT")?
        .ok()?;
    machines.ok(&join)?;
    assert_eq!(nodes(&machines)?, "m1:Ready:Reachable m2:Ready:");

    machines
        .on("m2", "shoal swarm leave && shoal swarm init")?
        .ok()?;
    refuses(&machines, &join, "member of another cluster")?;
    machines.down()
}

#[test]
fn the_cluster_keeps_its_data_and_its_majority_when_a_machine_leaves() -> anyhow::Result<()> {
    let machines = cluster("machines-rm", 3)?;
    let create = "service create --name db --stop-grace-period 1s --mount source=rows,target=/rows";
    machines.ok(&format!(
        "{create} --constraint node.hostname==m1 {} sleep 1000",
        image::NAME
    ))?;
    machines.ok("service exec db.1 touch /rows/kept")?;
    refuses(&machines, "machine rm m1", "only copy of the volume rows")?;
    machines.ok("service update --constraint-rm node.hostname==m1 db")?;

    machines.lab.shoal(&["cut", "m3"])?.ok()?;
    until(60, "m3 is unreachable", || {
        ensure!(
            nodes(&machines)?.ends_with("Unreachable"),
            "it is reachable"
        );
        Ok(())
    })?;
    refuses(&machines, "machine rm m1", "no majority")?;
    machines.lab.shoal(&["mend", "m3"])?.ok()?;
    until(60, "m3 is back", || {
        ensure!(
            nodes(&machines)?.ends_with("m3:Ready:Reachable"),
            "it is away"
        );
        Ok(())
    })?;

    // The context's own manager leaves.
    machines.kill_at("machine rm m1", "", "is drained")?;
    machines.ok("machine rm m1")?;
    assert_eq!(nodes(&machines)?, "m2:Ready:Reachable m3:Ready:Reachable");
    assert_eq!(
        machines
            .on("m1", "shoal info -f {{.Swarm.LocalNodeState}}")?
            .ok()?,
        "inactive"
    );
    until(60, "the rows have moved", || {
        machines.ok("service exec db.1 ls /rows/kept").map(drop)
    })?;
    machines.down()
}

#[test]
fn a_bad_release_is_taken_back_on_all_nodes() -> anyhow::Result<()> {
    let machines = cluster("machines-bad", 2)?;
    machines.ok(&format!(
        "service create --name idle --mode global {} sleep 1000",
        image::NAME
    ))?;
    let before = containers(&machines)?;
    // The worker m2 passes its trial first, although a container exits with 0 there and runs again.
    let queue = "shoal run -d --name queue --restart always -v /var/tmp:/host \
        $(shoal inspect -f {{.Image}} $(shoal ps -q)) sh -c 'until busybox rm /host/enough; do sleep 0.1; done'";
    machines.on("m2", &format!("{queue} && sleep 1"))?.ok()?;
    let started = || {
        machines
            .on("m2", "shoal inspect -f {{.State.StartedAt}} queue")?
            .ok()
    };
    let first_start = started()?;
    let upgrade_to = |name: &str, fault: &str| {
        let enough = r#"[ "$1 $2" != "daemon --group" ] || touch /var/tmp/enough"#;
        let lines =
            format!(r#"{enough}; [ "$(uname -n) $1 $2" != "m1 daemon --group" ] || {fault}"#);
        let release = machines.release_around(name, &lines, TESTED)?;
        anyhow::Ok(format!(
            "swarm upgrade --monitor 1s --timeout 20s {release}"
        ))
    };

    let no_runtime = r#"set -- "$@" --add-runtime bad=/bin/false --default-runtime bad"#;
    for (name, fault, cause) in [
        ("exits", "exit 1", "the node is not ready"),
        ("useless", no_runtime, "cannot start a container"),
    ] {
        let answer = machines.shoal(&upgrade_to(name, fault)?)?;
        ensure!(answer.out.contains("m2: upgraded"), "{answer:?}");
        let message = answer.refused()?;
        ensure!(
            message.contains(cause) && message.contains("former release again"),
            "{message}"
        );
        assert_eq!(releases(&machines)?, ["good", "good"]);
    }

    assert_ne!(started()?, first_start);
    machines.on("m2", "shoal rm -f queue")?.ok()?;

    machines.kill_at(
        &upgrade_to("hangs", "exec sleep 1000")?,
        "",
        "m1: restarting",
    )?;
    for expected in ["hangs", "good"] {
        until(90, "the guard returns without a client", || {
            ensure!(
                releases(&machines)? == [expected, "hangs"],
                "not yet {expected}"
            );
            Ok(())
        })?;
    }
    until(60, "the manager answers", || nodes(&machines).map(drop))?;
    refuses(
        &machines,
        &upgrade_to("other", "true")?,
        "unfinished upgrade",
    )?;
    // Both releases print the same version.
    refuses(&machines, "swarm upgrade --finish", ", digest ")?;
    machines.ok("swarm upgrade --rollback")?;

    assert_eq!(releases(&machines)?, ["good", "good"]);
    assert_eq!(containers(&machines)?, before);
    machines.down()
}
