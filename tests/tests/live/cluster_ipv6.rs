//! Tests of IPv6 in the cluster, and of overlay networks with several subnets.

use std::collections::BTreeSet;

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::mesh::shell;
use crate::service::{PAGE, converged, fetch, node_address};

/// Runs a script in the container `client` on the first manager.
fn in_client(lab: &Lab, script: &str) -> anyhow::Result<String> {
    lab.docker("m1", &["exec", "client", "sh", "-ec", script])?
        .ok()
}

/// Waits until the requests of the client to `target` are spread over this number of tasks.
fn await_tasks(lab: &Lab, target: &str, count: usize) -> anyhow::Result<()> {
    until(20, &format!("{target} leads to {count} tasks"), || {
        let script =
            format!("for _ in $(seq {count}); do timeout 2 wget -qO- 'http://{target}/'; done");
        let pages = in_client(lab, &script)?;
        ensure!(BTreeSet::from_iter(pages.lines()).len() == count, "{pages}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn an_overlay_network_has_several_subnets_and_both_families() -> anyhow::Result<()> {
    let lab = Lab::up("dual", 1, 1)?.in_clear()?;
    lab.load_image(&["m1", "w1"])?;
    let subnets = "--subnet 10.81.0.0/29 --subnet 10.82.0.0/28 --subnet fd81::/64";
    lab.ok(
        "m1",
        &format!("network create -d overlay --attachable --ipv6 {subnets} wide"),
    )?;
    lab.service(
        "m1",
        "web",
        "--network wide --replicas 6",
        &["sh", "-c", PAGE],
    )?;
    converged(&lab, "m1", "web", "6/6")?;
    let service = lab.get("m1", "/services/web")?;
    let shown = &service["Endpoint"]["VirtualIPs"][1]["Addr"];
    let virtual_ip = shown.as_str().unwrap_or_default().trim_end_matches("/64");
    ensure!(virtual_ip.starts_with("fd81::"), "{service}");

    let ipv6 = "fd81::16";
    lab.ok(
        "m1",
        &format!("run -d --init --name client --network wide --ip6 {ipv6} {NAME} sleep 1000"),
    )?;
    let container = lab.get("m1", "/containers/client/json")?;
    let endpoint = &container["NetworkSettings"]["Networks"]["wide"];
    ensure!(
        endpoint["GlobalIPv6Address"] == ipv6 && endpoint["IPAddress"] == "10.82.0.14",
        "{endpoint}"
    );

    let works = || {
        await_tasks(&lab, &format!("[{virtual_ip}]"), 6)?;
        let ipv4 = service["Endpoint"]["VirtualIPs"][0]["Addr"]
            .as_str()
            .unwrap_or_default();
        await_tasks(&lab, ipv4.split('/').next().unwrap_or_default(), 6)?;
        let names = in_client(
            &lab,
            "nslookup -type=aaaa tasks.web.; nslookup -type=aaaa web.",
        )?;
        ensure!(
            names.matches("fd81::").count() == 7 && names.contains(virtual_ip),
            "{names}"
        );
        let owner = in_client(&lab, &format!("nslookup {virtual_ip}"))?;
        ensure!(owner.contains("web.wide"), "{owner}");
        Ok(())
    };
    works()?;

    let network = lab.get("m1", "/networks/wide")?;

    // The next daemon finds the IPv6 neighbours gone, and puts them back.
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    let overlay = "find /run/shoal-lab/dual/m1 -name";
    let id = network["Id"].as_str().unwrap_or_default();
    shell(
        &lab,
        "m1",
        &format!(
            "nsenter --net=$({overlay} overlay-{id}) sysctl -qw net.ipv6.conf.vxlan0.disable_ipv6=1"
        ),
    )?;
    lab.shoal(&["start", "m1"])?.ok()?;
    lab.ok("m1", "service scale -d web=8")?;
    await_tasks(&lab, &format!("[{virtual_ip}]"), 8)?;
    lab.down()
}

#[test]
fn nodes_with_only_ipv6_form_a_cluster_and_name_a_node_of_the_other_family() -> anyhow::Result<()> {
    let lab = Lab::up_with("only6", 1, 2, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    for (number, host) in (1..).zip(["m1", "w1", "w2"]) {
        shell(
            &lab,
            host,
            &format!("ip address add fd66::{number}/64 dev eth0 nodad"),
        )?;
    }
    for host in ["m1", "w1"] {
        shell(&lab, host, "ip -4 address flush dev eth0")?;
    }

    let said = lab.ok("m1", "swarm init")?;
    ensure!(said.contains(" [fd66::1]:2377"), "{said}");
    let token = lab.ok("m1", "swarm join-token -q worker")?;
    lab.ok("w1", &format!("swarm join --token {token} fd66::1"))?;
    ensure!(node_address(&lab, "w1")? == "fd66::2");

    // The worker has to load the image from the manager.
    lab.service("m1", "web", "--mode global -p 8080:80", &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "2/2")?;
    let serves = |addr: &str| {
        until(30, "the mesh leads to both tasks", || {
            let pages = (0..2).map(|_| fetch(&lab, "w2", &format!("http://[{addr}]:8080/")));
            let pages: BTreeSet<_> = pages.collect::<Result<_, _>>()?;
            ensure!(pages.len() == 2, "{pages:?}");
            Ok(())
        })
    };
    serves("fd66::2")?;

    let renumber = "ip address add fd66::22/64 dev eth0 nodad; ip address del fd66::2/64 dev eth0";
    shell(&lab, "w1", renumber)?;
    until(30, "the worker has its new address", || {
        let shown = lab.ok("m1", "node inspect w1 --format {{.Status.Addr}}")?;
        ensure!(shown == "fd66::22", "{shown}");
        Ok(())
    })?;
    serves("fd66::22")?;

    lab.ok(
        "w2",
        &format!("swarm join --data-path-addr eth0 --token {token} [fd66::1]:2377"),
    )?;
    until(40, "node ls names the mixed families", || {
        let table = lab.own_cli("m1", "node ls")?.ok()?;
        ensure!(
            table.contains("one side uses IPv4 and the other IPv6"),
            "{table}"
        );
        Ok(())
    })?;
    lab.down()
}
