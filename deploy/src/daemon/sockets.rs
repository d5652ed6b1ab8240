//! Opens the sockets of the HTTP API.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use nix::unistd::{Gid, Group};
use rustix::net::AddressFamily;
use shoal_api::Listener;
use shoal_engine_sys::process::adopt;
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};

use super::options::{Guard, Listen, Settings};
use super::tls::TlsFiles;
use super::tls::policy::{NodeCell, Policy};

/// First file descriptor that a service manager passes to a process (sd_listen_fds(3)).
const FIRST_PASSED: i32 = 3;

/// Checks the TLS files and the group of the sockets without opening a socket.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    settings
        .tls
        .as_ref()
        .map(TlsFiles::server_config)
        .transpose()?;
    group(settings.group.as_deref()).map(drop)
}

/// Opens all sockets and fails if one of them cannot be opened. With TLS configured, all TCP
/// sockets use it.
pub(crate) async fn bind(settings: &Settings, node: &NodeCell) -> anyhow::Result<Vec<Listener>> {
    let policy = |files| Policy::of_files(files, Arc::clone(node)).map(Arc::new);
    let tls = settings.tls.as_ref().map(policy).transpose()?;
    let group = group(settings.group.as_deref())?;
    let guard = settings.guard;
    let mut bound = Vec::new();
    for address in &settings.listen {
        match address {
            Listen::Unix(path) => {
                let socket = bind_unix(path, group).await?;
                tracing::info!(socket = %path.display(), "the API listens");
                bound.push(Listener::Unix(socket, Some(path.clone())));
            }
            Listen::Tcp(addr) => {
                let socket = bind_tcp(*addr)
                    .await
                    .with_context(|| format!("cannot listen on tcp://{addr}"))?;
                bound.push(tcp(socket, tls.as_ref(), guard)?);
            }
            Listen::Passed => bound.extend(passed(tls.as_ref(), guard)?),
        }
    }

    if let Some(addr) = settings.users.addr {
        let socket = TcpListener::bind(addr).await;
        let socket = socket.with_context(|| format!("cannot listen on users-addr {addr}"))?;
        tracing::info!(%addr, "the API listens for users");

        let host = settings.users.advertised.clone().map(|one| one.host);
        let policy = Policy::for_users(host, Arc::clone(node));
        bound.push(Listener::Tls(socket, Arc::new(policy)));
    }
    Ok(bound)
}

/// Returns the file of a unix socket, also of one that a service manager has passed.
pub(super) fn path(listener: &Listener) -> Option<PathBuf> {
    let Listener::Unix(socket, _) = listener else {
        return None;
    };
    std::path::absolute(socket.local_addr().ok()?.as_pathname()?).ok()
}

/// Listens at an address, also at one of IPv4 that the host lacks: it may be that of a bridge which the engine
/// has not created yet. [`check_addresses`] must follow.
pub(super) async fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(addr).await {
        Err(error) if addr.is_ipv4() && error.kind() == io::ErrorKind::AddrNotAvailable => {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            rustix::net::sockopt::set_ip_freebind(&socket, true)?;
            socket.bind(addr)?;
            socket.listen(1024)
        }
        bound => bound,
    }
}

/// Checks that the host has the addresses of the API and of the metrics, now that the bridges exist.
pub(super) fn check_addresses(settings: &Settings) -> anyhow::Result<()> {
    let check = |addr: SocketAddr| std::net::UdpSocket::bind((addr.ip(), 0)).map(drop);
    for address in &settings.listen {
        if let Listen::Tcp(addr @ SocketAddr::V4(_)) = address {
            check(*addr).with_context(|| format!("cannot listen on tcp://{addr}"))?;
        }
    }
    match settings.metrics_addr.filter(SocketAddr::is_ipv4) {
        Some(addr) => check(addr).with_context(|| format!("cannot serve metrics at {addr}")),
        None => Ok(()),
    }
}

fn tcp(socket: TcpListener, tls: Option<&Arc<Policy>>, guard: Guard) -> anyhow::Result<Listener> {
    let addr = socket
        .local_addr()
        .context("cannot read the address of a socket")?;
    guard.check(&addr)?;
    tracing::info!(%addr, "the API listens");
    if !guard.verifies {
        tracing::warn!(%addr, "the API accepts clients without a certificate: anyone who can \
            connect has root access to this machine");
    }
    Ok(match tls {
        Some(policy) => Listener::Tls(socket, Arc::<Policy>::clone(policy)),
        None => Listener::Tcp(socket),
    })
}

/// Returns the group that owns the unix sockets: `named`, or `docker` if that group exists. Fails
/// if `named` does not exist.
fn group(named: Option<&str>) -> anyhow::Result<Option<Gid>> {
    let name = named.unwrap_or("docker");
    let of_number = || name.parse().ok().map(Gid::from_raw);
    match Group::from_name(name)
        .ok()
        .flatten()
        .map(|group| group.gid)
        .or_else(of_number)
    {
        None if named.is_some() => bail!("group {name} not found"),
        found => Ok(found),
    }
}

/// Takes the sockets that a service manager such as systemd has opened for this process. The
/// service manager, not the daemon, removes the files of these unix sockets.
fn passed(tls: Option<&Arc<Policy>>, guard: Guard) -> anyhow::Result<Vec<Listener>> {
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse::<i32>().ok())
    };
    let count = match (number("LISTEN_PID"), number("LISTEN_FDS")) {
        (Some(pid), Some(count)) if u32::try_from(pid) == Ok(std::process::id()) && count > 0 => {
            count
        }
        _ => bail!("host fd://: no socket was passed to this process; is shoal.socket enabled?"),
    };
    let mut listeners = Vec::new();
    for number in FIRST_PASSED..FIRST_PASSED.saturating_add(count) {
        let socket =
            adopt(number).with_context(|| format!("cannot use the passed socket {number}"))?;
        rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)
            .context("cannot set the flags of a passed socket")?;
        rustix::io::ioctl_fionbio(&socket, true)
            .context("cannot make a passed socket non-blocking")?;
        let domain = rustix::net::sockopt::socket_domain(&socket)
            .context("a passed file descriptor is not a socket")?;
        listeners.push(if domain == AddressFamily::UNIX {
            Listener::Unix(
                UnixListener::from_std(socket.into()).context("cannot use a passed socket")?,
                None,
            )
        } else if domain == AddressFamily::INET || domain == AddressFamily::INET6 {
            tcp(
                TcpListener::from_std(socket.into()).context("cannot use a passed socket")?,
                tls,
                guard,
            )?
        } else {
            bail!("the passed socket {number} is neither a unix nor a TCP socket");
        });
    }
    Ok(listeners)
}

/// Opens a unix socket. Replaces an existing socket file if no process listens on it, because a
/// crashed daemon leaves such a file behind.
async fn bind_unix(path: &Path, group: Option<Gid>) -> anyhow::Result<UnixListener> {
    if UnixStream::connect(path).await.is_ok() {
        bail!("another process listens on {}", path.display());
    }
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", path.display()));
        }
        _ => {}
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))
        .with_context(|| format!("cannot set the mode of {}", path.display()))?;
    if let Some(group) = group {
        nix::unistd::chown(path, None, Some(group))
            .with_context(|| format!("cannot change the group of {} to {group}", path.display()))?;
    }
    Ok(listener)
}
