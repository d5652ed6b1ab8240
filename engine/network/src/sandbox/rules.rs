//! Applies the wanted names, ports and nftables rules to a sandbox.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, conntrack};
use shoal_engine_sys::nft::Table;
use shoal_proto::assignment::cluster_network::changes;

use crate::error::{NetworkError, Result};
use crate::host::half_closed;
use crate::mesh::way_back;
use crate::rules::sandbox::{SandboxRules, VirtualAddresses};
use crate::state::SandboxKernel;
use crate::state::core::{Core, SANDBOX_TABLE};

impl Core {
    /// Updates the DNS names, the published ports and the nftables rules of a sandbox.
    pub(crate) fn sync_sandbox(&self, id: &str) -> Result<()> {
        let Some(live) = self.state.lock().live.get(id).cloned() else {
            return Ok(());
        };

        // Take this lock before reading the wanted state. If two calls run at the same time, the
        // newer state is then applied last.
        let mut kernel = live.kernel.lock();
        let names = self.sync_companion(id, &live, &mut kernel)?;
        let rules = SandboxRules {
            names,
            ..self.state.lock().sandbox_rules(id)
        };

        // A task that is only on the routing mesh has no DNS server, which would have opened the table.
        if !rules.ingress.is_empty() && kernel.rules.is_none() {
            let open = || NetlinkSocket::open(Family::Netfilter);
            let opened = live
                .namespace()
                .and_then(|namespace| namespace.enter(open)?);
            let what = format!("open a socket in {}", live.path.display());
            let socket = opened.map_err(NetworkError::io(what))?;
            kernel.rules = Some(Table::new(socket, SANDBOX_TABLE));
        }

        // A backend in a new subnet needs its route first.
        let routed = self.route_subnets(id, &mut kernel);
        let was_tracking = is_tracking(&kernel.applied);
        self.apply_sandbox_rules(&mut kernel, rules)?;
        if !was_tracking
            && is_tracking(&kernel.applied)
            && let Ok(namespace) = live.namespace()
        {
            half_closed::keep(&namespace);
        }
        routed
    }

    /// Applies nftables rules in a sandbox, unless the kernel already has them.
    fn apply_sandbox_rules(&self, kernel: &mut SandboxKernel, rules: SandboxRules) -> Result<()> {
        let Some(table) = &mut kernel.rules else {
            return Ok(());
        };
        if kernel.applied == rules && table.applied().is_some() {
            return Ok(());
        }

        // A mark must not appear before its routing table.
        if kernel.applied.ways_back != rules.ways_back {
            way_back::sync_routes(&mut kernel.route, &rules.ways_back)?;
        }
        let balancers = &mut kernel.balancers;
        table.apply_all(&IpVersion::BOTH.map(|version| rules.ruleset(version, balancers)))?;
        let before = std::mem::replace(&mut kernel.applied, rules);
        self.forget_backends(kernel, &before);
        Ok(())
    }

    /// Removes tracked UDP connections to backends that no longer exist. UDP has no message that
    /// closes a connection, so the kernel would continue to send packets to these backends.
    fn forget_backends(&self, kernel: &mut SandboxKernel, before: &SandboxRules) {
        let after = &kernel.applied.virtual_addresses;
        let now = |addr| {
            after
                .iter()
                .find_map(|map| map.get(addr))
                .map_or(&[][..], Vec::as_slice)
        };
        let empty = VirtualAddresses::new();
        let mut lost = BTreeMap::new();
        for (index, map) in before.virtual_addresses.iter().enumerate() {
            for (addr, behind, _) in changes(map, after.get(index).unwrap_or(&empty)) {
                let (Some(behind), now) = (behind, now(addr)) else {
                    continue;
                };
                // Datagrams for a service without backends went to a closed port.
                let was_idle = behind.is_empty() && !now.is_empty();
                if was_idle || !BTreeSet::from_iter(behind).is_subset(&BTreeSet::from_iter(now)) {
                    lost.insert(*addr, now);
                }
            }
        }

        let (false, Some(table)) = (lost.is_empty(), &mut kernel.rules) else {
            return;
        };
        let forgotten = conntrack::forget(table.socket(), |connection| {
            let now = lost.get(&connection.destination);
            connection.protocol == 17
                && now.is_some_and(|now| !now.contains(&connection.answers_from))
        });

        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset UDP connections to a service, which may still lead to removed \
                 containers"
            );
        }
    }
}

/// Returns whether connections of the sandbox depend on their entries in the kernel's table.
fn is_tracking(rules: &SandboxRules) -> bool {
    !rules.ingress.is_empty() || rules.virtual_addresses.iter().any(|map| !map.is_empty())
}
