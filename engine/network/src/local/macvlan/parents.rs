//! Plans the parent links that the daemon creates for macvlan networks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::netlink::link::Link;
use shoal_proto::error::Failure;

/// Longest name of a link in bytes.
const LONGEST_NAME: usize = 15;
/// Beginning of the names of closed parents, as in dockerd.
const CLOSED_PREFIX: &str = "dm-";

/// The link through which a macvlan network sends its frames.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Parent {
    /// A link of the administrator. The daemon never changes it.
    Given { name: String },
    /// A VLAN of the link `trunk`, which the daemon creates.
    Vlan {
        name: String,
        trunk: String,
        id: u16,
    },
    /// A dummy link, which the daemon creates for a network that leads nowhere.
    Closed { name: String },
}

impl Parent {
    /// Returns the parent that the option `parent` names. `group` marks the daemon's own links.
    pub(crate) fn find(name: &str, links: &[Link], group: u32) -> Result<Self, Failure> {
        let is_odd = |c: char| c == '/' || c.is_whitespace() || c.is_control();
        if name.len() > LONGEST_NAME || name.contains(is_odd) || name == "lo" {
            return Err(Failure::invalid(format!(
                "invalid parent {name:?}: name an Ethernet interface in at most {LONGEST_NAME} characters"
            )));
        }

        let name = name.to_owned();
        match named(links, &name) {
            Some(link) if link.master != 0 && is_port(link, links) => {
                return Err(Failure::invalid(format!(
                    "parent {name} is part of a bridge or bond: name that interface instead"
                )));
            }
            Some(link) if link.group != group || link.kind != "vlan" => {
                return Ok(Self::Given { name });
            }
            _ => {}
        }

        let (trunk, id) = name.rsplit_once('.').ok_or_else(|| missing(&name))?;
        let id = id.parse().ok().filter(|id| (1..=4094).contains(id));
        let id = id.ok_or_else(|| {
            Failure::invalid(format!(
                "invalid parent {name}: a VLAN has a number from 1 to 4094, as in eth0.10"
            ))
        })?;
        named(links, trunk).ok_or_else(|| missing(trunk))?;
        let trunk = trunk.to_owned();
        Ok(Self::Vlan { name, trunk, id })
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Given { name } | Self::Vlan { name, .. } | Self::Closed { name } => name,
        }
    }
}

/// Returns whether a bridge or a bond takes all frames of the link. The master of a link can also be a VRF.
fn is_port(link: &Link, links: &[Link]) -> bool {
    let mut masters = links.iter().filter(|other| other.index == link.master);
    masters.any(|master| matches!(master.kind.as_str(), "bridge" | "bond"))
}

/// Returns the error for a parent that the host lacks.
pub(crate) fn missing(name: &str) -> Failure {
    Failure::invalid(format!(
        "parent interface {name} does not exist on this host: 'ip link' lists the interfaces"
    ))
}

fn named<'a>(links: &'a [Link], name: &str) -> Option<&'a Link> {
    links.iter().find(|link| link.name == name)
}

/// Returns the name of the closed parent of a network.
pub(super) fn closed_name(network_id: &str) -> String {
    format!("{CLOSED_PREFIX}{}", &network_id[..12])
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action<'a> {
    Remove(u32),
    CreateVlan { name: &'a str, trunk: u32, id: u16 },
    CreateClosed(&'a str),
    Activate(u32),
}

/// Returns the actions that give the host the `wanted` parents, and no other ones of the device `group`. A VLAN
/// waits for its trunk.
pub(super) fn plan<'a>(
    wanted: &'a BTreeSet<Parent>,
    links: &[Link],
    group: u32,
) -> Vec<Action<'a>> {
    let is_surplus = |link: &&Link| {
        link.group == group
            && (link.kind == "vlan" || link.kind == "dummy" && link.name.starts_with(CLOSED_PREFIX))
            && wanted.iter().all(|parent| parent.name() != link.name)
    };
    let surplus = links.iter().filter(is_surplus);
    let mut actions: Vec<_> = surplus.map(|link| Action::Remove(link.index)).collect();

    actions.extend(wanted.iter().filter_map(|parent| {
        match (parent, named(links, parent.name())) {
            (Parent::Given { .. }, _) => None,
            (_, Some(link)) => {
                (link.group == group && !link.up).then_some(Action::Activate(link.index))
            }
            (Parent::Vlan { name, trunk, id }, None) => Some(Action::CreateVlan {
                name,
                trunk: named(links, trunk)?.index,
                id: *id,
            }),
            (Parent::Closed { name }, None) => Some(Action::CreateClosed(name)),
        }
    }));
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: u32 = 7;

    fn link(index: u32, name: &str, kind: &str, group: u32) -> Link {
        Link {
            index,
            name: name.to_owned(),
            kind: kind.to_owned(),
            group,
            up: true,
            ..Link::default()
        }
    }

    fn host() -> Vec<Link> {
        vec![
            link(2, "eth0", "", 0),
            link(3, "eth0.10", "vlan", OURS),
            link(4, "eth0.20", "vlan", 0),
            link(5, "br0", "bridge", 0),
            Link {
                master: 5,
                ..link(6, "eth1", "", 0)
            },
        ]
    }

    fn parent(name: &str) -> Parent {
        Parent::find(name, &host(), OURS).unwrap()
    }

    #[test]
    fn only_missing_vlans_and_those_of_the_daemon_belong_to_it() {
        for name in ["eth0", "eth0.20", "br0"] {
            assert!(matches!(parent(name), Parent::Given { .. }), "{name}");
        }
        assert!(matches!(parent("eth0.10"), Parent::Vlan { id: 10, .. }));
        assert!(matches!(parent("eth0.30"), Parent::Vlan { id: 30, .. }));
    }

    #[test]
    fn refusals_name_the_cause() {
        for (name, cause) in [
            ("eth9", "eth9 does not exist"),
            ("eth9.10", "eth9 does not exist"),
            ("eth0.0", "1 to 4094"),
            ("eth0.4095", "1 to 4094"),
            ("eth0.x", "1 to 4094"),
            ("eth1", "part of a bridge"),
            ("lo", "Ethernet"),
            ("enp0s31f6u1.1000", "15 characters"),
        ] {
            let message = Parent::find(name, &host(), OURS).unwrap_err().message;
            assert!(message.contains(cause), "{name}: {message}");
        }
    }

    #[test]
    fn a_vlan_of_the_daemon_goes_with_its_last_network() {
        let wanted = BTreeSet::from([parent("eth0.10")]);
        assert_eq!(plan(&wanted, &host(), OURS), []);
        assert_eq!(plan(&BTreeSet::new(), &host(), OURS), [Action::Remove(3)]);
    }

    #[test]
    fn a_closed_parent_without_a_network_is_removed() {
        let links = [link(8, "dm-1", "dummy", OURS), link(9, "dm-2", "dummy", 0)];
        assert_eq!(plan(&BTreeSet::new(), &links, OURS), [Action::Remove(8)]);
    }

    #[test]
    fn missing_parents_are_created_as_soon_as_possible() {
        let closed = Parent::Closed {
            name: "dm-1".to_owned(),
        };
        let wanted = BTreeSet::from([parent("eth0.10"), parent("eth0.20"), closed]);
        assert_eq!(plan(&wanted, &[], OURS), [Action::CreateClosed("dm-1")]);

        let mut down = link(9, "dm-1", "dummy", OURS);
        down.up = false;
        let vlan = Action::CreateVlan {
            name: "eth0.10",
            trunk: 2,
            id: 10,
        };
        assert_eq!(
            plan(&wanted, &[link(2, "eth0", "", 0), down], OURS),
            [vlan, Action::Activate(9)]
        );
    }
}
