//! The commands that reach into the containers of a service: exec, cp, port and top.

use std::net::SocketAddr;

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::status_of;
use shoal_render::{output, table, terminal};

use super::Compose;
use crate::commands::container::{copy, exec};
use crate::parse::flags::Switch as _;

// The flags that `exec` and `run` share. Unlike `shoal exec`, both are interactive by default.
#[derive(Debug, Args)]
pub(super) struct ProcessFlags {
    /// Run the command in the background
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Set environment variables
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(super) env: Vec<String>,
    /// Pass standard input to the command (default: true)
    #[arg(short, long, true_or_false())]
    interactive: Option<bool>,
    /// Allocate no pseudo-TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Allocate a pseudo-TTY if input and output are terminals (default: true)
    #[arg(short, long, true_or_false())]
    tty: Option<bool>,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long)]
    pub(super) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIR")]
    pub(super) workdir: Option<String>,
}

impl ProcessFlags {
    pub(super) fn is_interactive(&self) -> bool {
        self.interactive.unwrap_or(true)
    }

    pub(super) fn has_tty(&self) -> bool {
        let is_possible = terminal::stdin_is_terminal() && terminal::stdout_is_terminal();
        is_possible && !self.no_tty && self.tty.unwrap_or(true)
    }

    /// Gives each `--env NAME` the value that the project has for it, for example from `.env`.
    pub(super) fn resolve(&mut self, project: &shoal_compose::Project) {
        for entry in &mut self.env {
            if let Some(value) = project.environment.get(entry) {
                *entry = format!("{entry}={value}");
            }
        }
    }
}

/// Execute a command in a running container of a service
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal compose exec [OPTIONS] SERVICE COMMAND [ARG...]",
    after_help = "Example:
  shoal compose exec db psql -U postgres"
)]
pub(super) struct ExecArgs {
    #[command(flatten)]
    process: ProcessFlags,
    /// Number of the replica (default: the first that runs)
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// Service, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_name = "SERVICE")]
    command: Vec<String>,
}

impl ExecArgs {
    pub(super) async fn run(mut self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let target = self.command.first_mut().context("no service is named")?;
        let scope = compose.scope(std::slice::from_ref(target)).await?;
        let container = scope.replica(target, self.index)?;
        if !container.is_running() {
            bail!("service {target:?} is not running");
        }
        target.clone_from(&container.id);
        if let Some(project) = &scope.project {
            self.process.resolve(project);
        }

        let exec = exec::ExecArgs {
            interactive: self.process.is_interactive(),
            tty: self.process.has_tty(),
            detach: self.process.detach,
            detach_keys: None,
            env: self.process.env,
            env_file: Vec::new(),
            privileged: self.privileged,
            user: self.process.user,
            workdir: self.process.workdir,
            command: self.command,
        };
        exec.run(compose.context).await
    }
}

/// Copy files into all containers of a service, or out of one
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal compose cp web:/etc/nginx/nginx.conf .
  shoal compose cp site/. web:/usr/share/nginx/html")]
pub(super) struct CopyArgs {
    /// Also copy into the containers of 'compose run'
    #[arg(long)]
    all: bool,
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    archive: bool,
    /// Always follow symbolic links in the source
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Number of the replica
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    /// Source: SERVICE:PATH, a local path, or - for STDIN
    source: String,
    /// Destination: SERVICE:PATH, a local path, or - for STDOUT
    destination: String,
}

impl CopyArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let from = copy::in_container(&self.source);
        let to = copy::in_container(&self.destination);
        let (service, path) = from
            .xor(to)
            .context("exactly one path must be SERVICE:PATH")?;

        let scope = compose.scope(&[service.to_owned()]).await?;
        let mut containers = Vec::from_iter(&scope.containers);
        containers.retain(|one| self.all || !one.is_one_off);
        if from.is_some() || self.index.is_some() || containers.is_empty() {
            containers = vec![scope.replica(service, self.index)?];
        }
        if self.source == "-" && containers.len() > 1 {
            bail!("standard input can go to only one container of {service}: add --index");
        }

        for container in containers {
            let inside = format!("{}:{path}", container.name);
            let (source, destination) = match from {
                Some(_) => (inside, self.destination.clone()),
                None => (self.source.clone(), inside),
            };
            let copy = copy::CopyArgs {
                archive: self.archive,
                follow_link: self.follow_link,
                quiet: compose.is_quiet,
                source,
                destination,
            };
            copy.run(compose.context).await?;
        }
        Ok(())
    }
}

/// Print the address at which a port of a service is published
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose port web 80")]
pub(super) struct PortArgs {
    /// Number of the replica (default: the first that runs)
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    /// Protocol of the port (tcp, udp, sctp)
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    protocol: String,
    /// Service
    service: String,
    /// Port in the container
    port: u16,
}

impl PortArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(std::slice::from_ref(&self.service)).await?;
        let container = scope.replica(&self.service, self.index)?;

        let ports = container.summary.items("Ports").iter();
        let addresses = ports
            .filter(|port| port["PrivatePort"] == self.port && port["Type"] == self.protocol)
            .filter_map(published_address);
        // Scripts expect one line, and IPv4 sorts first.
        match addresses.min() {
            Some(address) => output::line(address.to_string()),
            None => bail!(
                "{} does not publish the port {}/{}",
                container.name,
                self.port,
                self.protocol
            ),
        }
    }
}

fn published_address(port: &serde_json::Value) -> Option<SocketAddr> {
    let number = port["PublicPort"].as_u64()?.try_into().ok()?;
    Some(SocketAddr::new(port.text("IP").parse().ok()?, number))
}

/// Display the running processes of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose top web")]
pub(super) struct TopArgs {
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl TopArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        let mut lines = Vec::new();
        for container in scope.containers.iter().filter(|one| one.is_running()) {
            let path = format!("/containers/{}/top", container.id);
            let answer = match compose.context.client.fetch(path).await {
                // The container has just exited, or waits for its restart.
                Err(error) if matches!(status_of(&error), Some(404 | 409)) => continue,
                answer => answer?,
            };

            if lines.is_empty() {
                lines.push(format!("SERVICE\t#\t{}", answer.texts("Titles").join("\t")));
            }
            for process in answer.items("Processes") {
                let cells = table::line(&process.texts(""));
                lines.push(format!(
                    "{}\t{}\t{cells}",
                    container.service, container.number
                ));
            }
        }
        output::text(table::align_with(&lines.join("\n"), 0))
    }
}
