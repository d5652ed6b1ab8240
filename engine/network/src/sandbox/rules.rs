//! Applies the wanted names, ports and nftables rules to a sandbox.

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, conntrack};
use shoal_engine_sys::nft::Table;

use crate::core::{Core, SANDBOX_TABLE};
use crate::error::{NetworkError, Result};
use crate::mesh::way_back;
use crate::rules::sandbox::SandboxRules;
use crate::state::SandboxKernel;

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

        self.apply_sandbox_rules(&mut kernel, rules)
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
        table.apply_all(&IpVersion::BOTH.map(|version| rules.ruleset(version)))?;
        let before = std::mem::replace(&mut kernel.applied, rules);
        self.forget_backends(kernel, &before);
        Ok(())
    }

    /// Removes tracked UDP connections to backends that no longer exist. UDP has no message that
    /// closes a connection, so the kernel would continue to send packets to these backends.
    fn forget_backends(&self, kernel: &mut SandboxKernel, before: &SandboxRules) {
        let after = &kernel.applied.virtual_addresses;
        let lost = before.virtual_addresses.iter().any(|(addr, behind)| {
            let now = after.get(addr).map_or(&[][..], Vec::as_slice);
            // Datagrams for a service without backends went to a closed port.
            let was_idle = behind.is_empty() && !now.is_empty();
            was_idle || behind.iter().any(|backend| !now.contains(backend))
        });

        let (true, Some(table)) = (lost, &mut kernel.rules) else {
            return;
        };

        let old = &before.virtual_addresses;
        let forgotten = conntrack::forget(table.socket(), |connection| {
            let service = connection.destination;
            let backend = connection.answers_from;
            let behind = after.get(&service);
            connection.protocol == 17
                && old.contains_key(&service)
                && behind.is_none_or(|now| !now.contains(&backend))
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
