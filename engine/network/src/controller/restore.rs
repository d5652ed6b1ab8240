//! Takes over the networks, sandboxes and ports of an earlier daemon.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, link};
use shoal_engine_sys::netns;
use shoal_proto::error::Failure;

use crate::cluster::Scope;
use crate::companion::TRANSIT_FILE;
use crate::error::{Collected, NetworkError, Result};
use crate::firewalls::exemption::Source;
use crate::mesh::ROUTER_FILE;
use crate::sandbox::shaper::SHAPER_PREFIX;
use crate::sandbox::{OVERLAY_PREFIX, USER_PREFIX};
use crate::state::core::Core;
use crate::state::{LiveSandbox, SandboxKernel, SandboxRecord};

/// Prepares the way of published ports through the input rules, so that the daemon's first rules close no port.
fn take_over_input(core: &Core) -> Result<()> {
    let state = core.state.lock();
    let ports = Vec::from_iter(state.records.values().flat_map(SandboxRecord::ports));
    let cluster = state.cluster.clone();
    drop(state);

    let exemption = &core.firewalls.exemption;
    let open = ports
        .iter()
        .filter(|port| !port.is_routed && !port.host_ip.is_loopback());
    exemption.inherit(
        Source::Sandboxes,
        open.map(|port| (port.protocol, port.host_port)),
    );
    if let Some(cluster) = cluster {
        exemption.inherit_mesh(&cluster);
    }

    let links = link::list(&mut core.host.route.lock())?;
    // The first comparison tries again, and reports the error.
    drop(core.firewalls.input.sync(&core.host, &links));
    Ok(())
}

impl Core {
    /// Takes over the networks of an earlier daemon: sandboxes, DNS servers, host ports and overlay
    /// networks.
    ///
    /// The containers continue to run. Errors that concern a single container are only logged.
    pub(crate) fn take_over(&self) -> Result<()> {
        self.read_host_servers();
        if let Err(error) = self.show_presence() {
            tracing::warn!(
                error = %Failure::from(error),
                "other daemons on this host may remove unused bridges of this daemon"
            );
        }

        self.ensure_local_networks()?;
        for record in self.disk.load_sandboxes() {
            let id = record.id.clone();
            if let Err(error) = self.take_over_sandbox(record) {
                tracing::warn!(
                    container = id,
                    error = %Failure::from(error),
                    "could not take over the container's network namespace"
                );
            }
        }

        self.adopt_overlays();
        self.mesh.take_over(&self.host)?;
        self.take_over_names();
        take_over_input(self)?;
        self.take_over_senders()?;
        self.take_over_mesh_ports()?;
        // The companion goes on with the tables of the earlier daemon until all new ones are complete.
        self.adopt_companion();
        let ids: Vec<_> = self.state.lock().live.keys().cloned().collect();
        for id in ids {
            if let Err(error) = self.sync_sandbox(&id).and_then(|()| self.save_sandbox(&id)) {
                tracing::warn!(
                    container = id,
                    error = %Failure::from(error),
                    "could not restore DNS and network rules of the container"
                );
            }
        }

        self.tidy_companion();
        self.sync_host_rules()
    }

    fn take_over_sandbox(&self, record: SandboxRecord) -> Result<()> {
        let path = self.host.netns_folder().join(&record.id);
        if record.own_namespace {
            if !netns::is_bound(&path) {
                // The namespace is missing because the machine was restarted. So remove the record
                // of the sandbox.
                return self.disk.remove_sandbox(&record.id);
            }

            let what = || format!("open a socket in {}", path.display());
            let namespace = netns::Namespace::open(&path).map_err(NetworkError::io(what()))?;
            let route = namespace
                .enter(|| NetlinkSocket::open(Family::Route))
                .and_then(|opened| opened);
            let route = route.map_err(NetworkError::io(what()))?;
            let kernel = Mutex::new(SandboxKernel {
                route,
                rules: None,
                applied: Default::default(),
                balancers: Default::default(),
                routed: Default::default(),
                unused: None,
            });

            let live = LiveSandbox { path, kernel };

            self.state
                .lock()
                .live
                .insert(record.id.clone(), Arc::new(live));
        }

        let ports = record.ports();

        let mut state = self.state.lock();
        state.ports.record(&ports);
        state.records.insert(record.id.clone(), record);
        Ok(())
    }

    fn take_over_names(&self) {
        let cluster = self.disk.load_cluster();
        let mut state = self.state.lock();
        let ids: Vec<_> = state.networks.keys().cloned().collect();
        ids.iter().for_each(|id| state.rebuild_zone(id));
        let Some(cluster) = cluster else { return };
        let ids: Vec<_> = cluster.networks.keys().copied().collect();
        state.cluster = Some(Arc::new(cluster));
        for id in ids {
            state.derive(id);
            state.rebuild_zone(&id.to_string());
        }
    }

    /// Destroys all sandboxes except those of the containers in `live`, and removes network
    /// namespaces that belong to no recorded sandbox.
    ///
    /// What cannot be removed is only logged, so that the daemon starts. Other errors are returned together.
    pub(crate) fn restore(&self, live: &BTreeSet<String>) -> Result<()> {
        let mut errors = Collected::default();
        let dead: Vec<_> = self
            .state
            .lock()
            .records
            .keys()
            .filter(|id| !live.contains(*id))
            .cloned()
            .collect();

        for id in dead {
            if let Err(error) = self.destroy_sandbox(&id) {
                tracing::warn!(
                    container = id,
                    ?error,
                    "cannot remove the network of a container that has ended"
                );
            }
        }

        for entry in std::fs::read_dir(self.host.netns_folder())
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            let id = name
                .strip_prefix(USER_PREFIX)
                .or(name.strip_prefix(SHAPER_PREFIX));
            let id = id.unwrap_or(&name);
            let is_network = name.starts_with(OVERLAY_PREFIX)
                || [ROUTER_FILE, TRANSIT_FILE].contains(&name.as_str());
            if !is_network && !self.state.lock().records.contains_key(id) {
                let path = entry.path();
                if let Err(error) = netns::unbind(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot remove an old network namespace");
                }
            }
        }

        let _applying = self.applying.lock();
        errors.note(self.sync_overlays(Scope::Kernel));
        errors.note(self.sync_ingress());
        errors.finish()
    }
}
