//! Tests macvlan networks, config-only networks, and bridges with the scope `swarm`.

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

fn run(lab: &Lab, host: &str, name: &str, flags: &str) -> anyhow::Result<String> {
    let line = format!("run -d --name {name} --stop-timeout 0 {flags} {NAME} sleep 1000");
    lab.ok(host, &line)
}

fn has(text: &str, part: &str) -> anyhow::Result<()> {
    ensure!(text.contains(part), "{part:?} is missing in: {text}");
    Ok(())
}

fn refuses(lab: &Lab, host: &str, line: &str, cause: &str) -> anyhow::Result<()> {
    let args = Vec::from_iter(line.split(' '));
    has(&lab.docker(host, &args)?.refused()?, cause)
}

fn reaches(lab: &Lab, host: &str, container: &str, target: &str) -> anyhow::Result<()> {
    let ping = format!("exec {container} ping -c 1 -W 1 {target}");
    until(10, &ping, || lab.ok(host, &ping).map(drop)).map(drop)
}

fn shell(lab: &Lab, line: &str) -> anyhow::Result<String> {
    lab.on("m1", &["sh", "-ec", line])?.ok()
}

/// Creates the parent `lan0`. The other end of the pair plays the router of the LAN.
const LAN: &str = "ip link add lan0 up type veth peer router; ip link set router up; \
    ip addr add 192.168.77.254/24 dev router; ip addr add fd77::fe/64 dev router nodad";

#[test]
fn containers_are_on_the_lan_through_restarts_and_a_lost_parent() -> anyhow::Result<()> {
    let lab = Lab::up("macvlan", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = "network create -d macvlan";
    let missing = format!("{create} -o parent=lan0 lan");
    refuses(&lab, "m1", &missing, "lan0 does not exist")?;

    shell(&lab, LAN)?;
    let pools = "--subnet 192.168.77.0/24 --gateway 192.168.77.254 --ip-range 192.168.77.8/31 \
        --aux-address printer=192.168.77.8 --subnet 192.168.78.0/24 \
        --ipv6 --subnet fd77::/64 --gateway fd77::fe";
    // The docker CLI would send the subnets in random order.
    lab.own_cli("m1", &format!("{create} -o parent=lan0 {pools} lan"))?
        .ok()?;
    run(&lab, "m1", "one", "--network lan")?;
    run(&lab, "m1", "two", "--network lan --ip 192.168.77.50")?;
    run(&lab, "m1", "three", "--network lan")?;
    let members = lab.ok("m1", "network inspect lan")?;
    for addr in ["192.168.77.9/24", "192.168.77.50/24", "192.168.78.2/24"] {
        has(&members, addr)?;
    }
    has(&lab.ok("m1", "exec one ip route")?, "via 192.168.77.254")?;
    for target in ["192.168.77.254", "fd77::fe", "-4 two", "-6 two"] {
        reaches(&lab, "m1", "one", target)?;
    }

    // The router learns the new MAC address without being asked by the container.
    reaches(&lab, "m1", "two", "192.168.77.254")?;
    lab.ok("m1", "restart two")?;
    let mac = lab.ok("m1", "exec two cat /sys/class/net/eth0/address")?;
    has(
        &shell(&lab, "ip neigh show 192.168.77.50 dev router")?,
        &mac,
    )?;

    let published = ["create", "--network", "lan", "-p", "8080:80", NAME, "true"];
    has(
        &lab.docker("m1", &published)?.err,
        "ports are not published",
    )?;

    // Without a parent, containers reach only each other.
    lab.ok("m1", &format!("{create} closed"))?;
    lab.ok("m1", "network connect closed one")?;
    run(&lab, "m1", "four", "--network closed")?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    reaches(&lab, "m1", "four", "one")?;
    lab.ok("m1", "network disconnect closed one")?;
    ensure!(!lab.ok("m1", "exec one ip link")?.contains("eth1"));

    // The kernel removes the containers' links with their parent.
    shell(&lab, &format!("ip link del lan0; {LAN}"))?;
    reaches(&lab, "m1", "one", "192.168.77.254")?;

    refuses(&lab, "m1", "network rm lan", "active endpoints")?;
    lab.ok("m1", "rm -f one two three four")?;
    lab.ok("m1", "network rm lan closed")?;
    let links = shell(&lab, "ip link del lan0; ip link")?;
    ensure!(!links.contains("dm-"), "{links}");
    lab.down()
}

#[test]
fn each_node_creates_its_instance_of_a_network_of_the_cluster() -> anyhow::Result<()> {
    let lab = Lab::up("instances", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let config = |host: &str, range: &str| {
        let pool = format!("--subnet 192.168.77.0/24 --ip-range 192.168.77.{range}/29");
        let line = format!("network create --config-only {pool} -o parent=eth0 here");
        lab.ok(host, &line)
    };
    config("m1", "8")?;
    let create = "network create --scope swarm --attachable";
    lab.ok("m1", &format!("{create} -d macvlan --config-from here lan"))?;
    lab.ok("m1", &format!("{create} --subnet 10.77.0.0/24 near"))?;
    let flags = "--mode global --network lan --network near --restart-delay 1s";
    lab.service("m1", "web", flags, &["sleep", "1000"])?;
    until(20, "the task of w1 names the cure", || {
        let errors = lab.ok("m1", "service ps web --no-trunc --format {{.Error}}")?;
        has(&errors, "network create --config-only")
    })?;

    config("w1", "16")?;
    converged(&lab, "m1", "web", "2/2")?;
    run(&lab, "w1", "guest", "--network lan --ip 192.168.77.99")?;
    reaches(&lab, "w1", "guest", "192.168.77.8")?;
    reaches(&lab, "w1", "guest", "web")?;
    run(&lab, "w1", "door", "--network near -p 8080:80")?;
    has(&lab.ok("w1", "port door")?, "8080")?;
    for host in ["m1", "w1"] {
        let listed = lab.ok(
            host,
            "network ls -f name=lan --format {{.Driver}},{{.Scope}}",
        )?;
        ensure!(listed == "macvlan,swarm", "{host}: {listed}");
        has(
            &lab.ok(host, "network inspect lan")?,
            "\"parent\": \"eth0\"",
        )?;
        refuses(&lab, host, "network rm here", "is in use")?;
    }

    lab.ok("m1", "service rm web")?;
    refuses(&lab, "m1", "network rm lan", "in use by container guest")?;
    lab.ok("w1", "rm -f guest door")?;
    lab.ok("m1", "network rm lan near")?;
    for host in ["m1", "w1"] {
        until(20, "the instances are gone", || {
            let routes = lab.on(host, &["ip", "route"])?.ok()?;
            ensure!(!routes.contains("10.77.0.0"), "{routes}");
            lab.ok(host, "network rm here").map(drop)
        })?;
    }
    lab.down()
}
