//! Lets a task answer its last requests before it gets its stop signal.
//!
//! ## Design notes
//! A task leaves the load balancers and DNS when it is told to stop. Many programs exit at once on their stop
//! signal, so requests that are under way would fail. Swarm always waits two seconds. Shoal waits only until
//! no new connection has arrived for a moment, and then while the container has connections from clients. A busy node
//! changes its load balancer late, so a fixed moment would not do.
//!
//! Proxies close their idle connections to a leaving task, so each remaining one carries a request, and is worth a
//! longer wait.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::object::Task;
use tokio::time::{Instant, sleep, timeout};

use crate::network::routes::Routes;

/// Time without new connections after which the other nodes are taken to know of the change.
const NOTICE: Duration = Duration::from_millis(200);
/// Longest wait. Clients may keep idle connections for ever.
const LIMIT: Duration = Duration::from_secs(2);
/// Longest wait for routed requests.
const ROUTED_LIMIT: Duration = Duration::from_secs(30);
/// The same while the service has no other task. New requests wait 30 s for the next task, and one WebSocket must not
/// use that time up.
const LAST_ROUTED_LIMIT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(50);

/// States of TCP sockets as the kernel prints them. The server has sent everything in `FIN_WAIT2`, `TIME_WAIT`
/// and `CLOSE`.
const LISTENING: &str = "0A";
const FINISHED: [&str; 3] = ["05", "06", "07"];

/// Waits until the task has no clients. `pid` is the first process of its container, or 0.
pub(crate) async fn wait(task: &Task, pid: u32, routes: &Routes) {
    if pid == 0 || task.networks.iter().all(|one| one.addr.is_none()) {
        return;
    }

    let began = Instant::now();
    let routed = routed_sockets(task, routes);
    let served = async {
        // The connections of all proxies pass the one of this node, so none can arrive after this.
        let mut table = routes.served.subscribe();
        let _ = table.wait_for(|now| !now.local.contains(&task.id)).await;

        let mut known = arrivals(pid).await;
        let mut pause = NOTICE;
        loop {
            sleep(pause).await;
            let is_busy = has_clients(&sockets(pid).await);
            let count = arrivals(pid).await;
            if count == known && !is_busy {
                return;
            }
            pause = if count == known { INTERVAL } else { NOTICE };
            known = count;
        }
    };
    let _ = timeout(LIMIT, served).await;

    while !routed.is_empty() && has_clients_at(&sockets(pid).await, &routed) {
        let has_others = routes.served.borrow().answering.contains(&task.service_id);
        if began.elapsed()
            >= if has_others {
                ROUTED_LIMIT
            } else {
                LAST_ROUTED_LIMIT
            }
        {
            return;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the addresses at which routed requests arrive, as the kernel prints them.
fn routed_sockets(task: &Task, routes: &Routes) -> Vec<String> {
    let view = routes.view.borrow();
    let found = view.as_ref().and_then(|view| {
        let is_mesh = |id| view.networks.get(id).is_some_and(|one| one.record.ingress);
        let on_mesh = task.networks.iter().find(|one| is_mesh(&one.network))?;
        Some((on_mesh.addr?.addr(), view.routes.get(&task.service_id)?))
    });
    let Some((addr, record)) = found else {
        return Vec::new();
    };

    let former = record.former_ports.get(&task.id).into_iter().flatten();
    let ports = record.routes.iter().map(|route| &route.port).chain(former);
    let addr = u32::from_ne_bytes(addr.octets());
    ports.map(|port| format!("{addr:08X}:{port:04X}")).collect()
}

/// Returns whether a connection to one of the addresses is open. In the table of IPv6, an IPv4 address has a prefix.
fn has_clients_at(tables: &str, addresses: &[String]) -> bool {
    tables.lines().any(|line| {
        let mut words = line.split_whitespace();
        let (own, state) = (words.nth(1), words.nth(1));
        own.is_some_and(|own| addresses.iter().any(|addr| own.ends_with(addr)))
            && state.is_some_and(|state| state != LISTENING && !FINISHED.contains(&state))
    })
}

/// Returns the number of TCP connections that the network namespace of a process has accepted; `None` if the process
/// has ended.
async fn arrivals(pid: u32) -> Option<u64> {
    let counters = tokio::fs::read_to_string(format!("/proc/{pid}/net/snmp")).await;
    passive_opens(&counters.ok()?)
}

/// Each protocol has a line with names, and then one with values.
fn passive_opens(counters: &str) -> Option<u64> {
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:"));
    let column = lines
        .next()?
        .split(' ')
        .position(|name| name == "PassiveOpens")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}

/// Returns the kernel's tables of the TCP sockets in the network namespace of a process. A process that has
/// ended has none.
async fn sockets(pid: u32) -> String {
    let mut tables = String::new();
    for name in ["tcp", "tcp6"] {
        let table = tokio::fs::read_to_string(format!("/proc/{pid}/net/{name}")).await;
        tables.push_str(&table.unwrap_or_default());
    }
    tables
}

/// Returns whether another host has an open connection to a listening port.
fn has_clients(tables: &str) -> bool {
    let mut listening = BTreeSet::new();
    let mut connected = BTreeSet::new();
    for line in tables.lines() {
        let mut words = line.split_whitespace().skip(1);
        let mut end = || words.next()?.split_once(':');
        let (Some((own, port)), Some((other, _))) = (end(), end()) else {
            continue;
        };
        match words.next() {
            Some(LISTENING) => listening.insert(port),
            Some(state) if own != other && !FINISHED.contains(&state) => connected.insert(port),
            _ => continue,
        };
    }
    !listening.is_disjoint(&connected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_connections_are_found_by_the_name_of_their_column() {
        let counters = "Ip: Forwarding\nIp: 1\nTcp: ActiveOpens PassiveOpens\nTcp: 3 41\n";
        assert_eq!(passive_opens(counters), Some(41));
    }

    #[test]
    fn only_open_connections_from_other_hosts_count() {
        let server = "  sl  local_address rem_address   st tx_queue\n   0: 00000000:0050 00000000:0000 0A 0:0\n";
        for (socket, expected) in [
            ("0501000A:0050 0601000A:9C40 01", true),
            ("0501000A:0050 0601000A:9C40 04", true),
            ("0501000A:0050 0601000A:9C40 06", false),
            ("0501000A:9C40 0601000A:0050 01", false),
            ("0100007F:0050 0100007F:9C40 01", false),
            ("", false),
        ] {
            let tables = format!("{server}   1: {socket}\n");
            assert_eq!(has_clients(&tables), expected, "{socket}");
        }
    }
}
