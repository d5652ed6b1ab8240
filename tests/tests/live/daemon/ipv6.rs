//! Tests bridge networks with IPv6.

use anyhow::ensure;

use super::host::{Daemon, Host};
use super::until;

/// Answers on the ports 80 and 81 with the address of the client.
const SERVER: &str = "mkdir /cgi-bin; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' >/cgi-bin/peer; \
    chmod +x /cgi-bin/peer; httpd -p 81; exec httpd -f";
const MODE: &str = "-o com.docker.network.bridge.gateway_mode_ipv6";

/// Starts a container with [`SERVER`].
fn serve(daemon: &Daemon<'_>, name: &str, flags: &str) -> anyhow::Result<()> {
    let flags = format!("-d --stop-signal KILL --name {name} {flags}");
    daemon.script(&flags, SERVER).map(drop)
}

/// Returns the address that the server at `target` sees for the container `client`.
fn seen(daemon: &Daemon<'_>, client: &str, target: &str) -> anyhow::Result<String> {
    daemon.line(&format!(
        "exec {client} timeout 1 wget -qO- http://{target}/cgi-bin/peer"
    ))
}

fn expect(daemon: &Daemon<'_>, client: &str, target: &str, address: &str) -> anyhow::Result<()> {
    until(10, &format!("{target} sees {client} as {address}"), || {
        let found = seen(daemon, client, target)?;
        ensure!(found == format!("[{address}]"), "{found}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn ipv6_is_translated_routed_and_isolated_as_its_network_says() -> anyhow::Result<()> {
    let host = Host::new("modes6")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    shell("echo 0 >/proc/sys/net/ipv6/conf/all/forwarding")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;

    // Another machine has a route to all networks of the host.
    serve(&daemon, "far", "--network none")?;
    let far = daemon.line("inspect -f {{.State.Pid}} far")?;
    let far = format!("nsenter --target {far} --net");
    shell(&format!(
        "{far} ip link add far up type veth peer name near netns $$
        {far} sh -c 'echo 0 >/proc/sys/net/ipv6/conf/far/disable_ipv6'
        ip link set near up; ip address add fd01::1/64 dev near nodad
        {far} ip address add fd01::2/64 dev far nodad; {far} ip route add fd02::/16 via fd01::1"
    ))?;
    let settings =
        || shell("cd /proc/sys/net/ipv6/conf; echo $(cat all/forwarding near/accept_ra)");
    ensure!(settings()? == "0 1", "no network needs forwarding");

    for (number, name, flags) in [
        (1, "nat", String::new()),
        (2, "routed", format!("{MODE}=routed --ipv4=false")),
        (3, "open", format!("{MODE}=nat-unprotected")),
        (4, "closed", format!("{MODE}=isolated --internal")),
    ] {
        daemon.line(&format!(
            "network create --ipv6 --subnet fd02:{number}::/64 {flags} {name}"
        ))?;
        serve(
            &daemon,
            name,
            &format!("--network {name} --ip6 fd02:{number}::80 -p 808{number}:80"),
        )?;
    }
    ensure!(settings()? == "1 2");
    ensure!(shell("nft list chain ip6 filter FORWARD")?.contains("policy drop"));

    for (client, target, address) in [
        ("far", "[fd01::1]:8081", "fd01::2"),
        ("far", "[fd02:2::80]", "fd01::2"),
        ("far", "[fd02:3::80]:81", "fd01::2"),
        ("nat", "[fd01::2]", "fd01::1"),
        ("nat", "[fd01::1]:8081", "fd02:1::1"),
        ("routed", "[fd01::2]", "fd02:2::80"),
    ] {
        expect(&daemon, client, target, address)?;
    }
    ensure!(shell("curl -gsS http://[::1]:8081/cgi-bin/peer")? == "[fd02:1::1]");

    let closed = [
        ("far", "[fd02:1::80]"),
        ("far", "[fd02:2::80]:81"),
        ("far", "[fd01::1]:8082"),
        ("far", "[fd02:4::80]"),
        ("nat", "[fd02:3::80]"),
        ("open", "[fd02:1::80]"),
        ("closed", "[fd02:4::1]:8081"),
    ];
    std::thread::scope(|scope| {
        let daemon = &daemon;
        for (client, target) in closed {
            scope.spawn(move || {
                assert!(
                    seen(daemon, client, target).is_err(),
                    "{client} reaches {target}"
                )
            });
        }
    });
    daemon.line("rm -f far nat routed open closed")?;
    daemon.stop()
}

#[test]
fn ipv6_addresses_have_names_and_outlast_restarts_and_damage() -> anyhow::Result<()> {
    let host = Host::new("names6")?;
    let options = ["--ipv6", "--fixed-cidr-v6=fd03::/64"];
    let daemon = host.start("a", &options)?;
    daemon.load_image()?;
    serve(&daemon, "plain", "--add-host up:host-gateway")?;
    let hosts = daemon.line("exec plain cat /etc/hosts")?;
    ensure!(
        hosts.contains("fd03::1\tup\n") && hosts.contains("fd03::2\t"),
        "{hosts}"
    );

    daemon.line("network create --ipv6 --ipv4=false -o com.docker.network.bridge.name=six six")?;
    serve(&daemon, "web", "--network six -p 8080:80")?;
    daemon.line("network connect six plain")?;
    let gateway =
        daemon.line("network inspect -f {{range(.IPAM.Config)}}{{.Gateway}}{{end}} six")?;
    let prefix = gateway.trim_end_matches('1');
    ensure!(
        prefix.starts_with("fd") && prefix.ends_with("::"),
        "{gateway}"
    );
    expect(&daemon, "plain", "web", &format!("{prefix}3"))?;
    let name = daemon.line(&format!("exec plain nslookup {prefix}2"))?;
    ensure!(name.contains("web.six"), "{name}");

    daemon.stop()?;
    let daemon = host.start("a", &options)?;
    let damage = "ip -6 address flush dev six scope global; nft flush ruleset";
    host.run(&["sh", "-ec", damage])?.ok()?;
    expect(&daemon, "plain", "[fd03::1]:8080", &gateway)?;
    // The companion relays IPv4 clients to a container that has only IPv6.
    let page = host
        .run(&["curl", "-sS", "127.0.0.1:8080/cgi-bin/peer"])?
        .ok()?;
    ensure!(page == format!("[{gateway}]"), "{page}");

    daemon.line("network disconnect bridge plain")?;
    let routes = daemon.line("exec plain ip -6 route")?;
    ensure!(
        routes.contains(&format!("default via {gateway}")),
        "{routes}"
    );
    daemon.line("rm -f plain web")?;
    daemon.stop()
}
