//! Gathers the facts about this machine for `shoal doctor`: in the daemon, or in the client if no daemon answers.
//! Nothing here writes a file or loads a module.

pub(super) mod alone;
mod kernel;
mod start;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use clap::{Args as _, FromArgMatches as _};
use nix::unistd::Uid;
use rustix::process::{Resource, getrlimit};
use shoal_api::ExamineHost;
use shoal_doctor::Validity;
use shoal_doctor::firewall::Firewall;
use shoal_doctor::host::{Daemon, Disk, Host, Obstacle};
use shoal_engine::Engine;
use shoal_engine::options::LogBudget;
use shoal_executor::MinFree;
use shoal_executor::Servers;
use shoal_kit::clock::{Clock, SystemClock};
use shoal_node::Node;
use shoal_node::control::{LocalNodeState, NodeControl};
use shoal_proto::spec::LogDriver;

use super::options::{self, DaemonOptions, Listen, Settings};
use super::reload::Reloader;

/// Returns the function by which the API examines the host of the running daemon.
pub(super) fn examiner(
    given: DaemonOptions,
    reloader: &Arc<Reloader>,
    engine: &Engine,
    node: &Node,
    servers: &Servers,
) -> ExamineHost {
    let is_image_port_taken = Arc::clone(&servers.is_image_port_taken);
    let reloader = Arc::clone(reloader);
    let sockets = engine.options().api_sockets.clone();
    let node = node.clone();

    Arc::new(move || {
        let settings = reloader.settings();
        let mut host = machine(&given);
        add_configured(&mut host, &settings);
        host.kernel
            .settings
            .extend(kernel::settings_of_daemon(&settings));
        host.firewalls = firewalls();
        host.daemon = Some(daemon(&settings, sockets.clone(), &node));

        if is_image_port_taken.load(Ordering::Relaxed) {
            host.obstacles.push(Obstacle::TakenImagePort);
        }

        // The file may have changed since the start.
        let next = options::settle(&given).and_then(|next| super::check_options(&next.settings));
        host.obstacles.extend(next.err().map(start::invalid));
        host
    })
}

/// Examines this machine for a daemon with these flags, which does not answer on `socket`.
///
/// # Errors
/// Fails if such a daemon has other sockets, because `socket` may then lead to another machine.
pub(crate) async fn without_daemon(socket: PathBuf, flags: Vec<String>) -> anyhow::Result<Host> {
    let command = DaemonOptions::augment_args(clap::Command::new("shoal doctor --"));
    let matches = command.no_binary_name(true).try_get_matches_from(flags)?;
    let given = DaemonOptions::from_arg_matches(&matches)?;

    let settings = options::settle(&given).map(|options| options.settings);
    if let Ok(settings) = &settings {
        ensure!(
            settings.listen.iter().any(|one| may_be(one, &socket)),
            "no daemon answers at {}, and the daemon of this machine has another socket: if you \
             start it with flags, run `shoal doctor -- FLAGS`",
            socket.display()
        );
    }

    let mut host = machine(&given);
    match settings {
        _ if !Uid::effective().is_root() => {
            host.obstacles = vec![Obstacle::NotRunning, Obstacle::NotRoot]
        }
        Err(error) => host.obstacles = vec![Obstacle::NotRunning, start::invalid(error)],
        Ok(settings) => {
            host.obstacles = start::obstacles(&settings).await;
            add_configured(&mut host, &settings);
        }
    }
    Ok(host)
}

pub(crate) fn firewalls() -> Vec<Firewall> {
    // A machine without the program has no rules of its own in nftables.
    let listed = ["/usr/sbin/nft", "/sbin/nft", "/usr/bin/nft"]
        .into_iter()
        .find_map(|nft| {
            let mut nft = shoal_engine_sys::process::command_of_others(Path::new(nft));
            nft.args(["--terse", "list", "ruleset"]).output().ok()
        });
    let ruleset = listed.map(|output| output.stdout).unwrap_or_default();
    Firewall::detect(&String::from_utf8_lossy(&ruleset), |file| {
        std::fs::read_to_string(file).ok()
    })
}

fn may_be(listener: &Listen, socket: &Path) -> bool {
    let resolved = |path: &Path| {
        path.canonicalize()
            .or_else(|_| std::path::absolute(path))
            .ok()
    };
    match listener {
        Listen::Unix(path) => resolved(path) == resolved(socket),
        Listen::Passed => true,
        Listen::Tcp(_) => false,
    }
}

/// Gathers the facts that need no valid options.
fn machine(given: &DaemonOptions) -> Host {
    let config_file = options::file_of(given);
    Host {
        name: shoal_engine::options::host_name(),
        now: SystemClock.now(),
        kernel: kernel::read(),
        has_config_file: config_file.exists(),
        config_file,
        ..Host::default()
    }
}

/// Adds the facts about the programs, folders and files that the options name.
fn add_configured(host: &mut Host, settings: &Settings) {
    let engine = &settings.engine;
    host.kernel.remaps_users = engine.remap.is_some();
    host.obstacles.extend(start::missing_programs(settings));

    host.disks
        .extend(disk(&engine.data_root, settings.min_free_disk));
    host.disks
        .extend(disk(&engine.exec_root, Some(MinFree::Default)));

    let Some(tls) = &settings.tls else { return };
    for file in tls.authority.iter().chain([&tls.certificate]) {
        // The check of the options reports a file that cannot be read.
        let chain = shoal_kit::tls::certificates(file);
        let periods = chain.iter().flatten().filter_map(|der| Validity::of(der));
        host.certificates
            .extend(periods.map(|period| (file.clone(), period)));
    }
}

/// Measures the file system on which a folder lies, or will be created.
fn disk(folder: &Path, min_free: Option<MinFree>) -> Option<Disk> {
    let (folder, status) = folder
        .ancestors()
        .find_map(|one| Some((one, rustix::fs::statvfs(one).ok()?)))?;
    let used = status.f_blocks.saturating_sub(status.f_bfree);
    Some(Disk {
        folder: folder.to_owned(),
        used_percent: used * 100 / (used + status.f_bavail).max(1),
        shortage: min_free.and_then(|limit| limit.describe_shortage(status)),
    })
}

fn certificate(node: &Node) -> Option<Validity> {
    node.certificate().map(|subject| Validity {
        not_before: subject.not_before,
        not_after: subject.not_after,
    })
}

fn daemon(settings: &Settings, sockets: Vec<PathBuf>, node: &Node) -> Daemon {
    let status = node.status();
    let membership_fault = match status.state {
        LocalNodeState::Inactive | LocalNodeState::Locked => None,
        LocalNodeState::Error => Some(status.error),
        _ if node.has_session() => None,
        _ => Some("it has no session with a manager".to_owned()),
    };

    // A time from a clock that was ahead would hide missing backups.
    let now = SystemClock.now();
    let last_backup = node.last_backup().filter(|time| *time <= now);

    let log = &settings.engine.containers.log;
    Daemon {
        pidfile: settings.pidfile.clone(),
        open_files_limit: getrlimit(Resource::Nofile).current,
        default_log: LogDriver {
            name: log.kind.clone(),
            options: log.config.clone(),
        },
        has_log_budget: settings.engine.task_logs.budget != LogBudget::Off,
        sockets,
        is_locked: status.state == LocalNodeState::Locked,
        membership_fault,
        certificate: certificate(node),
        backup_age: last_backup.map(|time| now.since(time)),
    }
}
