//! The `compose` command: a project as plain containers on one machine.
//!
//! `shoal_compose::machine` decides what a project needs, and the modules here send the requests.
//! `converge.rs` has the steps of `up`, and `scope.rs` finds the containers for the other commands.

mod access;
pub(crate) mod build;
mod config;
mod control;
mod converge;
mod create;
mod down;
mod foreground;
mod hooks;
mod images;
mod lifecycle;
mod list;
mod logs;
mod monitor;
mod namesakes;
mod order;
mod resources;
mod run;
mod scope;
mod start;
mod transfer;
mod up;
mod watch;

use std::num::NonZeroU16;

use clap::{Args, Subcommand};
use futures::FutureExt as _;
use shoal_cli_client::Endpoint;
use shoal_cli_client::context::Context;
use shoal_compose::Project;
use shoal_compose::machine::TARGET;
use shoal_render::output;
use tokio::sync::Semaphore;

use crate::commands::project::{self, ProjectFlags};

/// Default number of containers that are changed at the same time.
const PARALLEL: u16 = 64;
/// By default, sshd begins to drop connections when ten of them wait for their login.
const PARALLEL_OVER_SSH: u16 = 8;

/// Run the services of a Compose file on one machine
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose up -d
  shoal compose -f compose.yaml -f test.yaml -p test up --exit-code-from tests
  shoal compose down")]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    flags: ProjectFlags,
    /// Number of containers to change at the same time; -1 selects the default of 64, or 8 over SSH
    #[arg(long, value_name = "N", env = "COMPOSE_PARALLEL_LIMIT")]
    parallel: Option<i16>,
    /// Print a line for each change (auto, tty, plain), or none (quiet)
    #[arg(long, value_name = "MODE", value_parser = ["auto", "tty", "plain", "quiet"])]
    progress: Option<String>,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    Build(build::BuildArgs),
    Config(config::ConfigArgs),
    Cp(access::CopyArgs),
    Create(up::CreateArgs),
    Down(down::DownArgs),
    Exec(access::ExecArgs),
    Kill(lifecycle::KillArgs),
    Logs(logs::LogsArgs),
    Ls(list::LsArgs),
    /// Pause the containers of services
    Pause(lifecycle::PauseArgs),
    Port(access::PortArgs),
    Ps(list::PsArgs),
    Pull(transfer::PullArgs),
    Push(transfer::PushArgs),
    Restart(lifecycle::RestartArgs),
    Rm(down::RmArgs),
    Run(Box<run::RunArgs>),
    Scale(up::ScaleArgs),
    Start(lifecycle::StartArgs),
    Stop(lifecycle::StopArgs),
    Top(access::TopArgs),
    /// Unpause the containers of services
    Unpause(lifecycle::PauseArgs),
    Up(Box<up::UpArgs>),
    Wait(lifecycle::WaitArgs),
    Watch(watch::WatchArgs),
}

impl ComposeArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let default = match context.client.endpoint() {
            Endpoint::Ssh(_) => PARALLEL_OVER_SSH,
            _ => PARALLEL,
        };
        let limit = self
            .parallel
            .and_then(|limit| NonZeroU16::new(limit.try_into().ok()?));
        let compose = &Compose {
            context,
            flags: self.flags,
            permits: Semaphore::new(limit.map_or(default, NonZeroU16::get).into()),
            is_quiet: self.progress.as_deref() == Some("quiet")
                || matches!(&self.command, ComposeCommand::Run(args) if args.quiet),
        };

        let command = match self.command {
            ComposeCommand::Build(args) => args.run(compose).boxed_local(),
            ComposeCommand::Config(args) => args.run(compose).boxed_local(),
            ComposeCommand::Cp(args) => args.run(compose).boxed_local(),
            ComposeCommand::Create(args) => args.run(compose).boxed_local(),
            ComposeCommand::Down(args) => args.run(compose).boxed_local(),
            ComposeCommand::Exec(args) => args.run(compose).boxed_local(),
            ComposeCommand::Kill(args) => args.run(compose).boxed_local(),
            ComposeCommand::Logs(args) => args.run(compose).boxed_local(),
            ComposeCommand::Ls(args) => args.run(compose).boxed_local(),
            ComposeCommand::Pause(args) => args.pause(compose).boxed_local(),
            ComposeCommand::Port(args) => args.run(compose).boxed_local(),
            ComposeCommand::Ps(args) => args.run(compose).boxed_local(),
            ComposeCommand::Pull(args) => args.run(compose).boxed_local(),
            ComposeCommand::Push(args) => args.run(compose).boxed_local(),
            ComposeCommand::Restart(args) => args.run(compose).boxed_local(),
            ComposeCommand::Rm(args) => args.run(compose).boxed_local(),
            ComposeCommand::Run(args) => args.run(compose).boxed_local(),
            ComposeCommand::Scale(args) => args.run(compose).boxed_local(),
            ComposeCommand::Start(args) => args.run(compose).boxed_local(),
            ComposeCommand::Stop(args) => args.run(compose).boxed_local(),
            ComposeCommand::Top(args) => args.run(compose).boxed_local(),
            ComposeCommand::Unpause(args) => args.unpause(compose).boxed_local(),
            ComposeCommand::Up(args) => args.run(compose).boxed_local(),
            ComposeCommand::Wait(args) => args.run(compose).boxed_local(),
            ComposeCommand::Watch(args) => args.run(compose).boxed_local(),
        };
        command.await
    }
}

/// The context of a subcommand.
#[derive(Debug)]
pub(crate) struct Compose<'a> {
    context: &'a Context,
    flags: ProjectFlags,
    /// A request that changes a container holds one permit.
    permits: Semaphore,
    is_quiet: bool,
}

impl Compose<'_> {
    /// Loads the project, and reports the keys that one machine does not apply. `services` must
    /// exist, and their profiles are enabled.
    fn project(&self, services: &[String]) -> anyhow::Result<Project> {
        let project = self.load(services)?;
        project::warn(&TARGET.check(&project)?);
        Ok(project)
    }

    /// Loads the project for a command that creates no container.
    fn load(&self, services: &[String]) -> anyhow::Result<Project> {
        let mut options = self.flags.options()?;
        options.services = services.to_vec();
        project::load(&options)
    }

    /// Prints a line such as `Container shop-web-1 Started` on standard error.
    fn report(&self, kind: &str, name: &str, state: &str) {
        if !self.is_quiet {
            output::note(format!("{kind} {name} {state}"));
        }
    }
}
