//! Removes the daemon's links, rules and namespaces from the host.

use std::collections::BTreeSet;

use shoal_engine_sys::netlink::link;
use shoal_engine_sys::netns;
use shoal_engine_sys::nft::Ruleset;

use crate::error::{Collected, NetworkError, Result};
use crate::overlay::device::Overlay;
use crate::state::core::Core;

impl Core {
    /// Ends the routing of loopback addresses on all bridges. Those of the administrator stay, without the
    /// protection of the rules. A bridge may be missing.
    fn close_loopback(&self) {
        for (_, bridge) in self.named_bridges() {
            drop(self.host.route_loopback(&bridge.link, false));
        }
    }

    /// Removes the links and the packet filter rules of this daemon from the host.
    fn clear_host(&self, errors: &mut Collected) {
        self.close_loopback();
        errors.note(self.host.rules.lock().table.apply(&Ruleset::default()));
        self.firewalls.clear(&self.host, errors);

        match self
            .host
            .route
            .lock()
            .request(link::delete_group(self.host.group))
        {
            Err(error) if !error.missing() => errors.note::<(), _>(Err(error)),
            _ => {}
        }
    }

    /// Removes links and rules from the host when the daemon stops, unless a container or the cluster still
    /// needs them. The next daemon creates them again.
    pub(crate) fn leave_unused_host(&self) -> Result<()> {
        let is_used = {
            let state = self.state.lock();
            // A node that has left its cluster keeps an empty state of it.
            let mut cluster = state.cluster.iter();
            !state.records.is_empty() || cluster.any(|one| !one.networks.is_empty())
        };
        let mut errors = Collected::default();
        if !is_used {
            self.clear_host(&mut errors);
        }
        errors.finish()
    }

    /// Removes everything that this daemon created in the kernel.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub(crate) fn purge(&self) -> Result<()> {
        let mut errors = Collected::default();
        errors.note(self.restore(&BTreeSet::new()));
        self.close_mesh_ports();
        let _applying = self.applying.lock();
        errors.note(self.tunnel.sync(&self.host, &self.companion, None, true));
        self.companion.lock().leave();
        for (_, overlay) in std::mem::take(&mut *self.overlays.lock()) {
            errors.note(Overlay::remove(overlay));
        }

        self.close_loopback();
        {
            let mut state = self.state.lock();
            state.networks.clear();
            state.cluster = None;
            state.derived.clear();
            state.mesh = Default::default();
            state.ports = Default::default();
        }

        errors.note(self.mesh.remove_router(&self.host));
        self.clear_host(&mut errors);
        let folder = self.host.netns_folder();
        errors.note(
            netns::remove_folder(&folder)
                .map_err(NetworkError::io(format!("remove {}", folder.display()))),
        );

        errors.note(self.disk.remove_transient());
        errors.finish()
    }
}
