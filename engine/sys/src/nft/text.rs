//! Renders a ruleset as text, in the format of `nft -f`.

use std::borrow::Cow;
use std::fmt::{self, Display, Write};
use std::net::SocketAddr;

use super::{Action, Chain, Datum, Field, Kind, Match, Rule, Ruleset, Set, Value, Values, Verdict};
use crate::ip::IpVersion;

/// Returns the name of a table's family, which also begins the names of the fields of its header.
pub(super) fn family(version: IpVersion) -> &'static str {
    match version {
        IpVersion::V4 => "ip",
        IpVersion::V6 => "ip6",
    }
}

/// A part of a rule in a table of this version.
struct In<'a, T>(IpVersion, &'a T);

impl Ruleset {
    /// Renders the ruleset as a table with the name `table`.
    pub fn to_text(&self, table: &str) -> String {
        let mut text = format!("table {} {table} {{\n", family(self.version));
        for (name, set) in &self.sets {
            write_set(&mut text, self.version, name, set);
        }

        for (name, chain) in &self.chains {
            write_chain(&mut text, self.version, name, chain);
        }

        text.push_str("}\n");
        text
    }
}

fn line(text: &mut String, depth: usize, content: impl Display) {
    for _ in 0..depth {
        text.push('\t');
    }

    // Writing to a `String` cannot fail.
    let _ = writeln!(text, "{content}");
}

fn joined<T>(items: &[T], each: impl Fn(&T) -> String) -> String {
    items.iter().map(each).collect::<Vec<_>>().join(" . ")
}

fn write_set(text: &mut String, version: IpVersion, name: &str, set: &Set) {
    let key = joined(&set.key, |kind| kind.word(version).to_owned());
    let (word, types) = match &set.values {
        Values::None => ("set", key),
        Values::Data(kinds) => (
            "map",
            format!(
                "{key} : {}",
                joined(kinds, |kind| kind.word(version).to_owned())
            ),
        ),
        Values::Verdicts => ("map", format!("{key} : verdict")),
    };

    line(text, 1, format_args!("{word} {name} {{"));
    line(text, 2, format_args!("type {types}"));
    if !set.elements.is_empty() {
        line(text, 2, "elements = {");
        for (key, value) in &set.elements {
            let key = joined(key, Datum::to_string);
            match value {
                Value::None => line(text, 3, format_args!("{key},")),
                Value::Data(data) => line(
                    text,
                    3,
                    format_args!("{key} : {},", joined(data, Datum::to_string)),
                ),
                Value::Verdict(verdict) => line(text, 3, format_args!("{key} : {verdict},")),
            }
        }

        line(text, 2, "}");
    }

    line(text, 1, "}");
}

fn write_chain(text: &mut String, version: IpVersion, name: &str, chain: &Chain) {
    line(text, 1, format_args!("chain {name} {{"));
    if let Some(base) = chain.base {
        let purpose = base.purpose.into_str();
        let hook = base.hook.into_str();

        line(
            text,
            2,
            format_args!(
                "type {purpose} hook {hook} priority {}; policy accept;",
                base.priority
            ),
        );
    }

    for rule in &chain.rules {
        line(text, 2, rule.to_text(version));
    }

    line(text, 1, "}");
}

impl Kind {
    fn word(self, version: IpVersion) -> &'static str {
        match self {
            Self::Address if version == IpVersion::V4 => "ipv4_addr",
            Self::Address => "ipv6_addr",
            Self::Protocol => "inet_proto",
            Self::Port => "inet_service",
            Self::Interface => "ifname",
            Self::Mac => "ether_addr",
            Self::Mark => "mark",
        }
    }
}

fn protocol(number: u8) -> String {
    match number {
        6 => "tcp".to_owned(),
        17 => "udp".to_owned(),
        132 => "sctp".to_owned(),
        other => other.to_string(),
    }
}

impl Display for Datum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(addr) => addr.fmt(f),
            Self::Protocol(number) => f.write_str(&protocol(*number)),
            Self::Port(port) => port.fmt(f),
            Self::Mac(mac) => f.write_str(&mac.map(|byte| format!("{byte:02x}")).join(":")),
            Self::Mark(mark) => write!(f, "{mark:#010x}"),
            Self::Interface(name) => write!(f, "\"{name}\""),
        }
    }
}

impl Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accept => f.write_str("accept"),
            Self::Drop => f.write_str("drop"),
            Self::Return => f.write_str("return"),
            Self::Jump(chain) => write!(f, "jump {chain}"),
        }
    }
}

impl Field {
    fn word(self, version: IpVersion) -> Cow<'static, str> {
        let ip = family(version);
        let word = match self {
            Self::Source => return format!("{ip} saddr").into(),
            Self::SourceNetwork(length) => {
                return format!("{ip} saddr & {}", version.netmask(length)).into();
            }
            Self::Destination => return format!("{ip} daddr").into(),
            Self::Protocol => "meta l4proto",
            Self::Port => "th dport",
            Self::Input => "iifname",
            Self::Output => "oifname",
            Self::SourceMac => "ether saddr",
            Self::ConnectionMark => "ct mark",
        };

        word.into()
    }
}

fn fields(version: IpVersion, fields: &[Field]) -> String {
    joined(fields, |field| field.word(version).into_owned())
}

impl Display for In<'_, Match> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(version, part) = *self;
        match part {
            Match::Interface(field, name) => write!(f, "{} \"{name}\"", field.word(version)),
            Match::NotInterface(field, name) => write!(f, "{} != \"{name}\"", field.word(version)),
            Match::Subnet(field, addr, length) if *length == version.bits() => {
                write!(f, "{} {addr}", field.word(version))
            }
            Match::Subnet(field, addr, length) => {
                write!(f, "{} {addr}/{length}", field.word(version))
            }
            Match::NotSubnet(field, addr, length) if *length == version.bits() => {
                write!(f, "{} != {addr}", field.word(version))
            }
            Match::NotSubnet(field, addr, length) => {
                write!(f, "{} != {addr}/{length}", field.word(version))
            }
            Match::In(key, set) => write!(f, "{} @{set}", fields(version, key)),
            Match::NotIn(key, set) => write!(f, "{} != @{set}", fields(version, key)),
            Match::Protocol(number) => write!(f, "meta l4proto {}", protocol(*number)),
            Match::Port(number, port) => write!(f, "{} dport {port}", protocol(*number)),
            Match::LocalDestination => f.write_str("fib daddr type local"),
            Match::LocalSource => f.write_str("fib saddr type local"),
            Match::Established => f.write_str("ct state established,related"),
            Match::Translated => f.write_str("ct status dnat"),
            Match::Mark { value, mask } => write!(f, "meta mark & {mask:#010x} == {value:#010x}"),
            Match::Priority(number) => write!(f, "meta priority {number:#010x}"),
            Match::InputGroup(group) => write!(f, "iifgroup {group}"),
            Match::NotInputGroup(group) => write!(f, "iifgroup != {group}"),
            Match::NotOutputGroup(group) => write!(f, "oifgroup != {group}"),
            Match::Vni(vni) => write!(f, "@th,96,24 {vni:#x}"),
            Match::NotVni(vni) => write!(f, "@th,96,24 != {vni:#x}"),
            Match::FrameSource(end) => write!(f, "@th,192,32 {:#x}", u32::from_be_bytes(*end)),
            Match::OneOf(count) => write!(f, "numgen inc mod {count} 0"),
        }
    }
}

impl Display for In<'_, Action> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(version, part) = *self;
        match part {
            Action::Verdict(verdict) => verdict.fmt(f),
            Action::Lookup(key, map) => write!(f, "{} vmap @{map}", fields(version, key)),
            Action::Redirect(addr, None) => write!(f, "dnat to {addr}"),
            Action::Redirect(addr, Some(port)) => {
                write!(f, "dnat to {}", SocketAddr::new(*addr, *port))
            }
            Action::RedirectBy(key, map) => write!(
                f,
                "dnat {} to {} map @{map}",
                family(version),
                fields(version, key)
            ),
            Action::RedirectInto(addr, length) => {
                let host = version.hostmask(*length);
                write!(f, "dnat to {} daddr & {host} | {addr}", family(version))
            }
            Action::Balance(backends, port) => {
                write!(f, "dnat to numgen inc mod {} map {{ ", backends.len())?;
                for (index, addr) in backends.iter().enumerate() {
                    write!(f, "{}{index} : {addr}", if index == 0 { "" } else { ", " })?;
                }

                f.write_str(" }")?;
                port.map_or(Ok(()), |port| write!(f, ":{port}"))
            }
            Action::Masquerade => f.write_str("masquerade"),
            Action::SendFrom(addr) => write!(f, "snat to {addr}"),
            Action::MarkConnection(key, map) => {
                write!(f, "ct mark set {} map @{map}", fields(version, key))
            }
            Action::MarkPacket => f.write_str("meta mark set ct mark"),
            Action::MarkPacketBy(key, map) => {
                write!(f, "meta mark set {} map @{map}", fields(version, key))
            }
            Action::ClearMark => f.write_str("meta mark set 0x00000000"),
            Action::SetPriority(number) => write!(f, "meta priority set {number:#010x}"),
            Action::CopyToLoopback => write!(f, "dup to {} device \"lo\"", version.loopback()),
            Action::AllowFragments => f.write_str("ip frag-off set 0"),
            Action::Reject => f.write_str("reject"),
            Action::Reset => f.write_str("reject with tcp reset"),
        }
    }
}

impl Rule {
    /// Renders the rule for a table of this version.
    pub fn to_text(&self, version: IpVersion) -> String {
        let conditions = self
            .matches
            .iter()
            .map(|one| format!("{} ", In(version, one)));
        conditions
            .chain([In(version, &self.action).to_string()])
            .collect()
    }
}
