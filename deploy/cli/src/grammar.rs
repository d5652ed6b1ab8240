//! The top-level commands and the text of `shoal --help`.

use clap::{Command, Parser, Subcommand};
use shoal_cli_client::Scope;

use crate::Grammar;
use crate::commands::advisory::AdvisoryArgs;
use crate::commands::audit::AuditArgs;
use crate::commands::builder::BuilderArgs;
use crate::commands::checkpoint::CheckpointArgs;
use crate::commands::compose::ComposeArgs;
use crate::commands::container::{
    ContainerArgs, ContainerCommand, copy, exec, files, lifecycle, list, run, stats, view,
};
use crate::commands::contexts::ContextArgs;
use crate::commands::dashboard::DashboardArgs;
use crate::commands::doctor::DoctorArgs;
use crate::commands::image_build::BuildArgs;
use crate::commands::machine::MachineArgs;
use crate::commands::notify::NotifyArgs;
use crate::commands::payload::{Kind, PayloadArgs};
use crate::commands::problems::ProblemsArgs;
use crate::commands::refused::{self, RefusedArgs};
use crate::commands::route::RouteArgs;
use crate::commands::stack::StackArgs;
use crate::commands::user::UserArgs;
use crate::commands::{
    backup, completion, image, login, logout, manifest, manual, network, node, service, swarm,
    system, volume,
};
use crate::parse::host::{HostFlags, config_folder};

/// A container platform: run containers on one machine and services on a cluster
#[derive(Debug, Parser)]
#[command(
    name = "shoal",
    version,
    disable_help_subcommand = true,
    infer_long_args = false,
    args_override_self = true,
    max_term_width = 100
)]
pub(crate) struct Cli {
    #[command(flatten)]
    host: HostFlags,
    /// Folder with the client's configuration: logins for registries, contexts and certificates [env:
    /// DOCKER_CONFIG] [default: ~/.docker]
    #[arg(long, value_name = "FOLDER")]
    config: Option<std::path::PathBuf>,
    /// Accepted for scripts that were written for docker
    #[arg(short = 'D', long = "debug", hide = true)]
    _debug: bool,
    /// Accepted for scripts that were written for docker
    #[arg(short = 'l', long = "log-level", hide = true, value_name = "LEVEL")]
    _log_level: Option<String>,
    #[command(subcommand)]
    command: TopCommand,
}

#[derive(Debug, Subcommand)]
enum TopCommand {
    Advisory(AdvisoryArgs),
    Attach(run::AttachArgs),
    Audit(AuditArgs),
    Checkpoint(CheckpointArgs),
    Commit(files::CommitArgs),
    Completion(completion::CompletionArgs),
    /// Manage configs: configuration files for services
    #[command(after_help = "Example:
  shoal config create site nginx.conf
  shoal service create --config source=site,target=/etc/nginx/nginx.conf nginx")]
    Config(PayloadArgs),
    Container(ContainerArgs),
    Context(ContextArgs),
    Cp(copy::CopyArgs),
    Create(Box<run::CreateArgs>),
    Dashboard(DashboardArgs),
    Diff(files::DiffArgs),
    Doctor(DoctorArgs),
    Events(system::EventsArgs),
    Exec(exec::ExecArgs),
    Export(files::ExportArgs),
    History(image::HistoryArgs),
    Image(image::ImageArgs),
    Images(image::ListArgs),
    Import(image::ImportArgs),
    Info(system::InfoArgs),
    Inspect(system::InspectArgs),
    Kill(lifecycle::KillArgs),
    Load(image::LoadArgs),
    Login(login::LoginArgs),
    Logout(logout::LogoutArgs),
    Logs(view::LogsArgs),
    Machine(MachineArgs),
    Man(manual::ManualArgs),
    Manifest(manifest::ManifestArgs),
    Network(network::NetworkArgs),
    Node(node::NodeArgs),
    Notify(NotifyArgs),
    /// Pause all processes within one or more containers
    Pause(lifecycle::NamesArgs),
    Port(view::PortArgs),
    Problems(ProblemsArgs),
    Ps(list::ListArgs),
    Pull(image::PullArgs),
    Push(image::PushArgs),
    Rename(lifecycle::RenameArgs),
    /// Restart one or more containers
    #[command(after_help = "Example:\n  shoal restart -t 30 web")]
    Restart(lifecycle::StopArgs),
    Rm(lifecycle::RmArgs),
    Rmi(image::RmArgs),
    Route(RouteArgs),
    Run(Box<run::RunArgs>),
    Save(image::SaveArgs),
    /// Manage secrets: sensitive data that only selected services can read
    #[command(after_help = "Example:
  printf 's3cret' | shoal secret create db-password -
  shoal service create --secret db-password web")]
    Secret(PayloadArgs),
    Service(service::ServiceArgs),
    Start(run::StartArgs),
    Stats(stats::StatsArgs),
    Stop(lifecycle::StopArgs),
    Swarm(swarm::SwarmArgs),
    System(system::SystemArgs),
    Tag(image::TagArgs),
    Top(view::TopArgs),
    /// Unpause all processes within one or more containers
    Unpause(lifecycle::NamesArgs),
    Update(lifecycle::UpdateArgs),
    User(UserArgs),
    Version(system::VersionArgs),
    Volume(volume::VolumeArgs),
    Backup(backup::BackupArgs),
    /// Block until one or more containers stop, then print their exit codes
    #[command(after_help = "Example:\n  shoal wait web")]
    Wait(lifecycle::NamesArgs),
    Build(Box<BuildArgs>),
    #[command(alias = "buildx")]
    Builder(BuilderArgs),
    /// Manage plugins (not supported)
    #[command(hide = true)]
    Plugin(RefusedArgs),
    Search(image::SearchArgs),
    Compose(Box<ComposeArgs>),
    Stack(Box<StackArgs>),
    /// Manage trust on images (not supported)
    #[command(hide = true)]
    Trust(RefusedArgs),
}

impl Cli {
    /// Runs the command.
    pub(super) async fn run(self, grammar: Grammar, scope: Scope) -> anyhow::Result<()> {
        let folder = config_folder(self.config);
        // These commands need no daemon, so they also work if the selected context is missing.
        let command = match self.command {
            TopCommand::Completion(args) => return args.run(grammar.command()).await,
            TopCommand::Context(args) => return args.run(&self.host, &folder),
            TopCommand::Machine(args) => {
                return Box::pin(args.run(&self.host, &folder, grammar.own)).await;
            }
            TopCommand::Man(args) => return args.run(grammar.command()),
            command => command,
        };

        let context = &self.host.context(&folder, scope)?;
        match command {
            TopCommand::Advisory(args) => args.run(context).await,
            TopCommand::Audit(args) => args.run(context).await,
            TopCommand::Checkpoint(args) => args.run(context).await,
            TopCommand::Config(args) => args.run(context, Kind::Config).await,
            TopCommand::Secret(args) => args.run(context, Kind::Secret).await,
            TopCommand::Container(args) => args.run(context).await,
            TopCommand::Dashboard(args) => {
                args.run(context, self.host.context_name(&folder)?).await
            }
            TopCommand::Doctor(args) => args.run(context, grammar.examine).await,
            TopCommand::Events(args) => args.run(context).await,
            TopCommand::History(args) => args.run(context).await,
            TopCommand::Image(args) => args.run(context).await,
            TopCommand::Images(args) => args.run(context).await,
            TopCommand::Import(args) => args.run(context).await,
            TopCommand::Info(args) => args.run(context).await,
            TopCommand::Inspect(args) => args.run(context).await,
            TopCommand::Load(args) => args.run(context).await,
            TopCommand::Login(args) => args.run(context).await,
            TopCommand::Logout(args) => args.run(context).await,
            TopCommand::Manifest(args) => args.run(context).await,
            TopCommand::Network(args) => args.run(context).await,
            TopCommand::Node(args) => args.run(context).await,
            TopCommand::Pull(args) => args.run(context).await,
            TopCommand::Notify(args) => args.run(context).await,
            TopCommand::Problems(args) => args.run(context).await,
            TopCommand::Push(args) => args.run(context).await,
            TopCommand::Rmi(args) => args.run(context).await,
            TopCommand::Route(args) => args.run(context).await,
            TopCommand::Save(args) => args.run(context).await,
            TopCommand::Service(args) => args.run(context).await,
            TopCommand::Swarm(args) => args.run(context, grammar.own).await,
            TopCommand::System(args) => args.run(context).await,
            TopCommand::Tag(args) => args.run(context).await,
            TopCommand::User(args) => args.run(context).await,
            TopCommand::Version(args) => args.run(context).await,
            TopCommand::Backup(args) => args.run(context).await,
            TopCommand::Volume(args) => args.run(context).await,
            TopCommand::Build(args) => args.run(context).await,
            TopCommand::Builder(args) => args.run(context).await,
            TopCommand::Plugin(args) => args.run(refused::PLUGIN),
            TopCommand::Search(args) => args.run(context).await,
            TopCommand::Compose(args) => args.run(context).await,
            TopCommand::Stack(args) => Box::pin(args.run(context)).await,
            TopCommand::Trust(args) => args.run(refused::TRUST),
            command => command.on_container().run(context).await,
        }
    }
}

impl TopCommand {
    /// Returns the subcommand of `container` that this top-level command abbreviates: `run` is
    /// `container run`.
    fn on_container(self) -> ContainerCommand {
        match self {
            Self::Attach(args) => ContainerCommand::Attach(args),
            Self::Commit(args) => ContainerCommand::Commit(args),
            Self::Cp(args) => ContainerCommand::Cp(args),
            Self::Create(args) => ContainerCommand::Create(args),
            Self::Diff(args) => ContainerCommand::Diff(args),
            Self::Export(args) => ContainerCommand::Export(args),
            Self::Exec(args) => ContainerCommand::Exec(args),
            Self::Kill(args) => ContainerCommand::Kill(args),
            Self::Logs(args) => ContainerCommand::Logs(args),
            Self::Pause(args) => ContainerCommand::Pause(args),
            Self::Port(args) => ContainerCommand::Port(args),
            Self::Ps(args) => ContainerCommand::Ls(args),
            Self::Rename(args) => ContainerCommand::Rename(args),
            Self::Restart(args) => ContainerCommand::Restart(args),
            Self::Rm(args) => ContainerCommand::Rm(args),
            Self::Run(args) => ContainerCommand::Run(args),
            Self::Start(args) => ContainerCommand::Start(args),
            Self::Stats(args) => ContainerCommand::Stats(args),
            Self::Stop(args) => ContainerCommand::Stop(args),
            Self::Top(args) => ContainerCommand::Top(args),
            Self::Unpause(args) => ContainerCommand::Unpause(args),
            Self::Update(args) => ContainerCommand::Update(args),
            Self::Wait(args) => ContainerCommand::Wait(args),
            other => unreachable!("{other:?} is run above"),
        }
    }
}

/// Commands in the top-level help, grouped by task.
const OVERVIEW: [(&str, &[&str]); 5] = [
    (
        "Cluster",
        &[
            "swarm",
            "machine",
            "node",
            "service",
            "stack",
            "route",
            "secret",
            "config",
            "user",
            "audit",
            "problems",
            "notify",
            "dashboard",
        ],
    ),
    (
        "Containers",
        &[
            "run",
            "ps",
            "exec",
            "logs",
            "attach",
            "start",
            "stop",
            "restart",
            "kill",
            "rm",
            "cp",
            "stats",
            "top",
            "inspect",
            "container",
            "checkpoint",
            "compose",
        ],
    ),
    (
        "Images, networks, volumes",
        &[
            "build", "builder", "image", "images", "pull", "push", "login", "logout", "load",
            "import", "save", "tag", "rmi", "search", "manifest", "registry", "advisory",
            "network", "volume", "backup",
        ],
    ),
    (
        "This daemon",
        &["daemon", "doctor", "info", "version", "events", "system"],
    ),
    ("More", &["lab", "context", "completion"]),
];

/// Text before the groups of commands in the top-level help.
const OVERVIEW_START: &str = "\
A container platform: run containers on one machine and services on a cluster.

Usage: shoal [OPTIONS] COMMAND
";

/// Text after the groups of commands in the top-level help.
const OVERVIEW_END: &str = "
Short forms of 'shoal container' and 'shoal image' commands:
  commit, create, diff, export, history, pause, port, rename, unpause, update, wait

Options:
  -H, --host <HOST>  Daemon socket to connect to [env: SHOAL_HOST, DOCKER_HOST]
                     unix:///path, tcp://host:port or ssh://user@host
                     [default: unix:///run/shoal/shoal.sock]
  -c, --context <NAME>
                     Context to use [env: SHOAL_CONTEXT, DOCKER_CONTEXT]
      --config <FOLDER>
                     Folder with the client's configuration: logins for registries, contexts and
                     certificates [env: DOCKER_CONFIG] [default: ~/.docker]
      --tlsverify    Use TLS and verify the daemon's certificate [env: DOCKER_TLS_VERIFY]
      --tls          Use TLS without this check [env: DOCKER_TLS]
      --tlscacert, --tlscert, --tlskey <FILE>
                     Certificate of the authority, certificate and key of this client
                     [default: ca.pem, cert.pem, key.pem in DOCKER_CERT_PATH or ~/.docker]
  -h, --help         Print help
  -V, --version      Print version

First steps:
  shoal machine add root@a root@b root@c   Install Shoal on servers, and make a cluster
  shoal stack deploy -c compose.yaml shop  Build, deploy or update an application
  shoal dashboard                          See it in the browser

Run 'shoal COMMAND --help' for more information and examples.
";

/// Replaces clap's flat list of commands in the top-level help with the grouped list.
pub(super) fn with_overview(command: Command) -> Command {
    let mut text = String::from(OVERVIEW_START);
    for (title, names) in OVERVIEW {
        text.push_str(&format!("\n{title}:\n"));
        for name in names {
            let about = command
                .find_subcommand(name)
                .and_then(Command::get_about)
                .map(ToString::to_string);
            if let Some(about) = about {
                text.push_str(&format!("  {name:<12} {about}\n"));
            }
        }
    }

    text.push_str(OVERVIEW_END);
    command.override_help(text)
}
