//! Tests the most common uses of a cluster: services, networks, secrets, nodes and logs.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::json;
use shoal_tests::command::run;
use shoal_tests::follower::Follower;
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

const HOSTS: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
/// Shell script that serves the hostname of the container as a web page.
pub(crate) const PAGE: &str = "hostname > /www/index.html; exec httpd -f -vv -p 80 -h /www 2>&1";

/// Returns the numbers of running and desired tasks as `service ls` shows them, such as `3/3`.
pub(crate) fn replicas(lab: &Lab, host: &str, service: &str) -> anyhow::Result<String> {
    lab.ok(
        host,
        &format!("service ls --filter name={service} --format {{{{.Replicas}}}}"),
    )
}

/// Waits until `service ls` shows the `expected` number of replicas.
pub(crate) fn converged(
    lab: &Lab,
    host: &str,
    service: &str,
    expected: &str,
) -> anyhow::Result<()> {
    until(60, &format!("{service} at {expected}"), || {
        let shown = replicas(lab, host, service)?;
        ensure!(shown == expected, "{shown}");
        Ok(())
    })?;
    Ok(())
}

/// Requests a page from the host `from`.
pub(crate) fn fetch(lab: &Lab, from: &str, url: &str) -> anyhow::Result<String> {
    lab.on(
        from,
        &["timeout", "2", "busybox", "wget", "-q", "-O", "-", url],
    )?
    .ok()
}

/// Returns the address that the node advertises to the cluster.
pub(crate) fn node_address(lab: &Lab, host: &str) -> anyhow::Result<String> {
    lab.ok(host, "info --format {{.Swarm.NodeAddr}}")
}

#[test]
fn a_service_runs_scales_updates_and_is_removed() -> anyhow::Result<()> {
    let lab = Lab::up("svc", 3, 2)?;
    lab.load_image(&HOSTS)?;
    ensure!(
        lab.ok("m2", "node ls -q")?.lines().count() == 5,
        "expected five nodes"
    );
    lab.ok("m2", "network create -d overlay app")?;
    lab.service(
        "m1",
        "web",
        "--replicas 3 -p 8080:80 --network app --rollback-parallelism 4 --rollback-monitor 200ms",
        &["sh", "-c", PAGE],
    )?;
    converged(&lab, "m3", "web", "3/3")?;

    // The routing mesh must forward requests on each node to all tasks.
    for host in ["m1", "w2"] {
        let url = format!("http://{}:8080/", node_address(&lab, host)?);
        until(20, "the routing mesh leads to all tasks", || {
            let pages = (0..6).map(|_| fetch(&lab, "m3", &url));
            let pages: BTreeSet<_> = pages.collect::<Result<_, _>>()?;
            ensure!(pages.len() == 3, "{host} leads to {pages:?}");
            Ok(())
        })?;
    }

    // The CLI connected to a follower must show the progress.
    let scaled = lab.ok("m2", "service scale web=8")?;
    ensure!(scaled.contains("converged"), "no progress: {scaled}");
    converged(&lab, "m1", "web", "8/8")?;
    // Check only the progress, because the last line of the docker CLI depends on timing: it is
    // missing if the update completes before the CLI sees the last task running.
    let updated = lab.ok(
        "m1",
        "service update --update-parallelism 2 --update-monitor 200ms --env-add COLOUR=blue web",
    )?;
    ensure!(
        updated.contains("overall progress: "),
        "no progress: {updated}"
    );
    // The docker CLI also ends when its own monitoring period is over.
    until(20, "the update completes", || {
        let state = lab.ok("m1", "service inspect web --format {{.UpdateStatus.State}}")?;
        ensure!(state == "completed", "{state}");
        Ok(())
    })?;
    let running = lab.ok("m1", "service ps web --filter desired-state=running -q")?;
    ensure!(running.lines().count() == 8, "expected eight running tasks");

    lab.ok("m1", "service rollback -d web")?;
    until(60, "the rollback completes", || {
        let state = lab.ok("m1", "service inspect web --format {{.UpdateStatus.State}}")?;
        ensure!(state == "rollback_completed", "{state}");
        Ok(())
    })?;
    let env = lab.ok(
        "m1",
        "service inspect web --format {{.Spec.TaskTemplate.ContainerSpec.Env}}",
    )?;
    ensure!(!env.contains("COLOUR"), "the rollback kept {env}");

    lab.ok("m1", "service rm web")?;
    lab.until_empty(&HOSTS)?;
    until(10, "the network can be removed", || {
        lab.ok("m1", "network rm app").map(drop)
    })?;
    lab.down()
}

#[test]
fn names_resolve_and_the_client_keeps_its_address() -> anyhow::Result<()> {
    let lab = Lab::up("net", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay app")?;
    lab.service(
        "m1",
        "web",
        "--replicas 3 --network app",
        &["sh", "-c", PAGE],
    )?;
    lab.service(
        "m1",
        "client",
        "--mode global --network app --hostname on-{{.Node.Hostname}}",
        &["sleep", "1000"],
    )?;
    lab.service(
        "m1",
        "db",
        "--network name=app,alias=shared --hostname db",
        &["sleep", "1000"],
    )?;
    lab.service(
        "m1",
        "idle",
        "--network name=app,alias=shared --replicas 0",
        &["true"],
    )?;
    converged(&lab, "m1", "db", "1/1")?;
    converged(&lab, "m1", "web", "3/3")?;
    converged(&lab, "m1", "client", "3/3")?;
    for host in ["m1", "w1", "w2"] {
        let client = lab.ok(
            host,
            "ps -q --filter label=com.docker.swarm.service.name=client",
        )?;
        let inside = |line: &str| lab.docker(host, &["exec", &client, "sh", "-c", line])?.ok();
        until(10, "the name tasks.web resolves", || {
            let all = inside("nslookup tasks.web 127.0.0.11 | grep -c '^Address.*10\\.'")?;
            ensure!(all == "3", "tasks.web has {all} addresses on {host}");
            Ok(())
        })?;
        let virtual_address = inside("nslookup web 127.0.0.11 | grep '^Address.*10\\.'")?;
        ensure!(
            virtual_address.lines().count() == 1,
            "expected one virtual address, found {virtual_address}"
        );
        // Host names are known on all nodes, but do not add to the address of a service. A service
        // without tasks has an address, but not under an alias that leads to tasks.
        for name in ["on-m1", "on-w1", "on-w2", "db", "shared", "idle"] {
            let count = format!("nslookup {name} 127.0.0.11 | grep -c '^Address.*10\\.'");
            until(10, "the name resolves", || inside(&count).map(drop))?;
            let found = inside(&count)?;
            ensure!(found == "1", "{name} has {found} addresses on {host}");
        }
        let mut seen: Vec<String> = (0..20)
            .map(|_| inside("timeout 2 wget -q -O - http://web/"))
            .collect::<Result<_, _>>()?;
        seen.sort();
        seen.dedup();
        ensure!(
            seen.len() == 3,
            "the virtual address reaches {} of 3 tasks from {host}",
            seen.len()
        );
        // Each page contains the hostname of its server. This name must resolve to the same server
        // on every node.
        for name in &seen {
            let page = inside(&format!("timeout 2 wget -q -O - http://{name}/"))?;
            ensure!(page == *name, "the page of {name} is from {page} on {host}");
        }
        inside("ping -c 1 -W 2 web").with_context(|| format!("ping from {host}"))?;
        // The servers log the address of each client. They must see the client's own address,
        // without address translation.
        let own =
            inside("ip -4 -o addr | grep -v ' lo ' | grep -o 'inet 10\\.0\\.[0-9.]*' | head -1")?;
        let own = own.trim_start_matches("inet ");
        until(10, "the servers' logs contain the client's address", || {
            let logs = lab
                .docker("m1", &["service", "logs", "--raw", "web"])?
                .ok()?;
            ensure!(
                logs.contains(&format!("{own}]")) || logs.contains(&format!("{own}:")),
                "no {own} in {logs}"
            );
            Ok(())
        })?;
    }
    lab.down()
}

#[test]
fn secrets_and_configs_reach_only_their_tasks() -> anyhow::Result<()> {
    let lab = Lab::up("sec", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let create = |kind: &str, name: &str, data: &[u8]| {
        shoal_tests::command::run_with_input(
            lab.docker_command("m1", &[kind, "create", name, "-"]),
            data,
        )?
        .ok()
    };
    create("secret", "password", b"xyzzy")?;
    create("config", "motd", b"hello")?;
    let template = lab.docker_command(
        "m1",
        &[
            "config",
            "create",
            "--template-driver",
            "golang",
            "page",
            "-",
        ],
    );
    let text = b"{{.Service.Name}}.{{.Task.Slot}} of {{.Service.Labels.tier}}: {{secret \
                 \"password\"}} {{env \"A\"}}";
    shoal_tests::command::run_with_input(template, text)?.ok()?;
    let options = "--constraint node.role==worker --secret password --config motd --config page \
        --label tier=front -e A=b --update-monitor 200ms";
    lab.service("m1", "s", options, &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let container = lab.ok("w1", "ps -q")?;
    ensure!(
        lab.ok(
            "w1",
            &format!("exec {container} cat /run/secrets/password /motd")
        )? == "xyzzyhello"
    );
    ensure!(lab.ok("w1", &format!("exec {container} cat /page"))? == "s.1 of front: xyzzy b");
    let mount = lab.ok("w1", &format!("exec {container} mount"))?;
    ensure!(
        mount
            .lines()
            .any(|line| line.contains("/run/secrets") && line.contains("tmpfs")),
        "not a tmpfs: {mount}"
    );
    let refused = lab.docker("m1", &["secret", "rm", "password"])?.refused()?;
    ensure!(refused.contains("in use"), "{refused}");

    lab.ok(
        "m1",
        "service update --secret-rm password --config-rm page s",
    )?;
    until(20, "the finished task has no secret any more", || {
        let refused = lab.docker("w1", &["start", &container])?.refused()?;
        ensure!(refused.contains("deleted when its task ended"), "{refused}");
        Ok(())
    })?;
    lab.ok("m1", "service rm s")?;
    until(20, "the secret can be removed", || {
        lab.ok("m1", "secret rm password").map(drop)
    })?;
    lab.down()
}

#[test]
fn drain_promote_demote_and_global() -> anyhow::Result<()> {
    let lab = Lab::up("nodes", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.service("m1", "g", "--mode global", &["sleep", "1000"])?;
    lab.service("m1", "r", "--replicas 4", &["sleep", "1000"])?;
    converged(&lab, "m1", "g", "3/3")?;
    converged(&lab, "m1", "r", "4/4")?;
    lab.ok("m1", "node update --availability drain w1")?;
    converged(&lab, "m1", "g", "2/2")?;
    converged(&lab, "m1", "r", "4/4")?;
    until(20, "w1 runs no containers", || {
        let left = lab.ok("w1", "ps -q")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    lab.ok("m1", "node update --availability active w1")?;
    converged(&lab, "m1", "g", "3/3")?;

    let manager = lab.ok("m1", "info --format {{.Swarm.NodeID}}")?;
    let known = &lab.get("w1", "/info")?["Swarm"]["RemoteManagers"];
    ensure!(known[0]["NodeID"] == *manager, "{known}");

    lab.ok("m1", "node promote w1")?;
    lab.ok("m1", "node promote w2")?;
    until(30, "three managers are reachable", || {
        let status = lab.ok("w2", "node ls --format {{.ManagerStatus}}")?;
        ensure!(
            status.matches("Reachable").count() == 2 && status.contains("Leader"),
            "{status}"
        );
        Ok(())
    })?;
    // Other managers may list w1 as reachable before w1 itself answers requests for managers.
    until(10, "w1 answers as a manager", || {
        lab.ok("w1", "node ls -q").map(drop)
    })?;
    // A node may never hear of a demotion that is taken back at once.
    lab.ok("m1", "node demote w2")?;
    lab.ok("m1", "node promote w2")?;
    until(60, "w2 is a manager again", || {
        let status = lab.ok("w2", "node ls --format {{.Hostname}}={{.ManagerStatus}}")?;
        ensure!(status.contains("w2=Reachable"), "{status}");
        Ok(())
    })?;
    lab.ok("w1", "node demote w1")?;
    until(30, "w1 is a worker again", || {
        let refused = lab.docker("w1", &["node", "ls"])?.refused()?;
        ensure!(refused.contains("not a swarm manager"), "{refused}");
        Ok(())
    })?;
    converged(&lab, "m1", "g", "3/3")?;

    // Scripts do not wait between these commands.
    lab.ok("m1", "node demote w2")?;
    lab.ok("w2", "swarm leave")?;
    converged(&lab, "m1", "g", "2/2")?;
    lab.down()
}

/// Returns whether a text names the failed task of the service `r`, its node and its error.
fn says_why(text: &str) -> bool {
    let is_named = ["(r.1 on node ", "(r.2 on node "];
    is_named.iter().any(|name| text.contains(name)) && text.contains("task: non-zero exit (1)")
}

#[test]
fn a_failed_update_rolls_back() -> anyhow::Result<()> {
    let lab = Lab::up("roll", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    lab.service(
        "m1",
        "r",
        "--replicas 2 --update-failure-action rollback --update-monitor 500ms --restart-delay \
         200ms",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "r", "2/2")?;
    let socket = lab.socket("m1");
    for client in ["docker", &binary()] {
        let update = [
            "--host", &socket, "service", "update", "--args", "false", "r",
        ];
        let told = run(client, &update)?.refused()?;
        ensure!(says_why(&told), "{client}: {told}");
        until(60, "the rollback completes", || {
            let status = lab.ok(
                "m1",
                "service inspect r --format {{.UpdateStatus.State}}:{{.UpdateStatus.Message}}",
            )?;
            ensure!(status.contains("rollback_completed"), "{status}");
            ensure!(says_why(&status), "{status}");
            Ok(())
        })?;
        converged(&lab, "m1", "r", "2/2")?;
    }
    until(10, "the logs name the failure", || {
        let read = |host| std::fs::read_to_string(format!("{}/{host}/daemon.log", lab.dir()));
        let log = read("m1")? + &read("w1")?;
        let mut failures = log
            .lines()
            .filter(|line| line.contains("an update has failed"));
        ensure!(failures.any(&says_why), "{log}");
        ensure!(log.contains("a task has failed task=\"r."), "{log}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_crashed_task_is_replaced() -> anyhow::Result<()> {
    let lab = Lab::up("crashed", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "c", "--stop-signal KILL", &["sleep", "1000"])?;
    converged(&lab, "m1", "c", "1/1")?;
    let old = lab.ok("m1", "ps -q")?;
    lab.ok("m1", &format!("kill {old}"))?;
    until(60, "another container runs", || {
        let running = lab.ok("m1", "ps -q")?;
        ensure!(!running.is_empty() && running != old);
        Ok(())
    })?;
    lab.down()
}

#[test]
fn service_logs_contain_all_tasks() -> anyhow::Result<()> {
    let lab = Lab::up("logs", 2, 1)?;
    lab.load_image(&["m1", "m2", "w1"])?;
    lab.service(
        "m1",
        "l",
        "--mode global",
        &["sh", "-c", "echo started; exec sleep 1000"],
    )?;
    converged(&lab, "m1", "l", "3/3")?;
    for host in ["m1", "m2"] {
        until(10, "the logs contain three lines", || {
            let lines = lab.docker(host, &["service", "logs", "l"])?.ok()?;
            ensure!(lines.matches("started").count() == 3, "on {host}: {lines}");
            Ok(())
        })?;
    }

    // A user restarts the container of a task, which has got a successor meanwhile.
    let container = lab.ok("m1", "ps -q --filter name=l")?;
    lab.ok("m1", &format!("restart -t 0 {container}"))?;
    until(30, "the successor runs alone", || {
        let all = lab.ok("m1", "ps -q --filter name=l")?;
        ensure!(all.lines().count() == 1 && all != container, "{all}");
        Ok(())
    })?;

    // The logs of tasks that start later are followed, too. The service is on the host's network, which
    // some programs name by the ID that this node shows.
    let network = lab.ok("m1", "network ls --no-trunc -q --filter name=host")?;
    let script = "while :; do echo line; sleep 0.5; done";
    let container = json!({"Image": image::NAME, "Command": ["sh", "-c", script]});
    let spec = json!({"Name": "r", "TaskTemplate": {
        "ContainerSpec": container, "Networks": [{"Target": network}],
    }});
    let (status, answer) = lab.request("POST", "m1", "/services/create", &spec.to_string())?;
    ensure!(status == 201, "{status} {answer}");
    converged(&lab, "m1", "r", "1/1")?;
    let follower = Follower::start(lab.docker_command("m1", &["service", "logs", "-f", "r"]))?;
    let tasks = |text: &str| {
        let names = text.lines().filter_map(|line| line.split(' ').next());
        names.collect::<BTreeSet<_>>().len()
    };
    follower.until("the first task is followed", |text| tasks(text) == 1)?;
    lab.ok("m1", "service scale -d r=6")?;
    follower.until("all tasks are followed", |text| tasks(text) == 6)?;
    drop(follower);
    lab.down()
}

#[test]
fn a_container_of_a_finished_task_stays_stopped() -> anyhow::Result<()> {
    let lab = Lab::up("stay", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "s", "--update-monitor 1s", &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let old = lab.ok("m1", "ps -q --filter name=s")?;
    lab.ok("m1", "service update --force --stop-grace-period 1s s")?;
    let new = lab.ok("m1", "ps -q --filter name=s")?;
    ensure!(new != old && new.lines().count() == 1, "{new}");
    let only_the_new_one_runs = || {
        lab.ok("m1", &format!("start {old}"))?;
        until(30, "the old container is stopped", || {
            let running = lab.ok("m1", "ps -q --filter name=s")?;
            ensure!(running == new, "{running}");
            Ok(())
        })
    };
    only_the_new_one_runs()?;

    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    converged(&lab, "m1", "s", "1/1")?;
    only_the_new_one_runs()?;

    // The secrets of a task go when it ends.
    lab.ok("m1", "secret create key /etc/passwd")?;
    lab.ok("m1", "service update --secret-add key s")?;
    let with_secret = lab.ok("m1", "ps -q --filter name=s")?;
    lab.ok("m1", "service update --secret-rm key s")?;
    until(20, "the finished task has no secret any more", || {
        let refusal = lab.docker("m1", &["start", &with_secret])?.refused()?;
        ensure!(refusal.contains("service update --force s"), "{refusal}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_task_stops_in_order_before_its_successor_gets_the_volume() -> anyhow::Result<()> {
    let lab = Lab::up("again", 1, 1)?;
    lab.load_image(&["w1"])?;
    let flags = "--stop-grace-period 30s --constraint node.role==worker --mount src=data,dst=/data \
        --label shoal.volume-affinity=required";
    let script = "trap 'sleep 1; echo clean >> /data/log; exit' TERM; echo start >> /data/log; \
        while :; do sleep 0.1; done";
    let log_is = |expected: &str| {
        until(60, "the log of the tasks", || {
            let log = lab.ok(
                "w1",
                &format!("run --rm -v data:/data {} cat /data/log", image::NAME),
            )?;
            ensure!(log == expected, "{log}");
            Ok(())
        })
    };
    // The short limit holds only while the worker is dead, so a busy machine loses no node.
    let down_after = |time: &str| {
        lab.own_cli("m1", &format!("swarm update --node-down-after {time}"))?
            .ok()
    };
    let lose_worker = || down_after("2s").and_then(|_| lab.shoal(&["kill", "-9", "w1"])?.ok());
    let start_worker = || down_after("1m").and_then(|_| lab.shoal(&["start", "w1"])?.ok());
    lab.ok("m1", "network create -d overlay back")?;
    lab.service(
        "m1",
        "db",
        &format!("{flags} --network back"),
        &["sh", "-c", script],
    )?;
    log_is("start")?;

    // The cluster deletes the tasks of a lost node together with their network.
    lose_worker()?;
    lab.ok("m1", "service rm db")?;
    lab.ok("m1", "network rm back")?;
    until(60, "the task is deleted", || {
        let tasks = lab.get("m1", "/tasks")?;
        ensure!(tasks == serde_json::json!([]), "{tasks}");
        let state = lab.ok("m1", "node inspect -f {{.Status.State}} w1")?;
        ensure!(state == "down", "{state}");
        Ok(())
    })?;
    lab.service("m1", "db", flags, &["sh", "-c", script])?;
    start_worker()?;
    log_is("start\nclean\nstart")?;

    // The cluster replaces the task of a lost node, and can place the new one only there.
    lose_worker()?;
    until(60, "the task is replaced", || {
        let states = lab.ok("m1", "service ps --format {{.CurrentState}} db")?;
        ensure!(states.contains("Pending"), "{states}");
        Ok(())
    })?;
    // Without the drain, the returning node would keep the old task.
    lab.ok("m1", "node update --availability drain w1")?;
    until(60, "the old task is given up", || {
        let wanted = lab.ok("m1", "service ps -q -f desired-state=running db")?;
        ensure!(!wanted.is_empty());
        Ok(())
    })?;
    lab.ok("m1", "node update --availability active w1")?;
    start_worker()?;
    log_is("start\nclean\nstart\nclean\nstart")?;

    lab.ok("w1", "swarm leave")?;
    log_is("start\nclean\nstart\nclean\nstart\nclean")?;
    lab.down()
}

#[test]
fn requests_may_leave_out_the_log_driver_and_capital_letters() -> anyhow::Result<()> {
    let lab = Lab::up("loose", 1, 0)?;
    lab.load_image(&["m1"])?;
    let service = serde_json::json!({"Name": "web", "TaskTemplate": {
        "ContainerSpec": {"Image": shoal_tests::image::NAME, "Args": ["sleep", "1000"], "Init": true},
        "LogDriver": {"Options": {"max-size": "10m"}},
    }});
    let (status, said) = lab.request("POST", "m1", "/services/create", &service.to_string())?;
    ensure!(status == 201, "{said}");
    converged(&lab, "m1", "web", "1/1")?;
    let container = lab.get(
        "m1",
        &format!("/containers/{}/json", lab.ok("m1", "ps -q")?),
    )?;
    let log = &container["HostConfig"]["LogConfig"];
    ensure!(
        log["Type"] == "json-file" && log["Config"]["max-size"] == "10m",
        "{log}"
    );

    let volume = r#"{"name": "data", "labels": {"A": "b"}}"#;
    let (_, made) = lab.request("POST", "m1", "/volumes/create", volume)?;
    ensure!(
        made["Name"] == "data" && made["Labels"]["A"] == "b",
        "{made}"
    );
    lab.down()
}

#[test]
fn the_logs_of_a_service_name_a_task_of_a_removed_node() -> anyhow::Result<()> {
    let lab = Lab::up("gone-logs", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let program = ["sh", "-c", "echo hello; exec sleep 1000"];
    lab.service("m1", "web", "--init --replicas 2", &program)?;
    converged(&lab, "m1", "web", "2/2")?;
    lab.ok("w1", "swarm leave")?;
    lab.ok("m1", "node rm --force w1")?;
    until(20, "the logs name the lost task", || {
        let logs = lab.docker("m1", &["service", "logs", "web"])?;
        ensure!(logs.err.contains("its node was removed"), "{}", logs.err);
        ensure!(logs.ok()?.contains("hello"), "the other lines are missing");
        Ok(())
    })?;
    lab.down()
}
