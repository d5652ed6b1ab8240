//! The hidden command `machine-step`, which `machine add` and `swarm upgrade` run as root on a machine. Clients of
//! other versions call it, so its arguments must stay.

mod package;
mod ports;
mod system;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use shoal_provision::layout::{
    FOLDER, GROUP, GUARD, GUARD_SETTINGS, NEW_PACKAGE, NEW_PROGRAM, OLD_PACKAGE, OLD_PROGRAM,
    PROGRAM, PROGRAM_LOCK,
};
use shoal_provision::upgrade::{GUARD_SCRIPT, Marker};
use shoal_render::output;
use strum::IntoEnumIterator;
use tokio::net::TcpStream;
use tokio::time::timeout;

use system::{put, put_program, run, systemctl};

const SERVICE: &str = include_str!("../systemd/shoal.service");
const SOCKET: &str = include_str!("../systemd/shoal.socket");
const GUARD_SERVICE: &str = include_str!("../systemd/shoal-guard.service");
const NEEDRESTART: &str = include_str!("../systemd/needrestart.conf");
const UNITS: &str = "/etc/systemd/system";
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// Do one step of 'machine add' or 'swarm upgrade' on this machine
#[derive(Debug, Args)]
pub(crate) struct StepArgs {
    #[command(subcommand)]
    step: Step,
}

#[derive(Debug, Subcommand)]
enum Step {
    /// Install the uploaded program with its units, and start it
    #[command(after_help = "Example:\n  shoal machine-step install --program /usr/local/bin/shoal")]
    Install(Place),
    /// Arm the guard, and restart the daemon with the uploaded program
    #[command(
        after_help = "Example:\n  shoal machine-step activate --patience 300 --program /usr/local/bin/shoal"
    )]
    Activate {
        /// Seconds after which the guard returns
        #[arg(long)]
        patience: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Print a line for each address that accepts no connection
    #[command(after_help = "Example:\n  shoal machine-step reach 192.0.2.1:2377")]
    Reach { addresses: Vec<String> },
    /// Listen at the cluster's ports until the input ends, and print the senders that were heard
    #[command(after_help = "Example:\n  shoal machine-step listen --tcp 7946 --udp 4789")]
    Listen(ports::Listen),
    /// Knock at the addresses in the input, and print those that accept no connection
    #[command(after_help = "Example:\n  shoal machine-step knock")]
    Knock,
}

#[derive(Debug, Args)]
struct Place {
    /// Path of the daemon's program
    #[arg(long)]
    program: PathBuf,
    /// dpkg owns the program
    #[arg(long)]
    package: bool,
}

impl StepArgs {
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        match self.step {
            Step::Install(place) => install(&place).await,
            Step::Activate { patience, place } => activate(&place, patience).await,
            Step::Reach { addresses } => reach(&addresses).await,
            Step::Listen(listen) => listen.run().await,
            Step::Knock => ports::knock().await,
        }
    }
}

async fn install(place: &Place) -> anyhow::Result<()> {
    let _lock = system::lock(PROGRAM_LOCK)?;
    replace(place).await?;

    // Units that the admin or a package has written stay.
    if systemctl(&["show", "--property=ExecStart", "--value", "shoal.service"])
        .await?
        .is_empty()
    {
        run("groupadd", &["--force", "--system", GROUP]).await?;
        let socket = SOCKET.replace("SocketMode=", &format!("SocketGroup={GROUP}\nSocketMode="));
        put(&Path::new(UNITS).join("shoal.socket"), &socket)?;
        let service = SERVICE.replace(PROGRAM, &place.program.to_string_lossy());
        put(&Path::new(UNITS).join("shoal.service"), &service)?;
    }

    systemctl(&["daemon-reload"]).await?;
    systemctl(&["enable", "shoal.socket", "shoal.service"]).await?;
    system::restart_daemon().await
}

async fn activate(place: &Place, patience_s: u64) -> anyhow::Result<()> {
    let _lock = system::lock(PROGRAM_LOCK)?;
    let path_of = |marker: Marker| Path::new(FOLDER).join(marker.into_str());
    let marker = Marker::iter().find(|marker| path_of(*marker).exists());
    if !marker.is_some_and(Marker::has_replaced) {
        keep_former(place).await?;
    }

    let program = place.program.to_string_lossy().replace('\'', r"'\''");
    put(
        Path::new(GUARD_SETTINGS),
        &format!("program='{program}'\npatience={patience_s}\n"),
    )?;
    put(Path::new(GUARD), GUARD_SCRIPT)?;
    put(&Path::new(UNITS).join("shoal-guard.service"), GUARD_SERVICE)?;
    systemctl(&["daemon-reload"]).await?;
    systemctl(&["enable", "shoal-guard.service"]).await?;
    system::flush(&Path::new(UNITS).join("multi-user.target.wants"))?;

    match marker {
        Some(marker) => system::rename(&path_of(marker), &path_of(Marker::Armed))?,
        None => put(&path_of(Marker::Armed), "")?,
    }
    systemctl(&["restart", "shoal-guard.service"]).await?;

    replace(place).await?;
    systemctl(&["daemon-reload"]).await?;
    system::restart_daemon().await
}

async fn keep_former(place: &Place) -> anyhow::Result<()> {
    put_program(&place.program, Path::new(OLD_PROGRAM))?;
    if place.package {
        return package::repack(Path::new(OLD_PACKAGE))
            .await
            .context("cannot keep the installed package");
    }
    system::remove(Path::new(OLD_PACKAGE))
}

async fn replace(place: &Place) -> anyhow::Result<()> {
    if place.package {
        return package::install(NEW_PACKAGE).await;
    }
    ward_off_needrestart()?;
    put_program(Path::new(NEW_PROGRAM), &place.program)?;
    if shoal_engine_sys::process::find_program("restorecon").is_some() {
        run("restorecon", &[&place.program.to_string_lossy()]).await?;
    }
    Ok(())
}

/// needrestart may be installed later. A file that the admin has changed stays.
fn ward_off_needrestart() -> anyhow::Result<()> {
    let folder = Path::new("/etc/needrestart/conf.d");
    let file = folder.join("shoal.conf");
    if file.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    put(&file, NEEDRESTART)
}

async fn reach(addresses: &[String]) -> anyhow::Result<()> {
    let connect = async |address: &String| {
        let why = match timeout(CONNECT_LIMIT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        output::line(format!("cannot connect to the manager at {address}: {why}"))
    };
    futures::future::try_join_all(addresses.iter().map(connect))
        .await
        .map(drop)
}
