//! Rehearses the start of the daemon with its own checks, and goes on after each failure.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use shoal_doctor::host::Obstacle;
use shoal_engine_sys::process::find_program;
use shoal_kit::folder_format::{self, FormatError};
use shoal_node::Node;
use shoal_proto::error::chain;
use shoal_proto::level::LEVEL;
use tokio::net::{TcpSocket, UnixStream};

use crate::daemon::files::{FORMAT, FolderLock, PidFile};
use crate::daemon::options::{Listen, Settings};
use crate::daemon::{check_options, foreign, roots};

pub(super) fn invalid(error: impl Into<anyhow::Error>) -> Obstacle {
    Obstacle::Configuration(format!("{:#}", error.into()))
}

pub(super) async fn obstacles(settings: &Settings) -> Vec<Obstacle> {
    let data_root = &settings.engine.data_root;
    let exec_root = &settings.engine.exec_root;
    let cluster = data_root.join("cluster");

    let checks = [
        foreign::check(settings),
        check_options(settings),
        roots::check(data_root, exec_root),
    ];
    let mut found = Vec::from_iter(checks.into_iter().filter_map(Result::err).map(invalid));

    for (folder, known) in [(data_root, FORMAT), (exec_root, FORMAT), (&cluster, LEVEL)] {
        found.extend(
            folder_format::check(folder, known)
                .err()
                .as_ref()
                .map(of_format),
        );
    }

    let alone = PidFile::check(&settings.pidfile)
        .and_then(|()| FolderLock::check(data_root))
        .and_then(|()| FolderLock::check(exec_root));
    match alone {
        // That daemon holds the addresses itself.
        Err(error) => found.push(Obstacle::OtherDaemon(error.to_string())),
        Ok(()) => {
            found.push(Obstacle::NotRunning);
            found.extend(taken_addresses(settings, &cluster).await);
        }
    }
    found
}

fn of_format(error: &FormatError) -> Obstacle {
    match error {
        FormatError::Read(file, _) => Obstacle::UnreadableData(file.clone(), chain(error)),
        _ => Obstacle::NewerData(chain(error)),
    }
}

async fn taken_addresses(settings: &Settings, cluster: &Path) -> Vec<Obstacle> {
    let mut found = Vec::new();
    let mut addrs = Vec::from_iter(settings.metrics_addr.into_iter().chain(settings.users.addr));
    for listener in &settings.listen {
        match listener {
            Listen::Tcp(addr) => addrs.push(*addr),
            Listen::Unix(path) if is_taken(path).await => {
                found.push(Obstacle::TakenSocket(path.clone()))
            }
            Listen::Unix(_) | Listen::Passed => {}
        }
    }

    // A damaged `node.json` does not stop the daemon, which then reports it.
    addrs.extend(Node::stored_listeners(cluster).into_iter().flatten());
    if let Some(registry) = &settings.registry {
        match registry.listen.addresses().await {
            Ok(more) => addrs.extend(more),
            Err(error) => found.push(invalid(error)),
        }
    }

    // A missing address is no obstacle, because it may be that of a bridge which the daemon creates.
    addrs.retain(|addr| {
        try_bind(*addr).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    });
    found.extend(addrs.into_iter().map(Obstacle::TakenPort));
    found
}

/// Returns whether a program listens on a socket, other than systemd on behalf of the daemon.
async fn is_taken(socket: &Path) -> bool {
    let holder = UnixStream::connect(socket)
        .await
        .and_then(|stream| stream.peer_cred());
    holder.is_ok_and(|holder| holder.pid() != Some(1))
}

/// The socket never listens, so it does not disturb a daemon that starts at this moment.
fn try_bind(addr: SocketAddr) -> io::Result<()> {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)
}

pub(super) fn missing_programs(settings: &Settings) -> impl Iterator<Item = Obstacle> {
    let engine = &settings.engine;
    let helpers = settings.registries.helpers.values();
    let helpers = helpers.map(|name| PathBuf::from(format!("docker-credential-{name}")));

    let programs = engine
        .runtimes
        .values()
        .chain(&engine.init_program)
        .cloned()
        .chain(helpers);
    programs
        .filter(|program| find_program(program).is_none())
        .map(Obstacle::MissingProgram)
}
