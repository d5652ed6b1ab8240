//! Users of a lab's cluster.

use std::process::Command;

use anyhow::Context;

use crate::command::{CommandOutput, command, run_with_input};
use crate::lab::{Lab, binary};

/// Argument of `shoal lab up` that gives every daemon a listener for users.
pub const LISTENER: &str = "--daemon-argument=--users-addr=0.0.0.0:2376";

const CONTEXT: &str = "lab";

/// A user whose context is imported in a folder of its own. The folder is removed with the lab.
#[derive(Debug)]
pub struct User {
    /// The folder for `--config`.
    pub config: String,
    /// The file that `user create` has written.
    pub archive: String,
}

impl Lab {
    /// Starts a cluster as [`Lab::up`] does, whose managers accept users.
    pub fn up_for_users(name: &str, managers: u32, workers: u32) -> anyhow::Result<Self> {
        Self::up_with(name, managers, workers, &[LISTENER])
    }

    /// Creates a user whose context leads to `host`. `flags` is split at spaces, as in
    /// `--role deployer --stack shop`.
    pub fn user(&self, host: &str, name: &str, flags: &str) -> anyhow::Result<User> {
        let config = tempfile::tempdir_in(self.dir())?.keep();
        let config = config.display().to_string();
        let archive = format!("{config}/{name}.dockercontext");

        let create = format!("user create {name} -o {archive} {flags}");
        self.own_cli(host, &create)?.ok().context(create)?;

        let import = format!("--config {config} context import {CONTEXT} {archive}");
        self.own_cli(host, &import)?.ok().context(import)?;
        Ok(User { config, archive })
    }
}

impl User {
    /// Prepares a command of `program`, which is `docker` or [`binary`], with this user's context.
    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = command(program, &["--config", &self.config, "--context", CONTEXT]);
        command.args(args);
        command
    }

    /// Runs Shoal's command line. `line` is split at spaces.
    pub fn shoal(&self, line: &str) -> anyhow::Result<CommandOutput> {
        self.run(&binary(), line)
    }

    /// Runs the docker CLI. `line` is split at spaces.
    pub fn docker(&self, line: &str) -> anyhow::Result<CommandOutput> {
        self.run("docker", line)
    }

    fn run(&self, program: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let args = Vec::from_iter(line.split_whitespace());
        run_with_input(self.command(program, &args), b"")
    }
}
