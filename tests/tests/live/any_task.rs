//! Tests of the commands that reach a task on any node through any manager.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, command, run, run_with_input};
use shoal_tests::follower::Follower;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{pause, until};

/// Prepares a shell script in the lab's folder. `$S` is the command line for a manager.
fn script(lab: &Lab, manager: &str, text: &str) -> Command {
    let mut shell = command("bash", &["-o", "pipefail", "-ec", text]);
    let shoal = format!("{} -H {}", binary(), lab.socket(manager));
    shell.current_dir(lab.dir()).env("S", shoal);
    shell
}

fn shell(lab: &Lab, manager: &str, text: &str) -> anyhow::Result<CommandOutput> {
    run_with_input(script(lab, manager, text), b"")
}

/// Only one of the two managers has the session of the worker, so the other one needs the relay.
#[test]
fn both_managers_reach_the_task_of_a_worker() -> anyhow::Result<()> {
    let lab = Lab::up("any-task", 2, 1)?;
    lab.load_image(&["m1", "m2", "w1"])?;
    let server = ["httpd", "-f", "-p", "127.0.0.1:80", "-h", "/www"];
    let flags =
        "--replicas 2 --constraint node.hostname==w1 --reserve-memory 8m -e SLOT={{.Task.Slot}}";
    lab.service("m1", "web", flags, &server)?;
    lab.service(
        "m1",
        "each",
        "--mode global -e NODE={{.Node.Hostname}}",
        &server,
    )?;
    until(60, "the tasks run", || {
        let replicas = lab.ok("m1", "service ls --format {{.Replicas}}")?;
        ensure!(replicas == "3/3\n2/2", "{replicas}");
        Ok(())
    })?;

    shell(&lab, "m1", "head -c 24M /dev/urandom >large")?.ok()?;
    for manager in ["m1", "m2"] {
        commands(&lab, manager).with_context(|| format!("commands on {manager}"))?;
        files_and_ports(&lab, manager).with_context(|| format!("files on {manager}"))?;
    }
    stats(&lab)?;
    an_exec_belongs_to_its_task(&lab)?;
    stalled_readers_and_a_lost_node(&lab)?;
    lab.down()
}

fn commands(lab: &Lab, manager: &str) -> anyhow::Result<()> {
    let said = shell(
        lab,
        manager,
        "$S service exec -u web -e A=b web.2 sh -c 'echo $SLOT $A; id -u >&2; exit 7'",
    )?;
    ensure!(
        (said.code, &*said.out, &*said.err) == (7, "2 b\n", "1000\n"),
        "{said:?}"
    );

    let terminal = r#"script -qec "stty rows 33 cols 111; $S service exec -t web busybox stty size" /dev/null"#;
    for (line, expected) in [
        ("$S service exec web env", "SLOT=1"),
        ("$S service exec web -- env", "SLOT=1"),
        ("$S service exec each.m2 env", "NODE=m2"),
        ("$S service top web.2 -o pid,args", "httpd -f"),
        (terminal, "33 111"),
    ] {
        let said = shell(lab, manager, line)?.ok()?;
        ensure!(said.contains(expected), "{line}: {said}");
    }

    for (line, reason) in [
        ("service exec web.3 true", "web.3 has no running task"),
        ("service exec wbe true", "service wbe not found"),
        ("service cp web:/missing -", "/missing"),
        ("exec web.1 true", "use 'shoal service exec web.1'"),
    ] {
        let said = lab.own_cli(manager, line)?.refused()?;
        ensure!(said.contains(reason), "{line}: {said}");
    }
    Ok(())
}

fn files_and_ports(lab: &Lab, manager: &str) -> anyhow::Result<()> {
    let copies = "$S service exec -i web cat <large | cmp - large
        $S service cp large 'web.2:/www/a b&c'
        $S service cp 'web.2:/www/a b&c' back
        cmp large back && rm back";
    shell(lab, manager, copies)?.ok()?;

    let forwarding = Follower::start(script(
        lab,
        manager,
        "exec $S service port-forward web.2 :80 :81 2>&1",
    ))?;
    let said = forwarding.until("both ports listen", |said| said.contains("port 81"))?;
    let addrs: Vec<_> = said
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .collect();

    run("curl", &["-sS", "--noproxy", "*", addrs[1]])?.refused()?;
    forwarding.until("the closed port is named", |said| {
        said.contains("cannot connect to port 81")
    })?;
    let download = format!(
        "curl -sS --noproxy '*' {}/a%20b%26c | cmp - large",
        addrs[0]
    );
    shell(lab, manager, &download)?.ok().map(drop)
}

fn stats(lab: &Lab) -> anyhow::Result<()> {
    let line = "service stats --no-stream --format {{.Name}},{{.Node}},{{.PIDs}} web each.m2";
    let tasks = lab.own_cli("m1", line)?.ok()?;
    ensure!(tasks == "each.m2,m2,1\nweb.1,w1,1\nweb.2,w1,1", "{tasks}");

    let line =
        "node stats --no-stream --format {{.Hostname}},{{.Tasks}},{{.MemReserved}},{{.MemUsed}}";
    let nodes = lab.own_cli("m2", line)?.ok()?;
    ensure!(
        nodes.contains("w1,3,16MiB,") && !nodes.contains("--"),
        "{nodes}"
    );
    Ok(())
}

fn an_exec_belongs_to_its_task(lab: &Lab) -> anyhow::Result<()> {
    let path = |name| {
        let task = lab.get("m1", &format!("/shoal/v1/targets/{name}"))?;
        anyhow::Ok(format!(
            "/shoal/v1/tasks/{}/exec",
            task["ID"].as_str().context("no id")?
        ))
    };
    let (_, created) = lab.request("POST", "m1", &path("web.1")?, r#"{"Cmd":["true"]}"#)?;
    let exec = created["Id"].as_str().context("no exec")?;

    for (task, expected) in [("web.2", 404), ("web.1", 200)] {
        let start = format!("{}/{exec}/start", path(task)?);
        let (status, said) = lab.request("POST", "m1", &start, r#"{"Detach":true}"#)?;
        ensure!(status == expected, "{task}: {status} {said}");
    }
    Ok(())
}

fn stalled_readers_and_a_lost_node(lab: &Lab) -> anyhow::Result<()> {
    let version = || anyhow::Ok(lab.get("m1", "/nodes/w1")?["Version"].take());
    let before = version()?;
    let sent = lab.sent_bytes("w1")?;
    let mut readers = Vec::new();
    for manager in ["m1", "m2"] {
        let mut endless = script(lab, manager, "exec $S service exec web cat /dev/zero");
        readers.push(
            endless
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?,
        );
    }

    // Without heartbeats, the node would be suspect after half of this time.
    pause(Duration::from_secs(8));
    ensure!(version()? == before, "the node has changed its state");
    let buffered = lab.sent_bytes("w1")? - sent;
    ensure!(
        (1 << 20..16 << 20).contains(&buffered),
        "{buffered} bytes wait"
    );
    lab.own_cli("m2", "service exec web true")?.ok()?;

    lab.shoal(&["kill", "w1"])?.ok()?;
    for reader in readers {
        let ended = reader.wait_with_output()?;
        let said = String::from_utf8(ended.stderr)?;
        ensure!(
            !ended.status.success() && said.contains("output is incomplete"),
            "{said}"
        );
    }
    let nodes = lab.own_cli("m1", "node stats --no-stream")?;
    ensure!(
        nodes.out.contains("m2") && nodes.err.contains("cannot reach node w1"),
        "{nodes:?}"
    );
    Ok(())
}
