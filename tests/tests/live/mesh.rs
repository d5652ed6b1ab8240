//! Tests of the routing mesh: its subnet beside the networks of the hosts, and its ports while services change.

use std::io::Write;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch};

fn subnet(lab: &Lab) -> anyhow::Result<String> {
    let network = lab.get("m1", "/networks/ingress")?;
    let subnet = network["IPAM"]["Config"][0]["Subnet"].as_str();
    Ok(subnet.unwrap_or_default().to_owned())
}

pub(crate) fn shell(lab: &Lab, host: &str, script: &str) -> anyhow::Result<String> {
    lab.on(host, &["sh", "-ec", script])?.ok()
}

#[test]
fn the_subnet_avoids_the_networks_of_the_first_host() -> anyhow::Result<()> {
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
    let lab = Lab::up("mesh-site", 1, 1)?.in_clear()?;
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
    until(20, "the relay knows both tasks", || {
        ensure!(over_ipv6()? != over_ipv6()?, "one task gets all clients");
        Ok(())
    })?;

    let link = "ip -o link | grep -o 'ing_[0-9a-f]*'";
    shell(&lab, "w1", &format!("ip route flush dev $({link})"))?;
    until(20, "the route is written again", reaches_both_tasks)?;
    shell(&lab, "w1", &format!("ip link delete $({link})"))?;
    until(20, "the link is created again", reaches_both_tasks)?;
    let bridge = "$(ip -o link | grep -o 'sh_[0-9a-f]*' | head -n 1)";
    shell(&lab, "w1", &format!("ip addr flush dev {bridge}"))?;
    until(20, "the bridge gets its address again", || {
        shell(
            &lab,
            "w1",
            &format!("ip -4 addr show dev {bridge} | grep inet"),
        )
        .map(drop)
    })?;

    let numbered_link = || shell(&lab, "m1", "ip -o link | grep -o '^[0-9]*: ing_'");
    let before = numbered_link()?;
    shell(&lab, "m1", "ip link set eth0 mtu 1400")?;
    until(20, "the router follows the MTU of the host", || {
        shell(&lab, "m1", "ip -o link | grep 'ing_.* mtu 1350'").map(drop)
    })?;
    ensure!(
        numbered_link()? == before,
        "a new link has ended the connections"
    );
    lab.down()
}

#[test]
fn a_service_gets_a_port_that_a_container_releases() -> anyhow::Result<()> {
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
fn a_teardown_removes_the_ports_and_secrets_of_services() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-down", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "secret create key /etc/passwd")?;
    lab.service(
        "m1",
        "web",
        "--init -p 8080:80 --secret key",
        &["sh", "-c", PAGE],
    )?;
    until(20, "the task serves", || {
        fetch(&lab, "m1", "http://[::1]:8080/").map(drop)
    })?;
    let container = lab.ok("m1", "ps -q --no-trunc")?;
    let has_secrets = || {
        std::fs::read_to_string("/proc/mounts")
            .map(|all| all.contains(&format!("files/{container}")))
    };
    ensure!(has_secrets()?);

    let command = std::fs::read_to_string(format!("/proc/{}/cmdline", lab.daemon("m1")?))?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let teardown = Vec::from_iter(command.split_terminator('\0').chain(["--teardown"]));
    lab.on("m1", &teardown)?.ok()?;
    let sockets = shell(&lab, "m1", "ss -ltn")?;
    ensure!(!sockets.contains(":8080"), "{sockets}");
    ensure!(!has_secrets()?);
    lab.down()
}

#[test]
fn options_and_filters_of_overlay_networks_mean_what_they_mean_to_dockerd() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-mtu", 1, 0)?.in_clear()?;
    lab.load_image(&["m1"])?;
    let option = "com.docker.network.driver.mtu=1400";
    lab.ok(
        "m1",
        &format!("network create -d overlay --attachable -o {option} vpn"),
    )?;
    let run = format!(
        "run --rm --network vpn {} cat /sys/class/net/eth0/mtu",
        NAME
    );
    let mtu = lab.ok("m1", &run)?;
    ensure!(mtu == "1350", "{mtu}");

    lab.ok("m1", "network create -d overlay --label keep proxy")?;
    ensure!(
        lab.ok("m1", "network prune -f --filter until=1h")?
            .is_empty()
    );
    let pruned = lab.ok("m1", "network prune -f --filter label!=keep")?;
    ensure!(!pruned.contains("proxy"), "{pruned}");
    lab.down()
}

#[test]
fn a_new_network_waits_for_the_subnet_of_a_removed_one_and_shows_it_at_once() -> anyhow::Result<()>
{
    let lab = Lab::up("mesh-again", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = "network create -d overlay --subnet 172.30.7.0/24 fixed";
    lab.ok("m1", create)?;
    // As the first process, `sleep` ignores SIGTERM. So the task keeps the subnet for two seconds.
    let service = "service create -d --name slow --network fixed --stop-grace-period 2s";
    lab.ok("m1", &format!("{service} {NAME} sleep 1000"))?;
    converged(&lab, "m1", "slow", "1/1")?;
    let task = lab.ok("m1", "ps -q")?;
    let refusal = lab
        .docker("m1", &["network", "disconnect", "fixed", &task])?
        .refused()?;
    ensure!(refusal.contains("is a task"), "{refusal}");
    lab.ok("m1", "service rm slow")?;
    lab.ok("m1", "network rm fixed")?;
    let id = lab.ok("m1", create)?;
    let network = lab.get("m1", &format!("/networks/{id}"))?;
    let subnet = &network["IPAM"]["Config"][0]["Subnet"];
    ensure!(subnet == "172.30.7.0/24", "{network}");

    let refusal = lab.docker("m1", &["network", "disconnect", "-f", "fixed", "far"])?;
    let refusal = refusal.refused()?;
    ensure!(refusal.contains("endpoint far not found"), "{refusal}");
    lab.down()
}

#[test]
fn the_mesh_leads_only_to_healthy_tasks_and_not_from_one_to_another() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-sick", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = "service create -d --no-resolve-image --name web --replicas 2 -p 8080:80 \
        --stop-signal WINCH --stop-grace-period 5m --health-interval 200ms --health-retries 1 --health-cmd";
    let rest = ["test ! -e /sick", NAME, "sh", "-c", PAGE];
    lab.docker("m1", &Vec::from_iter(create.split_whitespace().chain(rest)))?
        .ok()?;
    converged(&lab, "m1", "web", "2/2")?;
    let containers = lab.ok("m1", "ps -q")?;
    let (sick, sound) = containers.split_once('\n').unwrap_or_default();

    let address = "inspect -f {{.NetworkSettings.Networks.ingress.IPAMConfig.IPv4Address}}";
    let address = lab.ok("m1", &format!("{address} {sick}"))?;
    let from = |container| lab.docker("m1", &["exec", container, "wget", "-qO-", &address]);
    until(20, "the server listens", || from(sick)?.ok().map(drop))?;
    from(sound)?.refused()?;

    lab.ok("m1", &format!("exec {sick} touch /sick"))?;
    until(20, "the other task gets all clients", || {
        for _ in 0..4 {
            let page = fetch(&lab, "m1", "http://127.0.0.1:8080/")?;
            ensure!(page.contains(sound), "{page}");
        }
        Ok(())
    })?;
    ensure!(
        lab.ok("m1", "ps -q")? == containers,
        "the task has ended early"
    );
    lab.ok("m1", &format!("kill {sick}"))?;
    until(20, "the task has failed with the exit status", || {
        let tasks = lab.get("m1", "/tasks")?.to_string();
        ensure!(
            tasks.contains("unhealthy container") && tasks.contains(r#""ExitCode":137"#),
            "{tasks}"
        );
        Ok(())
    })?;
    lab.down()
}

#[test]
fn datagrams_may_be_sent_to_a_service_without_tasks_and_reach_its_first_task() -> anyhow::Result<()>
{
    let lab = Lab::up("mesh-idle", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create -d overlay --attachable on")?;
    lab.service(
        "m1",
        "stats",
        "--replicas 0 --network on",
        &["sleep", "1000"],
    )?;
    lab.ok(
        "m1",
        &format!("run -d --name client --network on {NAME} sleep 1000"),
    )?;
    let socket_in = |container: &str| {
        let pid = lab.ok("m1", &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
        let namespace = Namespace::open(format!("/proc/{pid}/ns/net").as_ref())?;
        anyhow::Ok(namespace.enter(|| UdpSocket::bind("0.0.0.0:8125"))??)
    };
    let service = lab.get("m1", "/services/stats")?;
    let address = service["Endpoint"]["VirtualIPs"][0]["Addr"].as_str();
    let address = address
        .and_then(|text| text.split('/').next())
        .unwrap_or_default();
    let client = socket_in("client")?;
    client.send_to(b"early", (address, 8125))?;

    lab.ok("m1", "service scale -d stats=1")?;
    converged(&lab, "m1", "stats", "1/1")?;
    let server = socket_in(&lab.ok("m1", "ps -q -f name=stats")?)?;
    server.set_read_timeout(Some(Duration::from_millis(200)))?;
    until(20, "datagrams of the same socket arrive", || {
        client.send_to(b"late", (address, 8125))?;
        Ok(server.recv(&mut [0; 8]).map(drop)?)
    })?;
    lab.down()
}

#[test]
fn input_rules_judge_datagrams_of_every_size() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-input", 1, 1)?;
    lab.load_image(&["m1"])?;
    let options = "-p 514:514/udp -p 515:514/udp --constraint node.role==manager";
    lab.service("m1", "log", options, &["sleep", "1000"])?;
    converged(&lab, "m1", "log", "1/1")?;
    shell(
        &lab,
        "m1",
        "iptables -w -A INPUT -p udp --dport 515 -j DROP",
    )?;
    // Like many appliances, this sender lets routers fragment its datagrams.
    shell(&lab, "w1", "echo 1 >/proc/sys/net/ipv4/ip_no_pmtu_disc")?;

    let task = lab.container_network("m1", &lab.ok("m1", "ps -q -f name=log")?)?;
    let server = task.enter(|| UdpSocket::bind("0.0.0.0:514"))??;
    server.set_read_timeout(Some(Duration::from_millis(500)))?;
    let other = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("w1")?).as_ref())?;
    let host = lab.address("m1")?;
    for size in [100, 1470, 5000] {
        until(20, "only the admitted datagram arrives", || {
            let client = other.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
            client.send_to(b"refused", (host.as_str(), 515))?;
            client.send_to(&vec![0; size], (host.as_str(), 514))?;
            let length = server.recv(&mut [0; 8192])?;
            ensure!(length == size, "{length} bytes instead of {size}");
            Ok(())
        })?;
    }
    lab.down()
}

#[test]
fn a_client_that_only_writes_learns_that_its_task_has_ended_or_is_lost() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-ended", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    lab.ok("m1", "network create -d overlay --attachable on")?;
    let options = "--init --network on -p 8080:80 --constraint node.role==worker";
    lab.service("m1", "sink", options, &["httpd", "-f", "-p", "80"])?;
    converged(&lab, "m1", "sink", "1/1")?;
    let connect = |network: &str, address: &str, port: u16| {
        let id = lab.ok(
            "m1",
            &format!("run -d --network {network} {NAME} sleep 1000"),
        )?;
        let pid = lab.ok("m1", &format!("inspect -f {{{{.State.Pid}}}} {id}"))?;
        let namespace = Namespace::open(format!("/proc/{pid}/ns/net").as_ref())?;
        let mut stream = None;
        until(20, "the task accepts a connection", || {
            stream = Some(namespace.enter(|| TcpStream::connect((address, port)))??);
            Ok(())
        })?;
        stream.context("no connection")
    };
    let network = lab.get("m1", "/networks/on")?;
    let service = lab.get("m1", "/services/sink")?;
    let mut addresses = service["Endpoint"]["VirtualIPs"]
        .as_array()
        .into_iter()
        .flatten();
    let address = addresses.find(|one| one["NetworkID"] == network["Id"]);
    let address = address.and_then(|one| one["Addr"].as_str()?.split('/').next());
    let address = address.context("no address")?;
    let are_reset_after = |event: &dyn Fn() -> anyhow::Result<String>| {
        let streams = [
            connect("host", "127.0.0.1", 8080)?,
            connect("on", address, 80)?,
        ];
        event()?;
        streams.into_iter().try_for_each(|mut stream| {
            until(20, "a write fails", || {
                ensure!(stream.write(b"x").is_err(), "{stream:?} takes data");
                Ok(())
            })
            .map(drop)
        })
    };

    // For a moment after its exit, the network namespace of the task still resets connections.
    are_reset_after(&|| lab.ok("m1", "service update -q --force --update-monitor 1s sink"))?;
    // No other node may take the task, so it keeps its connections until a drain gives it up.
    are_reset_after(&|| {
        lab.shoal(&["cut", "w1"])?.ok()?;
        until(40, "the node is down", || {
            let state = lab.ok("m1", "node inspect -f {{.Status.State}} w1")?;
            ensure!(state == "down", "{state}");
            Ok(())
        })?;
        lab.ok("m1", "node update --availability drain w1")
    })?;
    lab.down()
}

#[test]
fn no_request_takes_a_path_that_is_known_to_be_blocked() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-blocked", 1, 1)?.in_clear()?;
    lab.load_image(&["m1", "w1"])?;
    lab.service("m1", "web", "--mode global -p 8080:80", &["sh", "-c", PAGE])?;
    let answering = |tasks: usize| {
        let pages = (0..6).map(|_| fetch(&lab, "w1", "http://127.0.0.1:8080/"));
        let pages = pages.collect::<anyhow::Result<std::collections::BTreeSet<_>>>()?;
        ensure!(pages.len() == tasks, "{pages:?}");
        Ok(())
    };
    until(30, "both tasks answer", || answering(2))?;

    shell(&lab, "w1", "iptables -A INPUT -p udp --dport 4789 -j DROP")?;
    until(60, "the node's own task gets all requests", || answering(1))?;
    shell(&lab, "w1", "iptables -F INPUT")?;
    until(30, "both tasks answer again", || answering(2))?;
    lab.down()
}
