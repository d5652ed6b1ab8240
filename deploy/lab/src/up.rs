//! The command `lab up`.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use rustix::fs::{FlockOperation, flock};

use super::layout::{self, Engine, Lab};
use super::{NameArgs, cluster, daemon, network};
use shoal_render::exit::fail;
use shoal_render::output;

/// Start a lab: hosts with a daemon each, connected by a switch and joined to a cluster
#[derive(Debug, Args)]
#[command(after_help = "Run the command again to repair the lab or to add hosts.

Example:
  shoal lab up --managers 3 --workers 2
  export SHOAL_HOST=unix:///run/shoal-lab/lab/m1.sock
  shoal node ls")]
pub(super) struct UpArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Number of managers
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(0..=80)
    )]
    managers: u8,
    /// Number of workers
    #[arg(
        long,
        value_name = "N",
        default_value_t = 2,
        value_parser = clap::value_parser!(u8).range(0..=140)
    )]
    workers: u8,
    /// Folder of the hosts' data and logs (default: /var/lib/shoal-lab/<name>)
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Start the daemons without creating a cluster
    #[arg(long)]
    no_cluster: bool,
    /// Daemon to run on the hosts (shoal or dockerd); dockerd is meant for comparisons
    #[arg(long, value_enum, default_value_t = Engine::Shoal)]
    engine: Engine,
    /// Path of the daemon's program (default: this program, or dockerd from PATH)
    #[arg(long)]
    program: Option<PathBuf>,
    /// Additional argument for every daemon, as in --daemon-argument=--debug; can be repeated
    #[arg(long, value_name = "ARGUMENT")]
    daemon_argument: Vec<String>,
}

impl UpArgs {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let lab = {
            let _lock = lock()?;
            let lab = self.plan()?;
            lab.save()?;
            network::ensure_switch(&lab).context("cannot create the switch")?;
            lab
        };
        output::line(format!(
            "switch: {}/24, this machine is {}",
            lab.gateway(),
            lab.root_address()
        ))?;
        for host in &lab.hosts {
            network::ensure_host(&lab, host)
                .with_context(|| format!("cannot create the network of host {}", host.name))?;
            daemon::start(&lab, host)?;
        }
        for host in &lab.hosts {
            daemon::ensure(&lab, host).await?;
            output::line(format!("{}: {} daemon up", host.name, host.address))?;
        }
        if self.no_cluster {
            return Ok(());
        }
        cluster::ensure(&lab).await?;
        let name = &lab.name;
        output::line(format!(
            "cluster ready: {} nodes\n\nConnect to it:\n  export SHOAL_HOST=unix://{}\n  shoal \
             node ls\n  shoal lab shell --name {name} {}\n  shoal lab down --name {name}",
            lab.hosts.len(),
            lab.socket(
                &lab.hosts
                    .first()
                    .map(|host| host.name.clone())
                    .unwrap_or_default()
            )
            .display(),
            lab.hosts
                .last()
                .map(|host| host.name.as_str())
                .unwrap_or_default(),
        ))
    }

    /// Returns the description of the lab to start or to extend. Fails if the lab is already
    /// running and the options would remove hosts or change the engine or the folder.
    fn plan(&self) -> anyhow::Result<Lab> {
        let name = &self.lab.name;
        let found = Lab::find(name)?;
        let subnet = found
            .as_ref()
            .map_or_else(network::free_subnet, |lab| Ok(lab.subnet))?;
        let dir = match &self.dir {
            Some(dir) => std::path::absolute(dir).context("cannot find the data folder")?,
            None => found
                .as_ref()
                .map_or_else(|| Lab::default_dir(name), |lab| lab.dir.clone()),
        };
        let program = match (&self.program, self.engine) {
            (Some(program), _) => {
                std::path::absolute(program).context("cannot find the daemons' program")?
            }
            (None, Engine::Shoal) => std::env::current_exe().context("cannot find this program")?,
            (None, Engine::Dockerd) => PathBuf::from("dockerd"),
        };
        let hosts = layout::hosts(subnet, self.managers, self.workers);
        if let Some(found) = &found {
            let kept = found.hosts.iter().all(|host| hosts.contains(host));
            if !kept || found.engine != self.engine || found.dir != dir {
                return Err(fail(
                    1,
                    format!(
                        "lab '{name}' is already running with other hosts or options ({} hosts, \
                         {}): remove it first with 'shoal lab down --name {name}'",
                        found.hosts.len(),
                        found.dir.display()
                    ),
                ));
            }
        }
        Ok(Lab {
            name: name.clone(),
            dir,
            subnet,
            engine: self.engine,
            program,
            daemon_arguments: self.daemon_argument.clone(),
            hosts,
        })
    }
}

/// Locks the list of labs until the returned file is dropped, so that two labs that start at the
/// same time do not choose the same subnet.
pub(crate) fn lock() -> anyhow::Result<std::fs::File> {
    // The folder of the labs cannot hold the lock, because it goes with the last lab.
    let file = std::fs::File::open("/run").context("cannot open /run")?;
    flock(&file, FlockOperation::LockExclusive).context("cannot lock /run")?;
    Ok(file)
}
