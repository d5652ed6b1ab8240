//! Tests that a node restores packet filter rules that another program has deleted.

use anyhow::ensure;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch, node_address};

#[test]
fn deleted_packet_filter_rules_are_restored() -> anyhow::Result<()> {
    let lab = Lab::up("flush", 1, 2)?;
    let hosts = ["m1", "w1", "w2"];
    lab.load_image(&hosts)?;
    lab.ok("m1", "network create -d overlay app")?;
    lab.service(
        "m1",
        "web",
        "--replicas 2 -p 8080:80 --network app",
        &["sh", "-c", PAGE],
    )?;
    lab.service(
        "m1",
        "client",
        "--mode global --network app",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "web", "2/2")?;
    converged(&lab, "m1", "client", "3/3")?;
    let url = format!("http://{}:8080/", node_address(&lab, "w1")?);
    let client = lab.ok(
        "w1",
        "ps -q --filter label=com.docker.swarm.service.name=client",
    )?;
    let pid = lab.ok(
        "w1",
        &format!("inspect --format {{{{.State.Pid}}}} {client}"),
    )?;
    let through_mesh = || fetch(&lab, "m1", &url).map(drop);
    let inside = || {
        let get = "timeout 2 wget -q -O - http://web/";
        lab.docker("w1", &["exec", &client, "sh", "-c", get])?
            .ok()
            .map(drop)
    };
    until(
        10,
        "the page is available through the routing mesh",
        through_mesh,
    )?;
    until(
        10,
        "the page is available through the virtual address",
        inside,
    )?;

    // Delete the rules of the node.
    lab.on("w1", &["nft", "flush", "ruleset"])?.ok()?;
    let took = until(10, "the routing mesh works again", || {
        ensure!(
            !lab.on("w1", &["nft", "list", "ruleset"])?.ok()?.is_empty(),
            "no rule yet"
        );
        through_mesh()
    })?;
    eprintln!("the rules of the node were restored after {took:?}");

    // Delete the rules in the network namespace of a container.
    let in_sandbox = |words: &[&str]| {
        let mut all = vec!["nsenter", "-t", pid.as_str(), "-n", "nft"];
        all.extend(words);
        lab.on("w1", &all)?.ok()
    };
    in_sandbox(&["flush", "ruleset"])?;
    let took = until(10, "the virtual address works again", || {
        ensure!(!in_sandbox(&["list", "ruleset"])?.is_empty(), "no rule yet");
        inside()
    })?;
    eprintln!("the rules of the container were restored after {took:?}");
    lab.down()
}
