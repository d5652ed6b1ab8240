//! Tests plain containers (containers that belong to no task) on attachable overlay networks.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{PAGE, converged};
use crate::survive::leader;

/// Returns the container's address on the network `app`, or an empty string without one.
fn address(lab: &Lab, host: &str, container: &str) -> anyhow::Result<String> {
    let format = "{{with (index .NetworkSettings.Networks \"app\")}}{{.IPAddress}}{{end}}";
    lab.docker(host, &["inspect", container, "--format", format])?
        .ok()
}

fn inside(lab: &Lab, host: &str, container: &str, line: &str) -> anyhow::Result<String> {
    lab.docker(host, &["exec", container, "sh", "-c", line])?
        .ok()
}

/// Waits until `container` can ping `name`.
fn reaches(lab: &Lab, host: &str, container: &str, name: &str) -> anyhow::Result<()> {
    until(10, &format!("{name} from {container} on {host}"), || {
        let said = inside(lab, host, container, &format!("ping -c 1 -W 2 {name}"))?;
        ensure!(said.contains(" 0% packet loss"), "{said}");
        Ok(())
    })
    .map(drop)
}

fn run(lab: &Lab, host: &str, name: &str, flags: &str) -> anyhow::Result<String> {
    lab.ok(
        host,
        &format!("run -d --name {name} --stop-timeout 0 {flags} {NAME} sleep 1000"),
    )
}

#[test]
fn containers_join_services_on_any_node_and_keep_their_addresses() -> anyhow::Result<()> {
    let lab = Lab::up("attach", 3, 2)?;
    lab.load_image(&["m1", "m2", "m3", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay --attachable app")?;
    lab.ok("m1", "network create -d overlay closed")?;
    lab.service(
        "m1",
        "web",
        "--replicas 2 --network app --constraint node.role==manager",
        &["sh", "-c", PAGE],
    )?;
    converged(&lab, "m1", "web", "2/2")?;
    ensure!(
        !lab.ok("w1", "network ls --format {{.Name}}")?
            .contains("app"),
        "a worker lists a network that none of its containers uses"
    );

    // Containers on a worker and on a manager can reach services, tasks and each other by name.
    run(
        &lab,
        "w1",
        "one",
        "--network app --network-alias first --hostname uno",
    )?;
    // Updaters copy the MAC address of the former container.
    let copied = "--network app --mac-address 02:42:0a:00:09:09";
    run(&lab, "m2", "two", copied)?;
    for (host, container, other) in [
        ("w1", "one", "two"),
        ("m2", "two", "one"),
        ("m2", "two", "first"),
        ("m2", "two", "uno"),
    ] {
        reaches(&lab, host, container, other)?;
        until(10, "the service's page is available", || {
            let page = inside(&lab, host, container, "timeout 2 wget -q -O - http://web/")?;
            ensure!(!page.is_empty(), "nothing");
            Ok(())
        })?;
        let all = inside(
            &lab,
            host,
            container,
            "nslookup tasks.web 127.0.0.11 | grep -c '^Address.*10\\.'",
        )?;
        ensure!(all == "2", "tasks.web has {all} addresses on {host}");
    }
    let on = lab.ok(
        "m1",
        "service ps web --filter desired-state=running --format {{.Node}}",
    )?;
    let on = on.lines().next().unwrap_or_default();
    let task = lab.ok(on, "ps -q --filter label=com.docker.swarm.service.name=web")?;
    reaches(&lab, on, task.lines().next().unwrap_or_default(), "one")?;
    ensure!(
        lab.ok("w1", "network ls --format {{.Name}}:{{.Scope}}")?
            .contains("app:swarm")
    );
    let refused = lab.docker("w1", &["network", "rm", "app"])?.refused()?;
    ensure!(refused.contains("not a swarm manager"), "{refused}");
    let shown = lab
        .docker(
            "w1",
            &[
                "network",
                "inspect",
                "app",
                "--format",
                "{{json .Containers}}",
            ],
        )?
        .ok()?;
    ensure!(
        shown.contains("\"one\"") && !shown.contains("\"two\""),
        "expected only the containers of this node: {shown}"
    );
    ensure!(
        lab.get("m1", "/tasks")?
            .as_array()
            .is_some_and(|tasks| tasks.len() == 2),
        "expected no tasks for plain containers"
    );

    lab.ok("m2", "rename two second")?;
    reaches(&lab, "w1", "one", "second")?;

    // Invalid requests fail with dockerd's messages.
    let refused = |host: &str, flags: &str| -> anyhow::Result<String> {
        let line = format!("run --rm {flags} {NAME} true");
        lab.docker(host, &line.split_whitespace().collect::<Vec<_>>())?
            .refused()
    };
    for host in ["m1", "w2"] {
        let said = refused(host, "--network closed")?;
        let words = "Could not attach to network closed: rpc error: code = PermissionDenied desc \
                     = network closed not manually attachable";
        ensure!(said.contains(words), "{said}");
        let said = refused(host, "--network nosuch")?;
        ensure!(said.contains("network nosuch not found"), "{said}");
    }
    let one = address(&lab, "w1", "one")?;
    let said = refused("w2", &format!("--network app --ip {one}"))?;
    ensure!(
        said.contains(&format!("address {one} is already in use")),
        "{said}"
    );
    let said = refused("w2", "--network app --ip 10.250.0.9")?;
    ensure!(said.contains("not in the subnet"), "{said}");
    let said = lab.docker("m1", &["network", "rm", "app"])?.refused()?;
    ensure!(
        said.contains("network app is in use by container"),
        "{said}"
    );
    let said = lab
        .docker("w1", &["network", "connect", "app", "one"])?
        .refused()?;
    ensure!(said.contains("already attached to network app"), "{said}");

    // A new leader must not assign an address twice, and it must assign requested addresses.
    let old = leader(&lab, "m1")?;
    let other = if old == "m1" { "m2" } else { "m1" };
    lab.shoal(&["kill", &old, "-9"])?.ok()?;
    run(&lab, "w2", "three", "--network app")?;
    let three = address(&lab, "w2", "three")?;
    ensure!(
        ![
            one.clone(),
            address(&lab, "m2", "second").unwrap_or_default()
        ]
        .contains(&three),
        "{three} is assigned twice"
    );
    reaches(&lab, "w2", "three", "one")?;
    lab.shoal(&["start", &old])?.ok()?;
    until(20, "the cluster has a leader", || {
        leader(&lab, other).map(drop)
    })?;

    // Reconnect a container, and request an address that another container has released.
    lab.ok("w1", "network disconnect app one")?;
    let left = inside(
        &lab,
        "w1",
        "one",
        "ip -o link; ping -c 1 -W 1 second || true",
    )?;
    ensure!(
        address(&lab, "w1", "one")?.is_empty() && !left.contains("eth"),
        "still connected: {left}"
    );
    run(&lab, "w2", "heir", &format!("--network app --ip {one}"))?;
    ensure!(
        address(&lab, "w2", "heir")? == one,
        "the released address was not assigned again"
    );
    lab.ok("w1", "network connect --alias again app one")?;
    reaches(&lab, "w2", "heir", "again")?;
    reaches(&lab, "w1", "one", "heir")?;

    lab.ok("w1", "rm -f one")?;
    lab.ok("w2", "rm -f three heir")?;
    lab.ok("m2", "rm -f second")?;
    lab.ok("m1", "service rm web")?;
    until(20, "the network can be removed", || {
        lab.ok("m1", "network rm app").map(drop)
    })?;
    until(10, "the worker no longer lists the network", || {
        ensure!(
            !lab.ok("w1", "network ls --format {{.Name}}")?
                .contains("app")
        );
        Ok(())
    })?;
    lab.down()
}

#[test]
fn the_route_to_the_outside_ends_with_the_overlay_network() -> anyhow::Result<()> {
    let lab = Lab::up("gateway", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create -d overlay --attachable app")?;
    lab.ok("m1", "network create --internal back")?;
    run(&lab, "m1", "one", "--network back")?;

    for (change, leads_out) in [("connect", true), ("disconnect", false)] {
        lab.ok("m1", &format!("network {change} app one"))?;
        let routes = inside(&lab, "m1", "one", "ip route")?;
        ensure!(routes.contains("default") == leads_out, "{routes}");
    }

    // A published port does not open an internal overlay network.
    lab.ok(
        "m1",
        "network create -d overlay --attachable --internal closed",
    )?;
    run(&lab, "m1", "db", "--network closed -p 8090:80")?;
    let is_open = |expected: bool| {
        let routes = inside(&lab, "m1", "db", "ip route")?;
        let ports = lab.ok("m1", "port db")?;
        let found = (routes.contains("default"), ports.contains("8090"));
        ensure!(found == (expected, expected), "{routes}\n{ports}");
        Ok(())
    };
    is_open(false)?;
    for (change, leads_out) in [("connect", true), ("disconnect", false)] {
        lab.ok("m1", &format!("network {change} app db"))?;
        is_open(leads_out)?;
    }
    let flags = "--network closed -p mode=host,published=8091,target=80";
    lab.service("m1", "hidden", flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "hidden", "1/1")?;
    let ports = lab.ok("m1", "service ps hidden --format {{.Ports}}")?;
    ensure!(ports.is_empty(), "{ports}");

    // Published ports do not keep the route. They return with the next network that has one.
    run(&lab, "m1", "two", "--network app -p 8080:80")?;
    for (change, leads_out) in [
        ("connect back", true),
        ("disconnect app", false),
        ("connect app", true),
        ("disconnect app", false),
        ("connect bridge", true),
    ] {
        lab.ok("m1", &format!("network {change} two"))?;
        let routes = inside(&lab, "m1", "two", "ip route")?;
        ensure!(
            routes.contains("default") == leads_out,
            "{change}: {routes}"
        );
        let ports = lab.ok("m1", "port two")?;
        ensure!(ports.contains(":8080") == leads_out, "{change}: {ports}");
    }
    lab.down()
}

#[test]
fn attachments_survive_daemons_and_end_with_their_containers() -> anyhow::Result<()> {
    let lab = Lab::up("attachments", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay --attachable app")?;
    run(&lab, "m1", "probe", "--network app")?;
    run(&lab, "w1", "stays", "--network app --restart always")?;
    run(&lab, "w1", "dies", "--network app")?;
    run(&lab, "w1", "removed", "--network app --rm")?;
    let stays = address(&lab, "w1", "stays")?;
    let dies = address(&lab, "w1", "dies")?;
    let removed = address(&lab, "w1", "removed")?;
    reaches(&lab, "m1", "probe", "stays")?;

    // A container keeps its address after a restart, also after an automatic restart while no
    // manager is reachable.
    lab.ok("w1", "restart -t 0 stays")?;
    ensure!(
        address(&lab, "w1", "stays")? == stays,
        "another address after a restart"
    );
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let pid = |container: &str| {
        lab.ok(
            "w1",
            &format!("inspect {container} --format {{{{.State.Pid}}}}"),
        )
    };
    let before = pid("stays")?;
    lab.on("w1", &["kill", "-9", &before])?.ok()?;
    until(10, "the automatic restart", || {
        let now = pid("stays")?;
        ensure!(now != before && now != "0", "pid {now}");
        Ok(())
    })?;
    ensure!(
        address(&lab, "w1", "stays")? == stays,
        "another address without a manager"
    );
    lab.shoal(&["start", "m1"])?.ok()?;

    // Kill the daemon, then two containers while the daemon is not running.
    let dead = pid("dies")?;
    let gone = pid("removed")?;
    lab.shoal(&["kill", "w1", "-9"])?.ok()?;
    for process in [dead, gone] {
        lab.on("w1", &["kill", "-9", &process])?.ok()?;
    }
    lab.shoal(&["start", "w1"])?.ok()?;
    reaches(&lab, "m1", "probe", "stays")?;
    ensure!(
        address(&lab, "w1", "stays")? == stays,
        "another address after the daemon was killed"
    );
    for (name, addr) in [("heir1", &dies), ("heir2", &removed)] {
        until(
            20,
            "the address of a container that exited without the daemon",
            || {
                lab.docker("w2", &["rm", "-f", name])?;
                run(&lab, "w2", name, &format!("--network app --ip {addr}")).map(drop)
            },
        )?;
    }
    reaches(&lab, "w1", "stays", "heir1")?;

    // Kill the container, its daemon and the only manager, which simulates a reboot. The container
    // must wait until a manager confirms its address.
    let process = pid("stays")?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["kill", "w1", "-9"])?.ok()?;
    lab.on("w1", &["kill", "-9", &process])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    let state = lab.ok("w1", "inspect stays --format {{.State.Status}}")?;
    ensure!(state == "restarting", "the container is {state}");
    lab.shoal(&["start", "m1"])?.ok()?;
    until(30, "the container starts with its old address", || {
        let now = address(&lab, "w1", "stays")?;
        ensure!(now == stays, "address {now:?}");
        Ok(())
    })?;
    reaches(&lab, "m1", "probe", "stays")?;

    // When a node leaves the cluster, its containers are disconnected and their addresses are
    // released.
    lab.ok("w1", "swarm leave")?;
    ensure!(
        inside(&lab, "w1", "stays", "ip -4 -o addr").is_ok_and(|shown| !shown.contains(&stays)),
        "the container is still connected"
    );
    run(&lab, "w2", "heir3", &format!("--network app --ip {stays}"))?;
    reaches(&lab, "m1", "probe", "heir3")?;
    lab.ok("w1", "rm -f stays dies")?;
    lab.ok("w2", "stop heir1 heir2 heir3")?;
    lab.ok("m1", "rm -f probe")?;
    lab.ok("m1", "network rm app")?;
    lab.down()
}

#[test]
fn the_name_of_an_overlay_network_wins_over_the_id_of_a_local_one() -> anyhow::Result<()> {
    let lab = Lab::up("prefixes", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    for host in ["m1", "w1"] {
        let id = lab.ok(host, "network create --subnet 172.30.9.0/24 local")?;
        let name = &id[..8];
        let is_on = |container: &str, subnet: &str| {
            let addresses = inside(&lab, host, container, "ip -o -4 address")?;
            ensure!(addresses.contains(subnet), "{host}: {addresses}");
            Ok(())
        };
        run(&lab, host, "early", &format!("--network {name}"))?;
        is_on("early", "172.30.9.")?;

        let create = "network create -d overlay --attachable --subnet 10.77.0.0/24";
        lab.ok("m1", &format!("{create} {name}"))?;
        let flags = format!("--network {name} --ip 10.77.0.9 --network-alias other");
        run(&lab, host, "late", &flags)?;
        lab.ok(host, "restart early late")?;
        is_on("late", "10.77.0.9/")?;
        lab.ok(host, &format!("network connect {name} early"))?;
        reaches(&lab, host, "early", "other")?;
        lab.ok(host, &format!("network disconnect {name} early"))?;
        is_on("early", "172.30.9.")?;
        let shown = lab.ok(host, &format!("network inspect -f {{{{.Name}}}} {name}"))?;
        ensure!(shown == name, "{shown}");

        lab.ok(host, "rm -f early late")?;
        lab.ok("m1", &format!("network rm {name}"))?;
        lab.ok(host, "network rm local")?;
    }
    lab.down()
}

#[test]
fn build_steps_reach_containers_on_an_overlay_network() -> anyhow::Result<()> {
    let lab = Lab::up("stepnet", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    // The name also begins the id of a local network.
    let name = &lab.ok("w1", "network create local")?[..8];
    lab.ok(
        "m1",
        &format!("network create -d overlay --attachable {name}"),
    )?;
    run(&lab, "m1", "db", &format!("--network {name}"))?;

    let step = "RUN for try in 1 2 3 4 5; do ping -c 1 -W 2 db && exit; sleep 1; done; false\n";
    let mut build = lab.docker_command("w1", &["build", "--network", name, "-"]);
    build.env("DOCKER_BUILDKIT", "0");
    run_with_input(build, format!("FROM {NAME}\n{step}{step}").as_bytes())?.ok()?;

    lab.ok("m1", "rm -f db")?;
    until(10, "the steps have released their addresses", || {
        lab.ok("m1", &format!("network rm {name}")).map(drop)
    })?;
    lab.down()
}

#[test]
fn an_overlay_network_is_found_by_a_name_that_begins_several_ids() -> anyhow::Result<()> {
    let lab = Lab::up("twoids", 1, 0)?;
    lab.load_image(&["m1"])?;
    let mut digits = std::collections::BTreeSet::new();
    let name = loop {
        let id = lab.ok("m1", &format!("network create n{}", digits.len()))?;
        if let Some(digit) = digits.replace(id[..1].to_owned()) {
            break digit;
        }
    };
    run(&lab, "m1", "app", "--network n0")?;
    let connect = || lab.docker("m1", &["network", "connect", &name, "app"]);
    let refused = connect()?.refused()?;
    ensure!(refused.contains("ambiguous"), "{refused}");

    let create = "network create -d overlay --attachable --subnet 10.77.0.0/24";
    lab.ok("m1", &format!("{create} {name}"))?;
    connect()?.ok()?;
    lab.ok("m1", "restart app")?;
    let addresses = inside(&lab, "m1", "app", "ip -o -4 address")?;
    ensure!(addresses.contains("10.77.0."), "{addresses}");
    lab.ok("m1", &format!("network disconnect {name} app"))?;
    lab.ok("m1", &format!("network rm {name}"))?;
    lab.down()
}

#[test]
fn a_namesake_replaces_no_overlay_network_that_was_given_by_id() -> anyhow::Result<()> {
    let lab = Lab::up("overlayid", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = "network create -d overlay --attachable app";
    let id = lab.ok("m1", create)?;
    run(&lab, "m1", "by-id", &format!("--network {id}"))?;
    run(&lab, "m1", "by-name", "--network app")?;
    lab.ok("m1", "restart by-id")?;
    reaches(&lab, "m1", "by-id", "by-name")?;

    // The id also holds after `network connect`, and after a crash.
    run(&lab, "m1", "late", "")?;
    for verb in ["connect", "disconnect", "connect"] {
        lab.ok("m1", &format!("network {verb} {id} late"))?;
    }
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    reaches(&lab, "m1", "late", "by-name")?;
    lab.ok("m1", "stop late")?;

    for namesake in ["network create app", create] {
        lab.ok("m1", "stop by-id by-name")?;
        lab.ok("m1", "network rm app")?;
        lab.ok("m1", namesake)?;
        lab.ok("m1", "start by-name")?;
        for name in ["by-id", "late"] {
            let refused = lab.docker("m1", &["start", name])?.refused()?;
            ensure!(
                refused.contains(&format!("network connect app {name}")),
                "{refused}"
            );
        }
    }
    lab.ok("m1", "network connect app by-id")?;
    lab.ok("m1", "start by-id")?;
    reaches(&lab, "m1", "by-id", "by-name")?;

    // SDKs connect by the new id.
    for _ in 0..2 {
        lab.ok("m1", "stop by-id by-name")?;
        lab.ok("m1", "network rm app")?;
        let id = lab.ok("m1", create)?;
        lab.ok("m1", &format!("network connect --alias new {id} by-id"))?;
        lab.ok("m1", "start by-id by-name")?;
        reaches(&lab, "m1", "by-name", "new")?;
    }
    lab.down()
}
