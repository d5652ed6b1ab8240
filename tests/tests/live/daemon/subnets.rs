//! Tests of subnets that another program on the host uses too.

use anyhow::ensure;

use super::host::Host;
use super::{fetch, live, until};

#[test]
fn a_network_leaves_a_subnet_that_was_taken_while_the_daemon_was_stopped() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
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
