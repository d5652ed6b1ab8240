//! Compares the link of a bridge with its network's settings. The functions are pure.
//!
//! A bridge of the administrator keeps its other addresses, and its MTU unless the network names one.

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;

/// The wanted state of a bridge's link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// MTU in bytes.
    pub mtu: u32,
    /// Whether the user set `mtu`.
    pub mtu_given: bool,
    /// At most one address for each IP version.
    pub addresses: Vec<IpNet>,
}

/// A bridge's link as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Observed {
    /// Whether this daemon has created the link.
    pub is_own: bool,
    pub up: bool,
    pub mtu: u32,
    pub addresses: Vec<IpNet>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    SetUp,
    SetMtu(u32),
    RemoveAddress(IpNet),
    /// Lets the link have IPv6 addresses.
    EnableIpv6,
    AddAddress(IpNet),
}

/// Returns whether the periodic comparison leaves the link alone. The addresses of an administrator's bridge may
/// have changed on purpose.
pub(crate) fn is_whole(wanted: &Wanted, observed: &Observed) -> bool {
    let has = |net: &IpNet| {
        observed
            .addresses
            .iter()
            .any(|one| one.addr() == net.addr())
    };
    observed.up && (!observed.is_own || wanted.addresses.iter().all(has))
}

/// Returns the actions that give the link the wanted state, in their order.
pub(crate) fn plan(wanted: &Wanted, observed: &Observed) -> Vec<Action> {
    let mut actions = Vec::new();
    if !observed.up {
        actions.push(Action::SetUp);
    }
    // The kernel allows IPv6 only on a link with a large enough MTU, so this comes before the addresses.
    if observed.mtu != wanted.mtu && (observed.is_own || wanted.mtu_given) {
        actions.push(Action::SetMtu(wanted.mtu));
    }

    for net in wanted
        .addresses
        .iter()
        .filter(|net| !observed.addresses.contains(net))
    {
        // The link can still have the address of an earlier default bridge with another subnet.
        let version = IpVersion::of(net.addr());
        let is_stale =
            |other: &&IpNet| observed.is_own && version.has(other.addr()) && !is_automatic(other);
        let stale = observed.addresses.iter().filter(is_stale);
        actions.extend(stale.map(|other| Action::RemoveAddress(*other)));
        if version == IpVersion::V6 {
            actions.push(Action::EnableIpv6);
        }
        actions.push(Action::AddAddress(*net));
    }
    actions
}

/// Returns whether the kernel has given the address to the link. It needs this address to find neighbours.
fn is_automatic(net: &IpNet) -> bool {
    matches!(net, IpNet::V6(net) if net.addr().is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn apply(link: &mut Observed, actions: &[Action]) {
        for (index, action) in actions.iter().enumerate() {
            match *action {
                Action::SetUp => link.up = true,
                Action::SetMtu(mtu) => link.mtu = mtu,
                Action::RemoveAddress(net) => link.addresses.retain(|other| *other != net),
                Action::EnableIpv6 => {}
                Action::AddAddress(net) => {
                    assert!(net.addr().is_ipv4() || actions[..index].contains(&Action::EnableIpv6));
                    link.addresses.push(net);
                }
            }
        }
    }

    proptest! {
        #[test]
        fn one_plan_is_enough_and_spares_the_addresses_of_others(
            addresses in subsequence(nets(&["10.0.0.1/24", "fd00::1/64"]), 0..=2),
            present in subsequence(nets(&["10.0.0.1/24", "10.1.0.1/24", "fd00::1/64", "fd01::1/64", "fe80::9/64"]), 0..=5),
            [is_own, up, mtu_given] in any::<[bool; 3]>(),
            mtu in 1499u32..=1500,
        ) {
            let wanted = Wanted { mtu: 1500, mtu_given, addresses };
            let before = Observed { is_own, up, mtu, addresses: present };
            let mut after = before.clone();
            apply(&mut after, &plan(&wanted, &before));

            prop_assert!(is_whole(&wanted, &after));
            prop_assert_eq!(plan(&wanted, &after), []);
            for net in before.addresses.iter().filter(|net| !is_own || is_automatic(net)) {
                prop_assert!(after.addresses.contains(net));
            }
        }
    }
}
