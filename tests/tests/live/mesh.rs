//! Tests of the routing mesh: its subnet beside the networks of the hosts, and its ports while services change.

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, live};
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch};

fn subnet(lab: &Lab) -> anyhow::Result<String> {
    let network = lab.get("m1", "/networks/ingress")?;
    let subnet = network["IPAM"]["Config"][0]["Subnet"].as_str();
    Ok(subnet.unwrap_or_default().to_owned())
}

fn shell(lab: &Lab, host: &str, script: &str) -> anyhow::Result<String> {
    lab.on(host, &["sh", "-ec", script])?.ok()
}

#[test]
fn the_subnet_avoids_the_networks_of_the_first_host() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up_with("mesh-subnet", 1, 0, &["--no-cluster"])?;
    shell(&lab, "m1", "ip route add 10.0.0.0/16 dev eth0")?;
    lab.ok("m1", "swarm init --advertise-addr eth0")?;
    until(10, "the mesh has a subnet", || {
        let subnet = subnet(&lab)?;
        ensure!(subnet == "10.1.0.0/24", "{subnet}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn hosts_and_clients_may_have_the_addresses_of_tasks() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-site", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    lab.service("m1", "web", "--mode global -p 8080:80", &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "2/2")?;
    ensure!(subnet(&lab)? == "10.0.0.0/24");
    let routes = shell(&lab, "w1", "ip route show table all")?;
    ensure!(!routes.contains("10.0.0."), "{routes}");

    // The worker gets all addresses that the nodes, the service and its tasks have in the mesh.
    let add = "for last in $(seq 1 12); do ip address add 10.0.0.$last/24 dev eth0; done";
    shell(&lab, "w1", add)?;
    shell(&lab, "m1", "ip address add 10.0.0.200/24 dev eth0")?;
    let reaches_both_tasks = || {
        let pages = (1..=12).map(|last| fetch(&lab, "m1", &format!("http://10.0.0.{last}:8080/")));
        let mut pages = pages.collect::<anyhow::Result<Vec<_>>>()?;
        pages.sort();
        pages.dedup();
        ensure!(pages.len() == 2, "{pages:?}");
        Ok(())
    };
    until(
        20,
        "a client in the mesh's subnet is served",
        reaches_both_tasks,
    )?;

    // The companion relays IPv6.
    let over_ipv6 = || fetch(&lab, "w1", "http://[::1]:8080/");
    ensure!(over_ipv6()? != over_ipv6()?, "one task gets all clients");

    let link = "ip -o link | grep -o 'ing_[0-9a-f]*'";
    shell(&lab, "w1", &format!("ip route flush dev $({link})"))?;
    until(20, "the route is written again", reaches_both_tasks)?;
    shell(&lab, "w1", &format!("ip link delete $({link})"))?;
    until(20, "the link is created again", reaches_both_tasks)?;

    shell(&lab, "m1", "ip link set eth0 mtu 1400")?;
    until(20, "the router follows the MTU of the host", || {
        shell(&lab, "m1", "ip -o link | grep 'ing_.* mtu 1350'").map(drop)
    })?;
    lab.down()
}

#[test]
fn a_service_gets_a_port_that_a_container_releases() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-port", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok(
        "m1",
        &format!("run -d --name old -p 8080:80 {NAME} sleep 1000"),
    )?;
    lab.service("m1", "web", "-p 8080:80", &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "1/1")?;
    lab.ok("m1", "rm -f old")?;
    until(20, "the service answers over IPv6", || {
        fetch(&lab, "m1", "http://[::1]:8080/").map(drop)
    })?;
    lab.down()
}

#[test]
fn old_tasks_serve_on_their_own_port_while_an_update_changes_it() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-target", 1, 0)?;
    lab.load_image(&["m1"])?;
    // The new task finds no room, so the old one stays.
    let flags = "--replicas-max-per-node 1 --update-order start-first -p 8080:80";
    lab.service("m1", "web", flags, &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "1/1 (max 1 per node)")?;
    let serves = |port: u16| fetch(&lab, "m1", &format!("http://127.0.0.1:{port}/")).map(drop);
    until(20, "the task serves", || serves(8080))?;

    let ports = "--publish-rm 80 --publish-add 8080:81 --publish-add 8090:80";
    lab.ok(
        "m1",
        &format!("service update -d --no-resolve-image {ports} web"),
    )?;
    until(20, "the node has the new ports", || serves(8090))?;
    serves(8080)?;
    lab.down()
}

#[test]
fn a_task_answers_its_open_requests_before_it_stops() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-open", 1, 0)?;
    lab.load_image(&["m1"])?;
    // The server exits at once on its stop signal. It needs a second for its answer.
    let server = "mkdir /www/cgi-bin; cd /www/cgi-bin; \
        printf '#!/bin/sh\\necho >> /asked; sleep 1; echo; echo late\\n' > slow; chmod +x slow; \
        touch ../index.html; exec httpd -f -p 80 -h /www";
    lab.service("m1", "web", "--init -p 8080:80", &["sh", "-c", server])?;
    until(20, "the task serves", || {
        fetch(&lab, "m1", "http://127.0.0.1:8080/").map(drop)
    })?;

    let container = lab.ok("m1", "ps -q")?;
    let pid = lab.ok("m1", &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
    let asked = std::path::PathBuf::from(format!("/proc/{pid}/root/asked"));
    // The kernel passes on connections over IPv4, and a relay those over IPv6.
    let ask = |host: &str| {
        let url = format!("http://{host}:8080/cgi-bin/slow");
        shell(
            &lab,
            "m1",
            &format!("timeout 20 busybox wget -q -O - '{url}'"),
        )
    };
    let answers = std::thread::scope(|scope| {
        let requests = ["127.0.0.1", "[::1]"].map(|host| scope.spawn(move || ask(host)));
        until(20, "the requests arrive", || {
            ensure!(asked.metadata()?.len() == 2, "one is missing");
            Ok(())
        })?;
        lab.ok("m1", "service scale -d web=0")?;
        let answers = requests.map(|request| request.join().expect("no panic"));
        answers.into_iter().collect::<anyhow::Result<Vec<_>>>()
    })?;
    ensure!(answers == ["late"; 2], "the answers were {answers:?}");
    lab.down()
}

#[test]
fn a_teardown_frees_the_ports_of_services() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-down", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "web", "--init -p 8080:80", &["sh", "-c", PAGE])?;
    until(20, "the task serves", || {
        fetch(&lab, "m1", "http://[::1]:8080/").map(drop)
    })?;

    let command = std::fs::read_to_string(format!("/proc/{}/cmdline", lab.daemon("m1")?))?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let teardown = Vec::from_iter(command.split_terminator('\0').chain(["--teardown"]));
    lab.on("m1", &teardown)?.ok()?;
    let sockets = shell(&lab, "m1", "ss -ltn")?;
    ensure!(!sockets.contains(":8080"), "{sockets}");
    lab.down()
}

#[test]
fn the_mtu_of_an_overlay_network_is_that_of_the_path_between_the_hosts() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let lab = Lab::up("mesh-mtu", 1, 0)?;
    lab.load_image(&["m1"])?;
    let option = "com.docker.network.driver.mtu=1400";
    lab.ok(
        "m1",
        &format!("network create -d overlay --attachable -o {option} vpn"),
    )?;
    let run = format!(
        "run --rm --network vpn {} cat /sys/class/net/eth0/mtu",
        shoal_tests::image::NAME
    );
    let mtu = lab.ok("m1", &run)?;
    ensure!(mtu == "1350", "{mtu}");
    lab.down()
}
