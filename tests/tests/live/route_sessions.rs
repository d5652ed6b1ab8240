//! A sticky route keeps the sessions of socket.io, on every node and while its service is scaled.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use shoal_tests::command::{run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers;
use shoal_tests::wait::until;

use crate::service::converged;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live/route_sessions");

#[test]
fn thirty_sessions_of_socket_io_outlast_scaling() -> anyhow::Result<()> {
    let library = std::env::var("SHOAL_SOCKET_IO")
        .context("SHOAL_SOCKET_IO is not set: use ./tests/run live")?;
    let lab = Lab::up("routes-sticky", 1, 1)?;
    let archive = servers::node()?;
    run_with_input(
        lab.docker_command("m1", &["import", "-", "chat:1"]),
        &archive,
    )?
    .ok()?;
    let create = format!(
        "service create -d --name web --init --replicas 3 --route http://chat.test:8080,sticky \
         --mount type=bind,src={library}/node_modules,dst=/node_modules,ro \
         --mount type=bind,src={SCRIPTS},dst=/app,ro chat:1 node /app/server.js"
    );
    lab.own_cli("m1", &create)?.ok()?;
    converged(&lab, "m1", "web", "3/3")?;

    let addresses = [lab.address("m1")?, lab.address("w1")?];
    for address in &addresses {
        let url = format!("http://{address}/socket.io/?EIO=4&transport=polling");
        // A task runs before it listens. Until then, all sessions would go to the others.
        let mut cookies = BTreeSet::new();
        until(60, &format!("{address} reaches all tasks"), || {
            let line = ["-fsSi", "-m5", "--noproxy", "*", "-HHost:chat.test", &url];
            let answer = run("curl", &line)?.ok()?;
            let cookie = answer.lines().find(|line| line.contains(" shoal-"));
            cookies.insert(cookie.context("no cookie")?.to_owned());
            ensure!(cookies.len() == 3, "only these have answered: {cookies:?}");
            Ok(())
        })?;
    }

    let clients = [
        &format!("NODE_PATH={library}/node_modules"),
        "node",
        &format!("{SCRIPTS}/clients.js"),
        &addresses.join(","),
        &binary(),
        &lab.socket("m1"),
    ];
    run("env", &clients)?.ok()?;
    lab.down()
}
