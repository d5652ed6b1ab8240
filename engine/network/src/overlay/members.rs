//! Keeps the host's [rules for senders](crate::rules::members) in step with the overlay networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use imbl::OrdSet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::Ruleset;
use shoal_proto::id::NetworkId;

use super::plan::{Desired, Device, Observed};
use super::tunnel::Tunnel;
use crate::error::Result;
use crate::rules::members::{Members, Senders};
use crate::state::core::Core;

/// The senders, with the rules that were built from them. Each start of a container asks for the rules.
#[derive(Debug, Default)]
pub(crate) struct MemberRules {
    members: Members,
    ruleset: Ruleset,
    /// The rules for the namespace of the tunnel.
    in_tunnel: Ruleset,
}

impl MemberRules {
    /// Adds the rules to the host's table of their IP version.
    pub(crate) fn add_to(&self, rulesets: &mut Vec<Ruleset>) {
        let own = self.ruleset.clone();
        match rulesets.iter_mut().find(|one| one.version == own.version) {
            Some(ruleset) => {
                ruleset.sets.extend(own.sets);
                ruleset.chains.extend(own.chains);
            }
            None => rulesets.push(own),
        }
    }
}

impl super::Overlays {
    /// Applies the rules for the senders on encrypted networks.
    pub(crate) fn sync_tunnel_rules(&self, tunnel: &Tunnel) -> Result<()> {
        let ruleset = self.member_rules.lock().in_tunnel.clone();
        let applied = tunnel.with_transit(|transit| transit.rules.apply(&ruleset));
        Ok(applied.transpose().map(drop)?)
    }
}

fn senders(device: Device, nodes: OrdSet<IpAddr>) -> Senders {
    Senders {
        vni: device.vni,
        is_encrypted: device.is_encrypted,
        nodes: if device.is_encrypted {
            OrdSet::new()
        } else {
            nodes
        },
        former_owners: BTreeSet::new(),
    }
}

impl Core {
    /// Notes the senders of networks whose devices exist or are about to be created. Returns whether the host's
    /// rules have changed.
    pub(crate) fn admit_senders(
        &self,
        desired: &BTreeMap<NetworkId, Desired>,
        observed: &BTreeMap<NetworkId, Observed>,
    ) -> bool {
        // A container may still hold a network that the cluster has taken from this node.
        let held = observed.iter().filter(|(id, _)| !desired.contains_key(id));
        let held = held.filter_map(|(id, found)| {
            let nodes = found
                .tables
                .forwarding
                .iter()
                .map(|(_, node)| *node)
                .collect();
            Some((*id, senders(found.device?, nodes)))
        });
        let state = self.state.lock();
        let wanted = Vec::from_iter(desired.iter().filter_map(|(id, wanted)| {
            let derived = state.derived.get(id)?;
            let former_owners = derived.former_owners();
            Some((
                *id,
                Senders {
                    former_owners,
                    ..senders(wanted.device, derived.senders.clone())
                },
            ))
        }));
        let cluster = state.cluster.clone();
        drop(state);

        self.change_members(|members| {
            let mut has_changed = false;
            if let Some(cluster) = cluster.filter(|_| !desired.is_empty()) {
                let underlay = (
                    IpVersion::of(cluster.data_path_addr),
                    cluster.data_path_port,
                );
                has_changed = underlay != (members.version, members.port);
                (members.version, members.port) = underlay;
            }
            for (id, senders) in held.chain(wanted) {
                has_changed |= members.networks.get(&id) != Some(&senders);
                members.networks.insert(id, senders);
            }
            has_changed
        })
    }

    /// Forgets the senders of all networks but the `present` ones. Returns whether the host's rules have changed.
    pub(crate) fn retain_senders(&self, present: &BTreeSet<NetworkId>) -> bool {
        self.change_members(|members| {
            let before = members.networks.len();
            members.networks.retain(|id, _| present.contains(id));
            members.networks.len() < before
        })
    }

    fn change_members(&self, change: impl FnOnce(&mut Members) -> bool) -> bool {
        let mut rules = self.overlays.member_rules.lock();
        if !change(&mut rules.members) {
            return false;
        }

        rules.in_tunnel = rules.members.tunnel_ruleset();

        // Most nodes that come to a network are already known from the routing mesh.
        let trusted = &self.options.local.overlay_sources;
        let ruleset = rules.members.ruleset(self.host.group, trusted);
        std::mem::replace(&mut rules.ruleset, ruleset) != rules.ruleset
    }
}
