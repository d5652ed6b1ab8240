//! Tests of plain containers on a node that leaves its cluster.

use anyhow::ensure;

use super::host::Host;

#[test]
fn containers_restart_without_the_overlays_of_a_former_cluster() -> anyhow::Result<()> {
    let host = Host::new("left")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;

    daemon.line("swarm init --advertise-addr 127.0.0.1")?;
    let id = daemon.line("network create -d overlay --attachable app")?;
    for (name, network) in [
        ("only", "app"),
        ("by-id", &id),
        ("both", "bridge"),
        ("stopped", "app"),
    ] {
        daemon.line(&format!(
            "run -d --name {name} --network {network} --stop-signal KILL IMAGE sleep 999"
        ))?;
    }
    daemon.line("network connect app both")?;
    daemon.line("stop stopped")?;
    daemon.line("swarm leave --force")?;

    let format = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}";
    for (name, networks) in [("only", ""), ("by-id", ""), ("both", "bridge")] {
        ensure!(
            daemon.ok(&["inspect", "-f", format, name])? == networks,
            "{name}"
        );
        daemon.ok(&["restart", name])?;
    }

    let cure = "network disconnect app stopped";
    let said = daemon.docker(&["start", "stopped"])?.refused()?;
    ensure!(said.contains(cure), "{said}");
    daemon.line(cure)?;
    daemon.line("start stopped")?;
    daemon.line("rm -f only by-id both stopped")?;
    daemon.stop()
}
