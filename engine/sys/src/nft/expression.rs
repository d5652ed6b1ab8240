//! Compiles rules to the expressions that the kernel evaluates. Expressions pass values to each
//! other in registers.

use std::net::IpAddr;

use super::{Action, Datum, Field, Match, Rule, Verdict};
use crate::ip::{self, IpVersion, octets};
use crate::netlink::link::LOOPBACK;

/// An expression of the kernel. Register 0 holds the verdict. Registers 1 to 4 hold 16 bytes each.
/// Registers 8 to 23 refer to the same memory in units of 4 bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Expression {
    Meta {
        key: u32,
        register: u32,
    },
    Payload {
        base: u32,
        offset: u32,
        length: u32,
        register: u32,
    },
    Connection {
        key: u32,
        register: u32,
    },
    AddressType {
        register: u32,
        of_source: bool,
    },
    /// Writes register 1 to a property of the packet.
    SetMeta {
        key: u32,
    },
    /// Writes register 1 to a property of the connection.
    SetConnection {
        key: u32,
    },
    /// Keeps the bits of `mask` in a register, and then flips those of `flip`.
    Mask {
        register: u32,
        mask: Vec<u8>,
        flip: Vec<u8>,
    },
    Compare {
        equal: bool,
        data: Vec<u8>,
    },
    Lookup {
        set: SetName,
        result: Option<u32>,
        negate: bool,
    },
    Data {
        register: u32,
        data: Vec<u8>,
    },
    Verdict(Verdict),
    Translate {
        port_register: Option<u32>,
    },
    /// Makes register 1 the source address.
    TranslateSource,
    Masquerade,
    /// Sends a copy to the address in register 1, through the link in register 2.
    Duplicate,
    /// Writes register 1 to the flags and the fragment offset of IPv4, and corrects the header's checksum.
    SetFragment,
    Number {
        modulus: u32,
    },
    Reject {
        reset: bool,
    },
}

/// The set that a lookup uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SetName {
    Named(String),
    /// An anonymous map that belongs to the rule. It maps the numbers 0, 1, 2, … to the given
    /// addresses.
    Own(Vec<IpAddr>),
}

const LINK: u32 = 0;
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;
const META_PRIORITY: u32 = 2;
const META_MARK: u32 = 3;
const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_IIFTYPE: u32 = 8;
const ETHERNET: u16 = 1;
const META_L4PROTO: u32 = 16;
const META_IIFGROUP: u32 = 21;
const META_OIFGROUP: u32 = 22;
const CT_STATE: u32 = 0;
const CT_STATUS: u32 = 2;
const CT_MARK: u32 = 3;
const STATE_ESTABLISHED_RELATED: u32 = 6;
const STATUS_DST_NAT: u32 = 0x20;
const TYPE_LOCAL: u32 = 2;

/// Returns the register that begins `quarters` units of 4 bytes after the start of register 1. Uses
/// the register numbers that `nft` uses.
fn register(quarters: u32) -> u32 {
    if quarters == 0 { 1 } else { 8 + quarters }
}

impl Field {
    /// Returns the size of the field in units of 4 bytes.
    fn quarters(self, version: IpVersion) -> u32 {
        match self {
            Self::Input | Self::Output => 4,
            Self::SourceMac => 2,
            Self::ConnectionMark => 1,
            Self::Protocol | Self::Port => 1,
            Self::Source | Self::SourceNetwork(_) | Self::Destination => {
                u32::from(version.bits() / 32)
            }
        }
    }

    /// Loads the first `bytes` of an address field.
    fn load_address(self, version: IpVersion, bytes: u8, register: u32) -> Expression {
        let offset = match (version, self == Self::Destination) {
            (IpVersion::V4, false) => 12,
            (IpVersion::V4, true) => 16,
            (IpVersion::V6, false) => 8,
            (IpVersion::V6, true) => 24,
        };
        Expression::Payload {
            base: NETWORK,
            offset,
            length: bytes.into(),
            register,
        }
    }

    fn load(self, version: IpVersion, register: u32) -> Expression {
        match self {
            Self::Source | Self::SourceNetwork(_) | Self::Destination => {
                self.load_address(version, version.bits() / 8, register)
            }
            Self::Port => Expression::Payload {
                base: TRANSPORT,
                offset: 2,
                length: 2,
                register,
            },
            Self::SourceMac => Expression::Payload {
                base: LINK,
                offset: 6,
                length: 6,
                register,
            },
            Self::ConnectionMark => Expression::Connection {
                key: CT_MARK,
                register,
            },
            Self::Protocol => Expression::Meta {
                key: META_L4PROTO,
                register,
            },
            Self::Input => Expression::Meta {
                key: META_IIFNAME,
                register,
            },
            Self::Output => Expression::Meta {
                key: META_OIFNAME,
                register,
            },
        }
    }
}

fn keep(register: u32, mask: impl Into<Vec<u8>>) -> Expression {
    let mask = mask.into();
    Expression::Mask {
        register,
        flip: vec![0; mask.len()],
        mask,
    }
}

fn load_key(version: IpVersion, fields: &[Field], out: &mut Vec<Expression>) {
    // The bytes are an address only in a frame of Ethernet. `nft` generates the same check.
    if fields.contains(&Field::SourceMac) {
        out.push(Expression::Meta {
            key: META_IIFTYPE,
            register: 1,
        });
        out.push(Expression::Compare {
            equal: true,
            data: ETHERNET.to_ne_bytes().to_vec(),
        });
    }

    let mut quarters = 0;
    for field in fields {
        let register = register(quarters);
        out.push(field.load(version, register));
        if let Field::SourceNetwork(length) = field {
            out.push(keep(register, octets(version.netmask(*length))));
        }

        quarters += field.quarters(version);
    }
}

pub(super) fn interface_bytes(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(16, 0);
    bytes
}

impl Datum {
    /// Returns the value as it is stored in registers, padded to a multiple of 4 bytes.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = match self {
            Self::Address(addr) => octets(*addr),
            Self::Protocol(number) => vec![*number],
            Self::Port(port) => port.to_be_bytes().to_vec(),
            Self::Interface(name) => interface_bytes(name),
            Self::Mac(mac) => mac.to_vec(),
            Self::Mark(mark) => mark.to_ne_bytes().to_vec(),
        };

        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }
}

/// Returns the bytes of the first address of a subnet.
fn network(addr: IpAddr, length: u8) -> Vec<u8> {
    let version = IpVersion::of(addr);
    octets(version.address(ip::number(addr) & ip::number(version.netmask(length))))
}

fn subnet(field: Field, addr: IpAddr, length: u8, equal: bool, out: &mut Vec<Expression>) {
    let version = IpVersion::of(addr);
    let mut data = network(addr, length);
    if length > 0 && length.is_multiple_of(8) {
        // A prefix of whole bytes can be compared without a mask. `nft` generates the same
        // expressions.
        out.push(field.load_address(version, length / 8, 1));
        data.truncate(usize::from(length / 8));
    } else {
        out.push(field.load(version, 1));
        out.push(keep(1, octets(version.netmask(length))));
    }

    out.push(Expression::Compare { equal, data });
}

fn bits(load: Expression, mask: u32, out: &mut Vec<Expression>) {
    out.push(load);
    out.push(keep(1, mask.to_ne_bytes()));
    out.push(Expression::Compare {
        equal: false,
        data: vec![0; 4],
    });
}

fn mark(value: u32, mask: u32, out: &mut Vec<Expression>) {
    out.push(Expression::Meta {
        key: META_MARK,
        register: 1,
    });
    out.push(keep(1, mask.to_ne_bytes()));
    out.push(Expression::Compare {
        equal: true,
        data: value.to_ne_bytes().to_vec(),
    });
}

fn meta(key: u32, value: u32, equal: bool, out: &mut Vec<Expression>) {
    out.push(Expression::Meta { key, register: 1 });
    out.push(Expression::Compare {
        equal,
        data: value.to_ne_bytes().to_vec(),
    });
}

/// The identifier follows the UDP header and four bytes of flags (RFC 7348).
fn vni(vni: u32, equal: bool, out: &mut Vec<Expression>) {
    out.push(Expression::Payload {
        base: TRANSPORT,
        offset: 12,
        length: 3,
        register: 1,
    });
    out.push(Expression::Compare {
        equal,
        data: vni.to_be_bytes()[1..].to_vec(),
    });
}

/// The frame follows the headers of UDP and VXLAN, and begins with its two MAC addresses.
fn frame_source(end: [u8; 4], out: &mut Vec<Expression>) {
    out.push(Expression::Payload {
        base: TRANSPORT,
        offset: 24,
        length: 4,
        register: 1,
    });
    out.push(Expression::Compare {
        equal: true,
        data: end.to_vec(),
    });
}

fn protocol(number: u8, out: &mut Vec<Expression>) {
    out.push(Expression::Meta {
        key: META_L4PROTO,
        register: 1,
    });
    out.push(Expression::Compare {
        equal: true,
        data: vec![number],
    });
}

impl Match {
    fn compile(&self, version: IpVersion, out: &mut Vec<Expression>) {
        match self {
            Self::Interface(field, name) | Self::NotInterface(field, name) => {
                out.push(field.load(version, 1));
                let equal = matches!(self, Self::Interface(..));
                out.push(Expression::Compare {
                    equal,
                    data: interface_bytes(name),
                });
            }
            Self::Subnet(field, addr, length) => subnet(*field, *addr, *length, true, out),
            Self::NotSubnet(field, addr, length) => subnet(*field, *addr, *length, false, out),
            Self::In(fields, set) | Self::NotIn(fields, set) => {
                load_key(version, fields, out);
                let negate = matches!(self, Self::NotIn(..));
                out.push(Expression::Lookup {
                    set: SetName::Named(set.clone()),
                    result: None,
                    negate,
                });
            }
            Self::Protocol(number) => protocol(*number, out),
            Self::Port(number, port) => {
                protocol(*number, out);
                out.push(Field::Port.load(version, 1));
                out.push(Expression::Compare {
                    equal: true,
                    data: port.to_be_bytes().to_vec(),
                });
            }
            Self::Priority(number) => meta(META_PRIORITY, *number, true, out),
            Self::InputGroup(number) => meta(META_IIFGROUP, *number, true, out),
            Self::NotInputGroup(number) => meta(META_IIFGROUP, *number, false, out),
            Self::NotOutputGroup(number) => meta(META_OIFGROUP, *number, false, out),
            Self::Vni(number) => vni(*number, true, out),
            Self::NotVni(number) => vni(*number, false, out),
            Self::FrameSource(end) => frame_source(*end, out),
            Self::OneOf(count) => {
                out.push(Expression::Number { modulus: *count });
                out.push(Expression::Compare {
                    equal: true,
                    data: vec![0; 4],
                });
            }
            Self::Mark { value, mask } => mark(*value, *mask, out),
            Self::LocalDestination | Self::LocalSource => {
                out.push(Expression::AddressType {
                    register: 1,
                    of_source: *self == Self::LocalSource,
                });
                out.push(Expression::Compare {
                    equal: true,
                    data: TYPE_LOCAL.to_ne_bytes().to_vec(),
                });
            }
            Self::Established => {
                bits(
                    Expression::Connection {
                        key: CT_STATE,
                        register: 1,
                    },
                    STATE_ESTABLISHED_RELATED,
                    out,
                );
            }
            Self::Translated => bits(
                Expression::Connection {
                    key: CT_STATUS,
                    register: 1,
                },
                STATUS_DST_NAT,
                out,
            ),
        }
    }
}

fn translate(port: Option<u16>, out: &mut Vec<Expression>) {
    if let Some(port) = port {
        out.push(Expression::Data {
            register: 2,
            data: port.to_be_bytes().to_vec(),
        });
    }

    out.push(Expression::Translate {
        port_register: port.map(|_| 2),
    });
}

fn set_meta(key: u32, value: u32, out: &mut Vec<Expression>) {
    let data = value.to_ne_bytes().to_vec();
    out.push(Expression::Data { register: 1, data });
    out.push(Expression::SetMeta { key });
}

/// Loads the value that a map holds for the key into register 1.
fn load_value(version: IpVersion, fields: &[Field], map: &str, out: &mut Vec<Expression>) {
    load_key(version, fields, out);
    out.push(Expression::Lookup {
        set: SetName::Named(map.to_owned()),
        result: Some(1),
        negate: false,
    });
}

fn copy_to_loopback(version: IpVersion, out: &mut Vec<Expression>) {
    let operands = [
        (1, octets(version.loopback())),
        (2, LOOPBACK.to_ne_bytes().to_vec()),
    ];
    out.extend(operands.map(|(register, data)| Expression::Data { register, data }));
    out.push(Expression::Duplicate);
}

impl Action {
    fn compile(&self, version: IpVersion, out: &mut Vec<Expression>) {
        match self {
            Self::Verdict(verdict) => out.push(Expression::Verdict(verdict.clone())),
            Self::Lookup(fields, map) => {
                load_key(version, fields, out);
                out.push(Expression::Lookup {
                    set: SetName::Named(map.clone()),
                    result: Some(0),
                    negate: false,
                });
            }
            Self::Redirect(addr, port) => {
                out.push(Expression::Data {
                    register: 1,
                    data: octets(*addr),
                });

                translate(*port, out);
            }
            Self::RedirectBy(fields, map) => {
                load_value(version, fields, map, out);
                out.push(Expression::Translate {
                    port_register: Some(register(Field::Destination.quarters(version))),
                });
            }
            Self::RedirectInto(addr, length) => {
                out.push(Field::Destination.load(version, 1));
                out.push(Expression::Mask {
                    register: 1,
                    mask: octets(version.hostmask(*length)),
                    flip: network(*addr, *length),
                });

                translate(None, out);
            }
            Self::Balance(backends, port) => {
                out.push(Expression::Number {
                    modulus: u32::try_from(backends.len()).unwrap_or(u32::MAX),
                });
                out.push(Expression::Lookup {
                    set: SetName::Own(backends.clone()),
                    result: Some(1),
                    negate: false,
                });

                translate(*port, out);
            }
            Self::SendFrom(addr) => {
                let data = octets(*addr);
                out.extend([
                    Expression::Data { register: 1, data },
                    Expression::TranslateSource,
                ]);
            }
            Self::Masquerade => out.push(Expression::Masquerade),
            Self::MarkConnection(fields, map) => {
                load_value(version, fields, map, out);
                out.push(Expression::SetConnection { key: CT_MARK });
            }
            Self::MarkPacket => {
                out.push(Field::ConnectionMark.load(version, 1));
                out.push(Expression::SetMeta { key: META_MARK });
            }
            Self::MarkPacketBy(fields, map) => {
                load_value(version, fields, map, out);
                out.push(Expression::SetMeta { key: META_MARK });
            }
            Self::ClearMark => set_meta(META_MARK, 0, out),
            Self::SetPriority(number) => set_meta(META_PRIORITY, *number, out),
            Self::CopyToLoopback => copy_to_loopback(version, out),
            Self::AllowFragments => {
                let data = vec![0; 2];
                out.extend([
                    Expression::Data { register: 1, data },
                    Expression::SetFragment,
                ]);
            }
            Self::Reject => out.push(Expression::Reject { reset: false }),
            Self::Reset => out.push(Expression::Reject { reset: true }),
        }
    }
}

impl Rule {
    pub(super) fn compile(&self, version: IpVersion) -> Vec<Expression> {
        let mut out = Vec::with_capacity(8);
        for condition in &self.matches {
            condition.compile(version, &mut out);
        }

        self.action.compile(version, &mut out);
        out
    }
}
