//! Applies the overlay networks of the cluster to the kernel.

mod ended;
pub(crate) mod instances;
mod mesh;
pub(crate) mod probe;
mod usurped;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use imbl::OrdMap;
use shoal_engine_sys::netlink::link::Mac;
use shoal_proto::error::Failure;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::network::encryption::{PeerRecord, TunnelSpec};
use shoal_proto::network::subnets::overlap;
use shoal_proto::object::host_network::{ETHERNET_MTU, VXLAN_BYTES};

use super::addresses::overlay_subnets;
use super::error::{Collected, Result};
use super::host::settings::has_ipv6;
use super::mesh::{INGRESS_PORT, Ingress};
use super::overlay::device::Overlay;
use super::overlay::encrypted::desired_tunnel;
use super::overlay::plan::{Action, Desired, Device, Observed, desired_device, plan};
use super::sandbox::OVERLAY_PREFIX;
use super::state::{Endpoint, Target, own_names};
use super::types::{ClusterNetwork, ClusterNetworkState};
use crate::state::core::Core;

/// Maximum number of sandboxes that are updated one after the other. If there are more,
/// [`SYNC_THREADS`] threads update them.
const SEQUENTIAL_SYNCS: usize = 4;
const SYNC_THREADS: usize = 4;

/// Selects the overlay networks to update, and the source of their current state.
#[derive(Debug, Clone, Copy)]
pub(super) enum Scope<'a> {
    /// All networks. Their current state is read from the kernel.
    Kernel,
    /// The given networks, and networks that are missing in the kernel or whose last update failed.
    /// Their current state is taken from memory, or from the kernel if it is not in memory.
    Changed(&'a BTreeSet<NetworkId>),
}

impl Scope<'_> {
    fn has(self, id: NetworkId) -> bool {
        match self {
            Self::Kernel => true,
            Self::Changed(ids) => ids.contains(&id),
        }
    }
}

/// Differences between the previous and the new state of the cluster.
#[derive(Debug)]
struct Changes {
    networks: BTreeSet<NetworkId>,
    /// Whether the ports of the routing mesh or their backends changed.
    mesh: bool,
    /// Whether more than the backends of the routing mesh changed.
    mesh_ports: bool,
}

/// Changes of the forwarding and neighbour tables of one network. The flag of each entry is `true`
/// to add the entry and `false` to remove it.
#[derive(Debug, Default)]
struct Tables {
    forwarding: Vec<(Mac, IpAddr, bool)>,
    neighbours: Vec<(IpAddr, Mac, bool)>,
}

/// Returns the tunnel and the peers of a network; `None` if the network is missing or not encrypted.
fn encryption(
    state: Option<&ClusterNetworkState>,
    id: NetworkId,
) -> Option<(TunnelSpec, &OrdMap<NodeId, PeerRecord>)> {
    let network = state?.networks.get(&id)?;
    Some((network.record.tunnel?, &network.peers))
}

impl Core {
    /// Stores a new state of the cluster's networks and applies it to the kernel. All changes are
    /// tried, and their errors are returned together.
    pub(super) fn apply_cluster(&self, mut new: ClusterNetworkState) -> Result<()> {
        if !has_ipv6() {
            new.networks
                .values_mut()
                .for_each(|network| network.record.ipv6_subnet = None);
        }

        let _applying = self.applying.lock();
        self.firewalls.exemption.inherit_mesh(&new);
        let (old, new) = (self.state.lock().cluster.clone(), Arc::new(new));
        let Changes {
            networks: changed,
            mesh,
            mesh_ports,
        } = self.store_cluster(Arc::clone(&new));

        let mut errors = Collected::default();
        // The managers would refuse the key while they know it from this node's former membership.
        if old.as_ref().is_some_and(|old| old.node_id != new.node_id) {
            errors.note(self.tunnel.forget_keys());
        }
        // After a crash, an older state would bring back a plain device, a removed peer or a replaced key.
        if changed
            .iter()
            .any(|id| encryption(old.as_deref(), *id) != encryption(Some(&new), *id))
        {
            errors.note(self.save_cluster());
        }
        errors.note(self.disconnect_usurped(&changed));
        errors.note(self.sync_overlays(Scope::Changed(&changed)));
        let ingress = Ingress::wanted(&self.state.lock());
        if !self.mesh.is_applied(ingress.as_ref()) {
            errors.note(self.sync_ingress());
        }

        if mesh_ports {
            errors.note(self.sync_mesh_ports());
        }

        errors.note(self.apply_backends(&changed, mesh));
        if let Some(old) = old {
            self.forget_ended_tasks(&old, &new, &changed);
        }
        errors.finish()
    }

    /// Passes the DNS names and backends of the `changed` networks to their sandboxes, and with `mesh`, those
    /// of the routing mesh to the host.
    pub(super) fn apply_backends(&self, changed: &BTreeSet<NetworkId>, mesh: bool) -> Result<()> {
        let mut errors = Collected::default();
        if mesh {
            errors.note(self.sync_host_rules());
            errors.note(self.sync_mesh_targets());
        }

        let affected = {
            let state = self.state.lock();
            let on_changed = |endpoint: &Endpoint| match &endpoint.target {
                Target::Cluster { network, .. } => changed.contains(network),
                Target::Local(_) => false,
            };

            state
                .records
                .values()
                .filter(|record| record.endpoints.iter().any(on_changed))
                .map(|record| record.id.clone())
                .collect::<Vec<_>>()
        };

        self.sync_sandboxes(&affected, &mut errors);
        errors.finish()
    }

    /// Updates the DNS servers and rules of sandboxes, with several threads if there are many.
    fn sync_sandboxes(&self, ids: &[String], errors: &mut Collected) {
        if ids.len() <= SEQUENTIAL_SYNCS {
            ids.iter().for_each(|id| errors.note(self.sync_sandbox(id)));
            return;
        }

        let work = |ids: &[String]| {
            ids.iter()
                .map(|id| self.sync_sandbox(id))
                .collect::<Vec<_>>()
        };

        std::thread::scope(|scope| {
            let parts: Vec<_> = ids
                .chunks(ids.len().div_ceil(SYNC_THREADS))
                .map(|part| scope.spawn(move || work(part)))
                .collect();

            for part in parts {
                match part.join() {
                    Ok(results) => results.into_iter().for_each(|result| errors.note(result)),
                    Err(_) => errors.note::<(), _>(Err(Failure::unavailable(
                        "a thread that updates network rules of containers panicked",
                    ))),
                }
            }
        });
    }

    /// Stores the new state and its DNS names. Returns the differences from the previous state.
    fn store_cluster(&self, new: Arc<ClusterNetworkState>) -> Changes {
        let mut state = self.state.lock();
        let old = state.cluster.replace(Arc::clone(&new));
        let before = |id: &NetworkId| old.as_ref().and_then(|old| old.networks.get(id));
        let mut changed = BTreeSet::new();
        // If this node's underlay address or port changes, every network needs a new VXLAN device.
        let underlay = |state: &ClusterNetworkState| {
            (state.node_id, state.data_path_addr, state.data_path_port)
        };

        let has_moved = old
            .as_ref()
            .is_some_and(|old| underlay(old) != underlay(&new));
        if has_moved {
            changed.extend(new.networks.keys());
        }

        for (id, _) in new
            .networks
            .iter()
            .filter(|(id, network)| before(id) != Some(network))
        {
            changed.insert(*id);
            if before(id).is_none() {
                state.rebuild_zone(&id.to_string());
            }
        }

        for id in old
            .iter()
            .flat_map(|old| old.networks.keys())
            .filter(|id| !new.networks.contains_key(id))
        {
            changed.insert(*id);
            for key in [id.to_string(), own_names(&id.to_string())] {
                // An instance keeps its names as long as its containers.
                if !state.networks.contains_key(&key) {
                    Arc::make_mut(&mut state.zones).remove(&key);
                }
            }
        }

        changed.iter().for_each(|id| state.derive(*id));
        let published = old
            .as_ref()
            .is_none_or(|old| old.published != new.published);
        let has_new_neighbours =
            old.as_ref().and_then(|old| old.tunnel.as_ref()) != new.tunnel.as_ref();
        if !changed.is_empty() || published || has_new_neighbours {
            self.overlays.is_unsaved.store(true, Ordering::Release);
        }

        let is_ingress = |id| {
            new.networks
                .get(id)
                .or_else(|| before(id))
                .is_some_and(|network| network.record.ingress)
        };

        let has_new_record = |id: &NetworkId| {
            before(id).map(|one| &one.record) != new.networks.get(id).map(|one| &one.record)
        };
        let has_new_peers =
            |id: &NetworkId| encryption(old.as_deref(), *id) != encryption(Some(&new), *id);
        if has_moved
            || has_new_neighbours
            || changed
                .iter()
                .any(|id| has_new_record(id) || has_new_peers(id))
        {
            self.overlays
                .is_tunnel_current
                .store(false, Ordering::Release);
        }

        Changes {
            mesh_ports: published
                || changed
                    .iter()
                    .any(|id| is_ingress(id) && has_new_record(id)),
            mesh: published || changed.iter().any(is_ingress),
            networks: changed,
        }
    }

    /// Writes the state of the cluster's networks to disk if it has changed.
    pub(super) fn save_cluster(&self) -> Result<()> {
        let cluster = self.state.lock().cluster.clone();
        if let Some(cluster) = cluster
            && self.overlays.is_unsaved.load(Ordering::Acquire)
        {
            self.disk.save_cluster(&cluster)?;
            self.overlays.is_unsaved.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Notes the senders of the stored networks, so that the first rules of a new daemon keep strangers out.
    pub(super) fn take_over_senders(&self) -> Result<()> {
        let (desired, _) = self.desired_overlays(Scope::Kernel)?;
        self.admit_senders(&desired, &BTreeMap::new());
        Ok(())
    }

    fn overlay_path(&self, id: NetworkId) -> PathBuf {
        self.host
            .netns_folder()
            .join(format!("{OVERLAY_PREFIX}{id}"))
    }

    /// Opens the overlay networks that an earlier daemon left in the kernel.
    pub(super) fn adopt_overlays(&self) {
        let Ok(entries) = std::fs::read_dir(self.host.netns_folder()) else {
            return;
        };

        for entry in entries.flatten() {
            let name = entry.file_name();
            let id = name
                .to_str()
                .and_then(|name| name.strip_prefix(OVERLAY_PREFIX))
                .and_then(|id| id.parse().ok());

            let Some(id) = id else { continue };
            match Overlay::open(&entry.path(), ETHERNET_MTU - VXLAN_BYTES, self.host.group) {
                Ok(overlay) => {
                    self.overlays.lock().insert(id, overlay);
                }
                Err(error) => {
                    tracing::warn!(
                        network = %id,
                        error = %Failure::from(error),
                        "could not take over the overlay network"
                    );
                }
            }
        }
    }

    /// Returns the MTU in bytes of the link with the underlay address `addr`. Reads the MTU from
    /// the kernel if `scope` is [`Scope::Kernel`] or if the address changed. Otherwise returns the
    /// stored MTU.
    fn known_underlay_mtu(&self, addr: IpAddr, scope: Scope<'_>) -> Result<u32> {
        match (scope, *self.overlays.underlay.lock()) {
            (Scope::Changed(_), Some((known, mtu))) if known == addr => return Ok(mtu),
            _ => {}
        }

        let mtu = self.underlay_mtu(addr)?;
        *self.overlays.underlay.lock() = Some((addr, mtu));
        Ok(mtu)
    }

    fn desired_overlays(
        &self,
        scope: Scope<'_>,
    ) -> Result<(BTreeMap<NetworkId, Desired>, BTreeSet<NetworkId>)> {
        let (cluster, in_use) = {
            let state = self.state.lock();
            (state.cluster.clone(), state.cluster_networks_in_use())
        };

        let Some(cluster) = cluster else {
            return Ok((BTreeMap::new(), in_use));
        };

        let mtu = self.known_underlay_mtu(cluster.data_path_addr, scope)?;
        let overlay = |network: &&ClusterNetwork| {
            network.record.driver == "overlay"
                && network.record.vni != 0
                && scope.has(network.record.id)
        };

        let state = self.state.lock();
        let desired = cluster
            .networks
            .values()
            .filter(overlay)
            .filter_map(|network| {
                let device = desired_device(&cluster, &network.record, mtu);
                let tables = state.derived.get(&network.record.id)?.tables.clone();
                Some((network.record.id, Desired { device, tables }))
            });
        Ok((desired.collect(), in_use))
    }

    /// Returns the networks to update: the networks in `changed`, networks that are missing in the
    /// kernel, and networks whose last update failed.
    fn due(&self, changed: &BTreeSet<NetworkId>) -> BTreeSet<NetworkId> {
        let cluster = self.state.lock().cluster.clone();
        let overlays = self.overlays.lock();
        let mut due = changed.clone();
        due.extend(
            overlays
                .iter()
                .filter(|(_, overlay)| overlay.known.is_none())
                .map(|(id, _)| *id),
        );

        let wanted = cluster.iter().flat_map(|cluster| cluster.networks.keys());
        due.extend(wanted.filter(|id| !overlays.contains_key(*id)));
        due
    }

    /// Reads the current state of the overlay networks in `scope`. The lock on `overlays` is
    /// released after each network, so that other threads do not have to wait until all networks
    /// are read.
    fn observe_overlays(
        &self,
        scope: Scope<'_>,
        repaired: &mut usize,
        errors: &mut Collected,
    ) -> BTreeMap<NetworkId, Observed> {
        let ids: Vec<NetworkId> = self
            .overlays
            .lock()
            .keys()
            .filter(|id| scope.has(**id))
            .copied()
            .collect();

        let mut observed = BTreeMap::new();
        for id in ids {
            let mut overlays = self.overlays.lock();
            let Some(overlay) = overlays.get_mut(&id) else {
                continue;
            };

            // Clear `known` until the update has succeeded. If a later step fails, the next update
            // then reads the state from the kernel.
            let known = overlay
                .known
                .take()
                .filter(|_| matches!(scope, Scope::Changed(_)));

            let found = match known {
                Some(known) => Ok(known),
                None => overlay.observe(|| self.overlay_ports(id), repaired),
            };

            match found {
                Ok(found) => {
                    observed.insert(id, found);
                }
                Err(error) => errors.note::<(), _>(Err(error)),
            }
        }

        observed
    }

    /// Returns the names of the links that must be attached to the bridge of an overlay network.
    fn overlay_ports(&self, id: NetworkId) -> BTreeSet<String> {
        let mut ports = BTreeSet::from_iter(self.interfaces_on(id).into_keys());
        ports.insert(INGRESS_PORT.to_owned());
        ports
    }

    /// Applies the wanted state of the overlay networks to the kernel. Returns the number of
    /// changes.
    ///
    /// All changes are tried, and their errors are returned together.
    pub(super) fn sync_overlays(&self, scope: Scope<'_>) -> Result<usize> {
        let due;
        let scope = match scope {
            Scope::Kernel => scope,
            Scope::Changed(changed) => {
                due = self.due(changed);
                Scope::Changed(&due)
            }
        };

        let (desired, in_use) = self.desired_overlays(scope)?;
        let mut errors = Collected::default();
        let mut count = 0;
        errors.note(self.follow_tunnel(scope).map(|changes| count += changes));
        let observed = self.observe_overlays(scope, &mut count, &mut errors);
        if self.admit_senders(&desired, &observed) {
            errors.note(self.sync_host_rules());
        }

        errors.note(self.overlays.sync_tunnel_rules(&self.tunnel));

        // These networks get their devices when the managers have announced this node's key.
        let keyless = self.keyless_networks();
        let mut actions = plan(&desired, &observed, &in_use);
        actions.retain(
            |action| !matches!(action, Action::CreateDevice(id, _) if keyless.contains(id)),
        );
        count += actions.len();
        for action in &actions {
            if let Action::CreateNetwork(id, _) = action {
                self.warn_of_overlap(*id);
            }
        }
        let mut overlays = self.overlays.lock();
        let mut tables: BTreeMap<NetworkId, Tables> = BTreeMap::new();
        let mut unfinished = keyless;
        for action in actions {
            let done = self.carry_out(action, &mut overlays, &mut tables);
            unfinished.extend(done.is_err().then(|| action.network()));
            errors.note(done);
        }

        for (id, tables) in tables {
            if let Some(overlay) = overlays.get_mut(&id) {
                let done = overlay.change(&tables.forwarding, &tables.neighbours);
                unfinished.extend(done.is_err().then_some(id));
                errors.note(done);
            }
        }

        for (id, wanted) in desired.iter().filter(|(id, _)| !unfinished.contains(*id)) {
            if let Some(overlay) = overlays.get_mut(id) {
                overlay.known = Some(wanted.as_observed());
                if overlay.may_have_other_mtus {
                    errors.note(self.spread_mtu(*id, overlay, wanted.device.mtu));
                }
            }
        }

        let present = overlays.keys().copied().collect();
        drop(overlays);
        if self.retain_senders(&present) {
            errors.note(self.sync_host_rules());
        }
        errors.finish().map(|()| count)
    }

    /// Applies the tunnel that the encrypted networks need. Returns the number of changes.
    fn follow_tunnel(&self, scope: Scope<'_>) -> Result<usize> {
        let reads_kernel = matches!(scope, Scope::Kernel);
        let is_current = &self.overlays.is_tunnel_current;
        // The comparison takes time for each peer, and most changes concern only endpoints.
        if is_current.load(Ordering::Acquire) && !reads_kernel {
            return Ok(0);
        }

        let cluster = self.state.lock().cluster.clone();
        let mtu = self.overlays.underlay_mtu();
        let tunnel = cluster.as_ref().and_then(|all| desired_tunnel(all, mtu));
        let synced = self
            .tunnel
            .sync(&self.host, &self.companion, tunnel.as_ref(), reads_kernel)
            .map_err(Failure::from);
        is_current.store(synced.is_ok(), Ordering::Release);
        let error = synced.as_ref().err().map(|one| one.message.clone());
        *self.tunnel.error.lock() = error.unwrap_or_default();

        // Plain networks go on beside a tunnel that only probes need. The managers report its error.
        let mut networks = cluster.iter().flat_map(|all| all.networks.values());
        let is_spare = tunnel.is_some() && networks.all(|one| one.record.tunnel.is_none());
        match synced {
            Err(_) if is_spare => Ok(0),
            other => Ok(other?),
        }
    }

    /// Returns the encrypted networks on which the managers have not announced this node yet.
    fn keyless_networks(&self) -> BTreeSet<NetworkId> {
        let Some(cluster) = self.state.lock().cluster.clone() else {
            return BTreeSet::new();
        };
        let keyless = cluster.networks.iter().filter(|(_, network)| {
            network.record.tunnel.is_some() && !network.peers.contains_key(&cluster.node_id)
        });
        keyless.map(|(id, _)| *id).collect()
    }

    /// Warns if containers on an overlay network would have the same subnet on two interfaces.
    fn warn_of_overlap(&self, id: NetworkId) {
        let state = self.state.lock();
        let network = state.cluster.as_ref().and_then(|all| all.networks.get(&id));
        let Some(network) = network else {
            return;
        };
        for (local, bridge) in state.bridges() {
            let is_local = |subnet: &_| bridge.layout.nets().any(|own| overlap(subnet, &own));
            if let Some(subnet) = overlay_subnets(&network.record).find(is_local) {
                tracing::warn!(
                    network = %id,
                    %subnet,
                    local = local.name,
                    "an overlay network overlaps a local network, so containers on both lose connections: \
                     create one of them again with another --subnet"
                );
            }
        }
    }

    /// Applies one action of a plan. Changes of forwarding and neighbour tables are only collected
    /// in `tables`. The caller later sends them to the kernel, in one batch for each network.
    fn carry_out(
        &self,
        action: Action,
        overlays: &mut BTreeMap<NetworkId, Overlay>,
        tables: &mut BTreeMap<NetworkId, Tables>,
    ) -> Result<()> {
        match action {
            Action::RemoveNetwork(id) => overlays.remove(&id).map_or(Ok(()), Overlay::remove)?,
            Action::RemoveDevice(id) => overlays
                .get_mut(&id)
                .map_or(Ok(()), Overlay::remove_device)?,
            Action::CreateNetwork(id, device) => self.create_overlay(id, device, overlays)?,
            Action::CreateDevice(id, device) => {
                if let Some(overlay) = overlays.get_mut(&id) {
                    self.with_home(device.is_encrypted, |home| {
                        overlay.create_device(home, device)
                    })?;
                }
            }
            Action::RemoveForwarding(id, mac, node) => tables
                .entry(id)
                .or_default()
                .forwarding
                .push((mac, node, false)),
            Action::PutForwarding(id, mac, node) => tables
                .entry(id)
                .or_default()
                .forwarding
                .push((mac, node, true)),
            Action::RemoveNeighbour(id, addr) => tables
                .entry(id)
                .or_default()
                .neighbours
                .push((addr, [0; 6], false)),
            Action::PutNeighbour(id, addr, mac) => tables
                .entry(id)
                .or_default()
                .neighbours
                .push((addr, mac, true)),
        }

        Ok(())
    }

    fn create_overlay(
        &self,
        id: NetworkId,
        device: Device,
        overlays: &mut BTreeMap<NetworkId, Overlay>,
    ) -> Result<()> {
        if let std::collections::btree_map::Entry::Vacant(entry) = overlays.entry(id) {
            self.host.prepare_netns_folder()?;
            // The new bridge has no port for the host yet. So the next update has to
            // connect the host to the routing mesh again.
            self.mesh.invalidate();
            entry.insert(Overlay::open(
                &self.overlay_path(id),
                device.mtu,
                self.host.group,
            )?);
        }

        Ok(())
    }
}
