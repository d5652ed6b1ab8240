//! Networks whose containers are on the LAN of a host's link, each with a MAC address of its own.
//!
//! ## Design notes
//! - The link of an endpoint exists only in its sandbox (`sandbox::macvlan`). Its frames never pass the
//!   host's packet filter, so the network has no rules and no published ports.
//! - The host has only the [`parents`] that the daemon creates.

pub(crate) mod parents;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::netlink::link::stacked::{self, MacvlanMode};
use shoal_engine_sys::netlink::{NetlinkError, link};
use shoal_model::network::NetworkCreate;
use shoal_proto::error::Failure;
use shoal_proto::network::subnets::overlap;
use shoal_proto::object::host_network::ETHERNET_MTU;

use self::parents::{Action, Parent, closed_name, plan};
use super::definition::LocalNetwork;
use crate::addresses::layout::{Layout, RequestedSubnet, read_subnets};
use crate::error::{Collected, NetworkError, Result};
use crate::state::core::Core;
use crate::state::{Endpoint, State};

/// Settings of a macvlan network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Macvlan {
    pub parent: Parent,
    pub mode: Mode,
    pub layout: Layout,
}

/// The stored form of [`MacvlanMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    Bridge,
    Private,
    Vepa,
    Passthru,
}

impl From<Mode> for MacvlanMode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Bridge => Self::Bridge,
            Mode::Private => Self::Private,
            Mode::Vepa => Self::Vepa,
            Mode::Passthru => Self::Passthru,
        }
    }
}

/// The settings of a request that do not depend on the host.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestedMacvlan {
    /// `None` asks for a network that leads nowhere.
    parent: Option<String>,
    mode: Mode,
    subnets: Vec<RequestedSubnet>,
}

/// The driver options that have an effect.
pub(crate) const OPTIONS: &[&str] = &["macvlan_mode", "parent"];

impl RequestedMacvlan {
    pub(crate) fn read(request: &NetworkCreate) -> Result<Self, Failure> {
        let option = |name: &str| {
            let value = request.options.as_ref()?.get(name)?;
            (!value.is_empty()).then(|| value.clone())
        };
        let mode = match option("macvlan_mode").as_deref() {
            None | Some("bridge") => Mode::Bridge,
            Some("private") => Mode::Private,
            Some("vepa") => Mode::Vepa,
            Some("passthru") => Mode::Passthru,
            Some(other) => {
                return Err(Failure::invalid(format!(
                    "requested macvlan mode '{other}' is not valid: use bridge, vepa, private or passthru"
                )));
            }
        };

        let subnets = read_subnets(request)?;
        check_disjoint(&subnets)?;
        Ok(Self {
            parent: option("parent"),
            mode,
            subnets,
        })
    }
}

/// Fails if two subnets could get the same addresses.
fn check_disjoint(subnets: &[RequestedSubnet]) -> Result<(), Failure> {
    for (index, one) in subnets.iter().enumerate() {
        for other in subnets[..index]
            .iter()
            .filter(|other| other.version == one.version)
        {
            if one
                .net
                .zip(other.net)
                .is_none_or(|(one, other)| overlap(&one, &other))
            {
                return Err(Failure::invalid(
                    "the subnets of a network must all be named, and must not overlap",
                ));
            }
        }
    }
    Ok(())
}

fn is_unknown_kind(error: &NetlinkError) -> bool {
    error.source.kind() == std::io::ErrorKind::Unsupported
}

/// Names the module that a kernel lacks if it does not know a type of link.
pub(crate) fn with_module(module: &str, error: NetlinkError) -> NetworkError {
    if !is_unknown_kind(&error) {
        return error.into();
    }
    let what = &error.what;
    Failure::invalid(format!(
        "cannot {what}: the kernel lacks the module {module}"
    ))
    .into()
}

impl State {
    pub(crate) fn macvlans(&self) -> impl Iterator<Item = &Macvlan> {
        self.networks
            .values()
            .filter_map(|one| one.macvlan.as_ref())
    }

    /// Returns `None` if the endpoint is on another kind of network.
    pub(crate) fn macvlan_of(&self, endpoint: &Endpoint) -> Option<&Macvlan> {
        self.networks
            .get(&endpoint.info.network_id)?
            .macvlan
            .as_ref()
    }
}

impl Core {
    /// Selects the missing subnets, stores the network, and creates its parent if necessary.
    pub(crate) fn define_macvlan(
        &self,
        mut network: LocalNetwork,
        requested: &RequestedMacvlan,
    ) -> Result<()> {
        let _defining = self.bridges.defining.lock();
        self.state.lock().check_free(&network)?;
        let parent = match &requested.parent {
            Some(name) => Parent::find(
                name,
                &link::list(&mut self.host.route.lock())?,
                self.host.group,
            )?,
            None => Parent::Closed {
                name: closed_name(&network.id),
            },
        };

        let id = network.id.clone();
        let wanted = BTreeSet::from([parent.clone()]);
        network.macvlan = Some(Macvlan {
            parent,
            mode: requested.mode,
            layout: self.place_subnets(&requested.subnets)?,
        });
        self.insert_network(network)?;

        // The parent of another network must neither be removed nor make this request fail.
        let links = link::list(&mut self.host.route.lock())?;
        let mut actions = plan(&wanted, &links, self.host.group);
        actions.retain(|action| !matches!(action, Action::Remove(_)));
        self.change_parents(&actions)
            .inspect_err(|_| drop(self.forget_network(&id)))
    }

    /// Creates the missing parents, and removes those of no network. Returns the number of changes. The caller
    /// holds the lock `defining`.
    pub(crate) fn sync_parents(&self) -> Result<usize> {
        let parent = |macvlan: &Macvlan| macvlan.parent.clone();
        let wanted = self.state.lock().macvlans().map(parent).collect();
        let links = link::list(&mut self.host.route.lock())?;
        let actions = plan(&wanted, &links, self.host.group);
        self.change_parents(&actions).map(|()| actions.len())
    }

    /// Removes the parent of a removed network, if the daemon has created it and no other network has it.
    pub(crate) fn release_parent(&self, parent: &Parent) -> Result<()> {
        let is_shared = |other: &Macvlan| other.parent.name() == parent.name();
        if matches!(parent, Parent::Given { .. }) || self.state.lock().macvlans().any(is_shared) {
            return Ok(());
        }
        self.delete_link(parent.name())
    }

    fn change_parents(&self, actions: &[Action<'_>]) -> Result<()> {
        let mut errors = Collected::default();
        match actions {
            // A single error keeps its kind.
            [action] => return self.change_parent(action),
            _ => actions
                .iter()
                .for_each(|one| errors.note(self.change_parent(one))),
        }
        errors.finish()
    }

    fn change_parent(&self, action: &Action<'_>) -> Result<()> {
        let request = |request| self.host.route.lock().request(request);
        let name = match *action {
            Action::Remove(index) => return Ok(request(link::delete(index))?),
            Action::Activate(index) => return Ok(request(link::set_up(index))?),
            Action::CreateVlan { name, trunk, id } => {
                request(stacked::create_vlan(name, trunk, id, self.host.group))
                    .map_err(|error| with_module("8021q", error))?;
                name
            }
            Action::CreateClosed(name) => {
                match request(stacked::create_dummy(name, self.host.group)) {
                    // A bridge without ports drops all frames, too. It is the second choice, because it loses
                    // its carrier when udev changes its MAC address.
                    Err(error) if is_unknown_kind(&error) => {
                        request(link::create_bridge(
                            name,
                            None,
                            ETHERNET_MTU,
                            self.host.group,
                        ))?;
                    }
                    created => created?,
                }
                name
            }
        };

        // The host would otherwise take addresses and routes from the routers of the containers' LAN.
        self.host.disable_ipv6(name)
    }
}

#[cfg(test)]
mod tests {
    use shoal_model::network::{Ipam, IpamPool};

    use super::*;

    fn read(options: &[(&str, &str)], subnets: &[&str]) -> Result<RequestedMacvlan, Failure> {
        let pool = |subnet: &&str| IpamPool {
            subnet: (*subnet).to_owned(),
            ..IpamPool::default()
        };
        let options = options.iter();
        RequestedMacvlan::read(&NetworkCreate {
            options: Some(
                options
                    .map(|(a, b)| (a.to_string(), b.to_string()))
                    .collect(),
            ),
            ipam: Some(Ipam {
                config: Some(subnets.iter().map(pool).collect()),
                ..Ipam::default()
            }),
            ..NetworkCreate::default()
        })
    }

    #[test]
    fn empty_options_select_the_defaults() {
        let requested = read(&[("parent", ""), ("macvlan_mode", "")], &[]).unwrap();
        assert_eq!((requested.parent, requested.mode), (None, Mode::Bridge));
    }

    #[test]
    fn an_unknown_mode_is_refused() {
        assert_eq!(
            read(&[("macvlan_mode", "vepa")], &[]).unwrap().mode,
            Mode::Vepa
        );
        let refusal = read(&[("macvlan_mode", "l2")], &[]).unwrap_err();
        assert!(refusal.message.contains("'l2' is not valid"));
    }

    #[test]
    fn several_subnets_must_not_overlap() {
        let several = read(&[], &["10.1.0.0/24", "10.2.0.0/24"]).unwrap();
        assert_eq!(several.subnets.len(), 2);
        assert!(read(&[], &["10.1.0.0/16", "10.1.2.0/24"]).is_err());
        assert!(read(&[], &["10.1.0.0/16", ""]).is_err());
    }
}
