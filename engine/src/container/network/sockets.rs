//! Looks at the TCP sockets of a container, without connecting to them.

pub(crate) mod dial;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use shoal_engine_sys::netlink::tcp::{self, Socket, States};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::netns::Namespace;
use shoal_engine_sys::proc::socket_inodes;
use shoal_runtime::cgroup::Cgroup;
use tokio::task::spawn_blocking;

use super::Mode;
use crate::container::instance::Container;
use crate::container::{cgroup, network};
use crate::engine::Inner;

/// Whether a listener on a loopback address counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loopback {
    Ignored,
    /// A proxy on the host reaches such a listener of a container on the host's network.
    CountsOnHost,
}

pub(crate) async fn listens(
    inner: &Arc<Inner>,
    container: &Container,
    loopback: Loopback,
) -> io::Result<bool> {
    let is_on_host = matches!(network::mode(&container.record()), Mode::Host);
    if is_on_host {
        let cgroup = cgroup::path(inner, container);
        return spawn_blocking(move || listens_on_host(&cgroup, loopback)).await?;
    }

    let listeners = in_sandbox(inner, container, || list(States::LISTENING)).await?;
    Ok(!listeners.is_empty())
}

/// Returns the connections that the program has closed, and whose end the peer has not confirmed.
pub(crate) async fn closing(inner: &Inner, container: &Container) -> io::Result<Vec<Socket>> {
    // The kernel walks the connections of the whole host for this list, which would delay every update.
    let find = || match count_in_use() {
        Some(count) if count <= list(States::LISTENING)?.len() => Ok(Vec::new()),
        _ => list(States::CLOSING),
    };
    in_sandbox(inner, container, find).await
}

/// Returns the number of TCP listeners and connections in this thread's namespace, with those that no process has open.
fn count_in_use() -> Option<usize> {
    let count = |(file, prefix): (&str, &str)| {
        let text = std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
        line.split(' ').next()?.parse::<usize>().ok()
    };
    let counters = [("sockstat", "TCP: inuse "), ("sockstat6", "TCP6: inuse ")];
    counters.into_iter().map(count).sum()
}

/// Returns the sockets in the container's own network namespace. Those on loopback addresses are left out: no client
/// reaches them, and one belongs to the embedded DNS server.
async fn in_sandbox(
    inner: &Inner,
    container: &Container,
    find: fn() -> io::Result<Vec<Socket>>,
) -> io::Result<Vec<Socket>> {
    let Some(sandbox) = inner.networks.sandbox(&container.id) else {
        return Ok(Vec::new());
    };
    let read = move || Namespace::open(&sandbox.path)?.enter(find)?;
    let mut sockets = spawn_blocking(read).await??;
    sockets.retain(|socket| !socket.local_addr.is_loopback());
    Ok(sockets)
}

/// Returns whether a process of the cgroup has one of the host's listeners. Blocks.
fn listens_on_host(cgroup: &str, loopback: Loopback) -> io::Result<bool> {
    let mut listeners = list(States::LISTENING)?;
    listeners.retain(|one| loopback == Loopback::CountsOnHost || !one.local_addr.is_loopback());
    let inodes = BTreeSet::from_iter(listeners.iter().map(|socket| socket.inode));
    // The cgroup vanishes when the container exits.
    let processes = Cgroup::open(cgroup).map(|cgroup| cgroup.processes());
    let mut open = processes.into_iter().flatten().flat_map(socket_inodes);
    Ok(open.any(|inode| inodes.contains(&inode)))
}

fn list(states: States) -> io::Result<Vec<Socket>> {
    tcp::list(&mut NetlinkSocket::open(Family::Sockets)?, states).map_err(io::Error::other)
}
