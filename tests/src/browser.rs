//! Runs the scripts in `deploy/dashboard/tests`, which use the dashboard in headless Chromium.

use std::process::Command;

use anyhow::Context;

use crate::command::{command, run_with_input};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/dashboard/tests");

/// Returns the output of a script. `client` is `shoal` with the flags that select a daemon.
pub fn run(script: &str, client: &Command) -> anyhow::Result<String> {
    let mut node = command("node", &[&format!("{SCRIPTS}/{script}")]);
    node.arg(client.get_program()).args(client.get_args());
    run_with_input(node, b"")?.ok().context(script.to_owned())
}
