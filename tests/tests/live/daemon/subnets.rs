//! Tests of subnets and bridges that another program on the host uses too.

use anyhow::ensure;

use super::host::Host;
use super::{fetch, serve, until};

#[test]
fn a_network_leaves_a_subnet_that_was_taken_while_the_daemon_was_stopped() -> anyhow::Result<()> {
    let host = Host::new("rival")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("network create free")?;
    daemon.line("network create calm")?;
    daemon.line("network create --subnet 172.30.9.0/24 fixed")?;
    daemon.line("create --name web --network free -p 8080:80 IMAGE httpd -f -h /www")?;
    let subnets = "network inspect -f {{range.IPAM.Config}}{{.Subnet}}{{end}} free calm fixed";
    let before = daemon.line(subnets)?;
    ensure!(
        before == "172.18.0.0/16\n172.19.0.0/16\n172.30.9.0/24",
        "{before}"
    );
    ensure!(!daemon.log().contains("the host sends packets"));
    daemon.stop()?;

    let rival = "ip link add br-other up type bridge && \
        for net in 172.18.0.1/16 172.30.9.1/24; do ip address add $net dev br-other; done";
    host.run(&["sh", "-ec", rival])?.ok()?;
    let daemon = host.start("a", &[])?;
    let after = daemon.line(subnets)?;
    ensure!(
        after == "172.20.0.0/16\n172.19.0.0/16\n172.30.9.0/24",
        "{after}"
    );
    let log = daemon.log();
    ensure!(
        log.contains("packets for 172.30.9.0/24 to br-other"),
        "{log}"
    );

    daemon.line("start web")?;
    daemon.ok(&["exec", "web", "sh", "-c", "echo here > /www/index.html"])?;
    until(10, "the page is served", || fetch(&host, "8080").map(drop))?;
    Ok(())
}

#[test]
fn a_bridge_of_the_administrator_routes_loopback_only_while_rules_guard_it() -> anyhow::Result<()> {
    let host = Host::new("ownbr")?;
    let bridges = "for n in 1 2; do ip link add mine$n up type bridge; \
        ip address add 172.30.$n.1/24 dev mine$n; done";
    host.run(&["sh", "-ec", bridges])?.ok()?;
    let routes_loopback = |expected: &str| {
        let read = "cd /proc/sys/net/ipv4/conf; cat mine1/route_localnet mine2/route_localnet";
        let found = host.run(&["sh", "-ec", read])?.ok()?;
        ensure!(found == expected, "{found}");
        Ok(())
    };
    let daemon = host.start("a", &["--bridge", "mine1"])?;
    daemon.load_image()?;
    serve(&daemon, "8080")?;
    until(10, "the page is served", || fetch(&host, "8080").map(drop))?;
    daemon.line(
        "network create --subnet 172.30.2.0/24 -o com.docker.network.bridge.name=mine2 two",
    )?;
    routes_loopback("1\n1")?;
    daemon.line("network rm two")?;
    routes_loopback("1\n0")?;
    daemon.line("rm -f web")?;
    daemon.stop()?;
    routes_loopback("0\n0")?;

    host.run(&["ip", "address", "add", "172.30.3.1/24", "dev", "mine1"])?
        .ok()?;
    let flags = [
        "--bridge=mine1",
        "--iptables=false",
        "--fixed-cidr=172.30.3.128/25",
    ];
    let daemon = host.start("a", &flags)?;
    serve(&daemon, "8080")?;
    let addr = daemon.line("inspect -f {{.NetworkSettings.IPAddress}} web")?;
    ensure!(addr.starts_with("172.30.3.1"), "{addr}");
    until(10, "the page is relayed", || fetch(&host, "8080").map(drop))?;
    routes_loopback("0\n0")
}

#[test]
fn the_daemon_listens_on_the_address_of_its_own_bridge() -> anyhow::Result<()> {
    let host = Host::new("ownaddr")?;
    let flags = "--bip 172.30.5.1/24 --fixed-cidr 172.30.0.0/16 --metrics-addr 172.30.5.1:9323 \
        --host tcp://172.30.5.1:2375 --tls=false";
    let daemon = host.start("a", &Vec::from_iter(flags.split_whitespace()))?;
    for url in ["172.30.5.1:9323/metrics", "172.30.5.1:2375/_ping"] {
        host.run(&["busybox", "wget", "-qO-", url])?.ok()?;
    }
    daemon.line("network create --subnet 172.30.8.0/24 taken")?;
    daemon.stop()?;

    let words = host.words(&host.dockerd()?, "a", &["--bip", "172.30.8.1/22"]);
    let said = host.run(&words)?.refused()?;
    ensure!(said.contains("172.30.8.0/24 of network taken"), "{said}");

    let flags = ["--metrics-addr", "172.30.6.1:9323"];
    let said = host
        .run(&host.words(&host.dockerd()?, "a", &flags))?
        .refused()?;
    ensure!(
        said.contains("cannot serve metrics at 172.30.6.1"),
        "{said}"
    );
    let links = host.run(&["ip", "-o", "link"])?.ok()?;
    ensure!(links.lines().count() == 1, "{links}");
    Ok(())
}

#[test]
fn containers_join_the_network_of_another_router() -> anyhow::Result<()> {
    let host = Host::new("router")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    shell("ip link add lan up type bridge; ip address add 172.30.1.9/24 dev lan")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line(
        "network create --subnet 172.30.1.0/24 -o com.docker.network.bridge.name=lan \
         -o com.docker.network.bridge.inhibit_ipv4=true lan",
    )?;
    daemon.line(
        "network create --subnet 172.30.2.0/24 --aux-address DefaultGatewayIPv4=172.30.2.7 via",
    )?;
    for (network, gateway) in [("lan", "172.30.1.1"), ("via", "172.30.2.7")] {
        let routes = daemon.script(&format!("--rm --network {network}"), "ip route")?;
        ensure!(
            routes.contains(&format!("default via {gateway} ")),
            "{routes}"
        );
    }
    let addresses = shell("ip -4 -o address show lan")?;
    ensure!(addresses.lines().count() == 1, "{addresses}");

    daemon.stop()?;
    host.run(&host.words(&host.dockerd()?, "a", &["--teardown"]))?
        .ok()?;
    ensure!(shell("cat /proc/sys/net/ipv4/conf/lan/route_localnet")? == "0");
    Ok(())
}

#[test]
fn a_daemon_that_has_left_its_cluster_leaves_no_links_and_rules() -> anyhow::Result<()> {
    let host = Host::new("retired")?;
    let links = || host.run(&["ip", "-br", "link"])?.ok();
    let before = links()?;
    for _ in 0..2 {
        let daemon = host.start("a", &[])?;
        daemon.load_image()?;
        daemon.line("swarm init --advertise-addr 127.0.0.1")?;
        daemon.line("service create -d --no-resolve-image --init -p 8080:80 IMAGE sleep 999")?;
        until(20, "the task runs", || {
            ensure!(!daemon.line("ps -q")?.is_empty());
            Ok(())
        })?;
        daemon.line("swarm leave --force")?;
        daemon.stop()?;

        ensure!(links()? == before, "{}", links()?);
        let tables = host.run(&["nft", "list", "tables"])?.ok()?;
        ensure!(!tables.contains("shoal"), "{tables}");
    }
    Ok(())
}
