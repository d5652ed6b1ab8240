//! Names of the host's sets that have elements of bridges, and of the chains that these elements lead to.

/// Links of all bridges.
pub(super) const BRIDGES: &str = "bridges";
/// Map from a link to the verdict for packets that enter its network.
pub(super) const INWARD: &str = "inward";
/// Map from a link to the verdict for packets that leave its network.
pub(super) const OUTWARD: &str = "outward";
/// Pairs of links for packets that stay in an internal network.
pub(super) const INTERNAL: &str = "internal";
/// Links of internal networks.
pub(super) const CLOSED: &str = "closed";
/// Pairs of links for packets between containers that may reach each other.
pub(super) const NEIGHBOURS: &str = "neighbours";
/// Links of networks that are cut off from the host.
pub(super) const ISOLATED: &str = "isolated";

/// Pairs of links for packets that stay in a network with the gateway mode `routed`.
pub(super) const ROUTED: &str = "routed";
/// Links of networks with the gateway mode `nat-unprotected`.
pub(super) const UNPROTECTED: &str = "unprotected";

pub(super) const TO_ROUTED: &str = "to_routed";
pub(super) const TO_UNPROTECTED: &str = "to_unprotected";
pub(super) const TO_NETWORK: &str = "to_network";
pub(super) const TO_INTERNAL: &str = "to_internal";
pub(super) const FROM_INTERNAL: &str = "from_internal";

/// Subnets with this prefix length, each with its link.
pub(super) fn subnets(length: u8) -> String {
    format!("subnets_{length}")
}

/// Subnets with this prefix length whose packets leave with the host's address.
pub(super) fn masquerade(length: u8) -> String {
    format!("masquerade_{length}")
}
