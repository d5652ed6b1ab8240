//! `shoal lab`: a cluster of several hosts on one machine. Each host is a network namespace with
//! its own daemon. The hosts are connected by a switch, which is a bridge in a separate network
//! namespace. The quickstart, the tests and the benchmarks use labs.
//!
//! ## Design notes
//! - `up` creates only the parts that are missing. It can therefore be repeated to repair a lab or
//!   to add hosts.
//! - `down` does not rely on stored records. It finds the lab's processes, mounts, cgroups and
//!   links by namespace, cgroup and folder, removes them and then checks that none is left.
//! - Network links are created with the `ip` tool. This dependency is acceptable in a tool for
//!   development. The engine itself uses netlink instead.

mod agents;
mod cluster;
mod daemon;
mod down;
mod fake_agents;
mod layout;
mod leftovers;
mod namespace;
mod network;
mod process;
mod status;
mod tool;
mod up;

use clap::{Args, Subcommand};

use layout::Lab;
use shoal_render::exit::fail;
use shoal_render::output;

/// Run a cluster of several hosts on this machine, in network namespaces
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal lab up                             3 managers and 2 workers, joined to a cluster
  shoal lab status
  shoal lab run m1 -- shoal node ls
  shoal lab cut w1                         disconnect a host; 'mend' connects it again
  shoal lab kill -9 m1                     crash a daemon; 'start' starts it again
  shoal lab agents --count 1000            add 1000 simulated workers
  shoal lab down                           remove everything and check for leftovers")]
pub struct LabArgs {
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    Up(up::UpArgs),
    Down(down::DownArgs),
    Status(status::StatusArgs),
    Shell(ShellArgs),
    Run(RunArgs),
    Cut(HostsArgs),
    /// Connect hosts to the network again
    Mend(HostsArgs),
    Kill(KillArgs),
    /// Start the daemons of hosts where they are not running
    Start(HostsArgs),
    Agents(agents::AgentsArgs),
}

#[derive(Debug, Clone, Args)]
struct NameArgs {
    /// Name of the lab
    #[arg(long, default_value = "lab", value_parser = layout::lab_name)]
    name: String,
}

/// Open a shell on a host, in its network namespace and connected to its daemon
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal lab shell w1")]
struct ShellArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Host, such as m1 or w2
    host: String,
}

/// Run a command on a host, in its network namespace and connected to its daemon
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal lab run [OPTIONS] HOST [--] COMMAND [ARG...]",
    after_help = "Example:
  shoal lab run m1 -- shoal service ls
  shoal lab run w1 -- ip address"
)]
struct RunArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Host, such as m1 or w2, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_name = "HOST")]
    command: Vec<String>,
}

/// Disconnect hosts from the network; their daemons and containers keep running
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal lab cut w1 && sleep 5 && shoal lab mend w1")]
struct HostsArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Hosts
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
}

/// Stop the daemons of hosts; their containers keep running
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal lab kill -9 m1 && shoal lab start m1")]
struct KillArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Send SIGKILL instead of SIGTERM, as in a crash
    #[arg(short = '9', long = "crash")]
    crash: bool,
    /// Hosts
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
}

impl LabArgs {
    pub async fn run(self) -> anyhow::Result<()> {
        if !rustix::process::geteuid().is_root() {
            return Err(fail(
                1,
                "shoal lab creates network namespaces and cgroups: run it as root",
            ));
        }
        match self.command {
            LabCommand::Up(args) => args.run().await,
            LabCommand::Down(args) => args.run().await,
            LabCommand::Status(args) => args.run().await,
            LabCommand::Shell(args) => {
                let shell = std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned());
                enter(&Lab::load(&args.lab.name)?, &args.host, &[shell])
            }
            LabCommand::Run(args) => {
                let (host, command) = args
                    .command
                    .split_first()
                    .map_or(("", &[][..]), |(host, rest)| (host.as_str(), rest));
                let command = command.strip_prefix(&["--".to_owned()]).unwrap_or(command);
                enter(&Lab::load(&args.lab.name)?, host, command)
            }
            LabCommand::Cut(args) => args.each(|lab, host| network::set_cable(lab, host, false)),
            LabCommand::Mend(args) => args.each(|lab, host| network::set_cable(lab, host, true)),
            LabCommand::Kill(args) => args.run().await,
            LabCommand::Agents(args) => args.run().await,
            LabCommand::Start(args) => {
                let lab = Lab::load(&args.lab.name)?;
                for name in &args.hosts {
                    daemon::ensure(&lab, lab.host(name)?).await?;
                    output::line(name)?;
                }
                Ok(())
            }
        }
    }
}

impl HostsArgs {
    fn each(
        &self,
        action: impl Fn(&Lab, &layout::Host) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let lab = Lab::load(&self.lab.name)?;
        for name in &self.hosts {
            action(&lab, lab.host(name)?)?;
            output::line(name)?;
        }
        Ok(())
    }
}

impl KillArgs {
    async fn run(self) -> anyhow::Result<()> {
        let lab = Lab::load(&self.lab.name)?;
        // Signal all daemons before waiting for the first one: this simulates a power failure that
        // stops all nodes at once.
        let hosts = self
            .hosts
            .iter()
            .map(|name| lab.host(name))
            .collect::<anyhow::Result<Vec<_>>>()?;
        for host in &hosts {
            daemon::signal(&lab, host, self.crash)?;
        }
        for host in hosts {
            daemon::wait_until_gone(&lab, host).await?;
            output::line(&host.name)?;
        }
        Ok(())
    }
}

/// Replaces this process by a command on a host.
fn enter(lab: &Lab, host: &str, command: &[String]) -> anyhow::Result<()> {
    let host = lab.host(host)?;
    namespace::enter(&lab.namespace(&host.name), Some(&lab.uts(&host.name)))?;
    let socket = format!("unix://{}", lab.socket(&host.name).display());
    let own_folder = std::env::current_exe()
        .ok()
        .and_then(|program| program.parent().map(|folder| folder.display().to_string()));
    let path = [
        own_folder.unwrap_or_default(),
        std::env::var("PATH").unwrap_or_default(),
    ]
    .join(":");
    let environment = [
        ("SHOAL_HOST", socket.as_str()),
        ("DOCKER_HOST", socket.as_str()),
        ("PATH", path.as_str()),
        ("SHOAL_LAB_HOST", host.name.as_str()),
    ];
    Err(tool::become_program(command, &environment))
}
