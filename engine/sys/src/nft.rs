//! nftables: a table of firewall and NAT rules as a value, its text form, and its transfer to the
//! kernel.
//!
//! ## Design notes
//! - A [`Ruleset`] holds all rules of one program for one IP version in one network namespace. Kinds and
//!   fields of addresses follow that version, so one function can build the rules of both.
//! - A [`Table`] stands for the kernel's two tables of one name, `ip` and `ip6`, and changes them together.
//! - [`Ruleset::to_text`] renders the format of `nft -f`. Tests compare this text with golden
//!   files.
//! - [`Table::apply`] sends only the difference from the last applied ruleset, as one netlink
//!   transaction. No helper process is started. Changing one element takes tens of microseconds,
//!   however large the table is.
//! - The test `the_kernel_reads_both_forms_alike` loads a ruleset both as text and by netlink, and
//!   checks that the kernel lists the same rules.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use strum::IntoStaticStr;

use crate::ip::IpVersion;

mod difference;
mod expression;
pub mod foreign;
mod table;
mod text;
mod wire;

pub use table::{Table, Verified};

/// Contents of a table of the family `ip` or `ip6`. Sets and chains are reference-counted, so that copying
/// and comparing large rulesets is cheap.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ruleset {
    /// Version of all addresses in the rules, and of the packets that pass them.
    pub version: IpVersion,
    /// Sets and maps, by name.
    pub sets: BTreeMap<String, Arc<Set>>,
    /// Chains, by name.
    pub chains: Chains,
}

impl Ruleset {
    /// Creates an empty ruleset.
    pub fn new(version: IpVersion) -> Self {
        Self {
            version,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.sets.is_empty() && self.chains.is_empty()
    }

    /// Adds or replaces a set or map.
    pub fn set(&mut self, name: impl Into<String>, set: impl Into<Arc<Set>>) {
        self.sets.insert(name.into(), set.into());
    }

    /// Adds or replaces a chain.
    pub fn chain(&mut self, name: impl Into<String>, chain: impl Into<Arc<Chain>>) {
        self.chains.insert(name.into(), chain.into());
    }
}

/// Chains by name. As with [`Elements`], comparing a changed copy with its original takes time only for the changes.
pub type Chains = imbl::OrdMap<String, Arc<Chain>>;

/// Type of a component of a key or value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Address of the ruleset's IP version.
    Address,
    /// Number of a transport protocol.
    Protocol,
    /// Port of a transport protocol.
    Port,
    /// Name of a network link.
    Interface,
    /// MAC address.
    Mac,
    /// Mark of a packet or connection.
    Mark,
}

/// A component of a key or value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Datum {
    /// Address of the ruleset's IP version.
    Address(IpAddr),
    /// Number of a transport protocol.
    Protocol(u8),
    /// Port of a transport protocol.
    Port(u16),
    /// Name of a network link.
    Interface(String),
    Mac([u8; 6]),
    Mark(u32),
}

/// Type of the values in a set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Values {
    /// The keys have no values. This is a plain set.
    None,
    /// Data whose components have the given types. This is a map.
    Data(Vec<Kind>),
    /// Verdicts. This is a verdict map.
    Verdicts,
}

/// Value of a key in a set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// The key has no value, because it belongs to a plain set.
    None,
    Data(Vec<Datum>),
    Verdict(Verdict),
}

/// Keys with their values. A changed copy shares the other elements with the original, so comparing the two
/// takes time only for the changes.
pub type Elements = imbl::OrdMap<Vec<Datum>, Value>;

/// A named set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Set {
    /// Types of the components of a key.
    pub key: Vec<Kind>,
    /// Type of the values.
    pub values: Values,
    pub elements: Elements,
}

impl Set {
    /// Creates a plain set.
    pub fn of(key: &[Kind], keys: impl IntoIterator<Item = Vec<Datum>>) -> Self {
        let elements = keys.into_iter().map(|key| (key, Value::None)).collect();
        Self {
            key: key.to_vec(),
            values: Values::None,
            elements,
        }
    }

    /// Creates a map from keys to data.
    pub fn map(
        key: &[Kind],
        value: &[Kind],
        elements: impl IntoIterator<Item = (Vec<Datum>, Vec<Datum>)>,
    ) -> Self {
        let elements = elements
            .into_iter()
            .map(|(key, value)| (key, Value::Data(value)))
            .collect();

        Self {
            key: key.to_vec(),
            values: Values::Data(value.to_vec()),
            elements,
        }
    }

    /// Creates a map from keys to verdicts.
    pub fn verdicts(
        key: &[Kind],
        elements: impl IntoIterator<Item = (Vec<Datum>, Verdict)>,
    ) -> Self {
        let elements = elements
            .into_iter()
            .map(|(key, verdict)| (key, Value::Verdict(verdict)))
            .collect();

        Self {
            key: key.to_vec(),
            values: Values::Verdicts,
            elements,
        }
    }
}

/// Decision about a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Ends this base chain and passes the packet on.
    Accept,
    /// Discards the packet.
    Drop,
    /// Continues in the chain from which this chain was called.
    Return,
    /// Continues in another chain, and returns if that chain makes no decision.
    Jump(String),
}

/// Type of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Purpose {
    /// Accepts or discards packets.
    Filter,
    /// Translates addresses. The kernel evaluates the chain only for the first packet of a
    /// connection.
    Nat,
    /// Runs on output, and makes the kernel choose the route again if a rule has changed the mark.
    Route,
}

/// Point in the path of a packet at which a base chain runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Hook {
    /// After the packet was received, before routing.
    Prerouting,
    /// Before a local process receives the packet.
    Input,
    /// When the host forwards the packet to another host.
    Forward,
    /// After a local process sent the packet.
    Output,
    /// Before the packet leaves the host.
    Postrouting,
}

/// Attachment of a base chain to a hook. Packets that match no rule are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Base {
    pub purpose: Purpose,
    pub hook: Hook,
    /// Order among the chains of a hook, beginning with the lowest value. Usual values are -300
    /// (raw), -100 (destination translation), 0 (filter) and 100 (source translation).
    pub priority: i32,
}

/// A list of rules.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chain {
    /// The hook that runs the chain; `None` for a chain that runs only when a rule jumps to it.
    pub base: Option<Base>,
    pub rules: Vec<Rule>,
}

impl Chain {
    /// Creates a chain that runs at a hook.
    pub fn base(purpose: Purpose, hook: Hook, priority: i32, rules: Vec<Rule>) -> Self {
        Self {
            base: Some(Base {
                purpose,
                hook,
                priority,
            }),
            rules,
        }
    }

    /// Creates a chain that runs when a rule jumps to it.
    pub fn regular(rules: Vec<Rule>) -> Self {
        Self { base: None, rules }
    }
}

/// A rule: conditions, and the action for packets that meet them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// Conditions, which must all be met.
    pub matches: Vec<Match>,
    pub action: Action,
}

impl Rule {
    pub fn new(matches: impl Into<Vec<Match>>, action: Action) -> Self {
        Self {
            matches: matches.into(),
            action,
        }
    }
}

/// A property of a packet that can be part of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    /// Source address.
    Source,
    /// First address of the subnet with this prefix length that contains the source address.
    SourceNetwork(u8),
    /// Destination address.
    Destination,
    /// Transport protocol.
    Protocol,
    /// Destination port.
    Port,
    /// Link through which the packet arrived.
    Input,
    /// Link through which the packet leaves.
    Output,
    /// MAC address from which the packet arrived.
    SourceMac,
    /// Mark of the packet's connection.
    ConnectionMark,
}

/// A condition of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Match {
    /// The packet uses this link.
    Interface(Field, String),
    /// The packet does not use this link.
    NotInterface(Field, String),
    /// The address is in this subnet, given by its first address and prefix length.
    Subnet(Field, IpAddr, u8),
    /// The address is not in this subnet, given by its first address and prefix length.
    NotSubnet(Field, IpAddr, u8),
    /// The set contains the key that is formed from the given fields.
    In(Vec<Field>, String),
    /// The set does not contain the key that is formed from the given fields.
    NotIn(Vec<Field>, String),
    /// The packet has this transport protocol.
    Protocol(u8),
    /// The packet has this transport protocol and destination port.
    Port(u8, u16),
    /// The destination is an address of this host.
    LocalDestination,
    /// The source is an address of this host.
    LocalSource,
    /// The packet belongs to a known connection or is related to one.
    Established,
    /// The destination of the packet's connection was translated.
    Translated,
    /// The bits `mask` of the packet's mark have this `value`.
    Mark {
        value: u32,
        mask: u32,
    },
    /// The packet has this priority for queues.
    Priority(u32),
    /// The packet arrived through a link of this device group.
    InputGroup(u32),
    NotInputGroup(u32),
    /// The packet leaves through a link that is not in this device group.
    NotOutputGroup(u32),
    /// The UDP packet has this number where VXLAN has its network identifier.
    Vni(u32),
    /// The UDP packet has another number there. A shorter packet meets neither of the two conditions.
    NotVni(u32),
    /// The VXLAN packet carries a frame whose source MAC address ends with these four bytes.
    FrameSource([u8; 4]),
    /// The first of so many packets that reach this condition.
    OneOf(u32),
}

/// Action for a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Applies a verdict.
    Verdict(Verdict),
    /// Looks up the values of the fields in the named map, and applies the verdict that the map
    /// holds for them. If the map has no such entry, the next rule is evaluated.
    Lookup(Vec<Field>, String),
    /// Sends the connection to another address, and to another port if one is given.
    Redirect(IpAddr, Option<u16>),
    /// Sends the connection to the address and port that a map holds for the key.
    RedirectBy(Vec<Field>, String),
    /// Sends the connection to the address that has the same host part in another subnet, given by its
    /// first address and prefix length.
    RedirectInto(IpAddr, u8),
    /// Distributes connections to the given addresses in turn, and to another port if one is given.
    Balance(Vec<IpAddr>, Option<u16>),
    /// Replaces the source address with that of the link through which the packet leaves.
    Masquerade,
    /// Replaces the source address with this one.
    SendFrom(IpAddr),
    /// Gives the connection the mark that a map holds for the key.
    MarkConnection(Vec<Field>, String),
    /// Gives the packet the mark of its connection.
    MarkPacket,
    /// Gives the packet the mark that a map holds for the key.
    MarkPacketBy(Vec<Field>, String),
    /// Removes the packet's mark.
    ClearMark,
    /// Gives the packet this priority for queues.
    SetPriority(u32),
    /// Sends an untracked copy of the packet through `lo`. The copy passes the hooks for output.
    CopyToLoopback,
    /// Clears the flag "don't fragment" of a whole IPv4 packet.
    AllowFragments,
    /// Rejects the packet with the ICMP error "port unreachable".
    Reject,
    /// Rejects a TCP connection with a reset. The rule must contain the condition
    /// [`Match::Protocol`] for TCP.
    Reset,
}
