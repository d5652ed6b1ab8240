//! The two versions of IP, and the forms in which the kernel takes their addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An address family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
pub enum IpVersion {
    #[default]
    #[strum(serialize = "IPv4")]
    V4,
    #[strum(serialize = "IPv6")]
    V6,
}

impl IpVersion {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(addr: impl Into<IpAddr>) -> Self {
        match addr.into() {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// Returns whether the address has this version.
    pub fn has(self, addr: impl Into<IpAddr>) -> bool {
        Self::of(addr) == self
    }

    /// Returns 0.0.0.0 or `::`.
    pub const fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            Self::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        }
    }

    /// Returns 127.0.0.1 or `::1`.
    pub const fn loopback(self) -> IpAddr {
        match self {
            Self::V4 => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Self::V6 => IpAddr::V6(Ipv6Addr::LOCALHOST),
        }
    }

    /// Returns the length of an address in bits.
    pub const fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }

    /// Returns the kernel's number of the address family, which netfilter uses too.
    pub const fn family(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// Returns the address whose first `length` bits are set.
    pub fn netmask(self, length: u8) -> IpAddr {
        let host_bits = u32::from(self.bits().saturating_sub(length));
        self.address(u128::MAX.checked_shl(host_bits).unwrap_or(0))
    }

    /// Returns the address whose bits after the first `length` are set.
    pub fn hostmask(self, length: u8) -> IpAddr {
        self.address(!number(self.netmask(length)))
    }

    /// Returns the address that consists of the last bits of `number`.
    pub fn address(self, number: u128) -> IpAddr {
        let [.., a, b, c, d] = number.to_be_bytes();
        match self {
            Self::V4 => IpAddr::from([a, b, c, d]),
            Self::V6 => IpAddr::from(number.to_be_bytes()),
        }
    }
}

/// Returns an address as a number; the reverse of [`IpVersion::address`].
pub fn number(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => u32::from(addr).into(),
        IpAddr::V6(addr) => addr.into(),
    }
}

/// Returns the address if it is one of IPv4.
pub fn v4(addr: IpAddr) -> Option<Ipv4Addr> {
    match addr {
        IpAddr::V4(addr) => Some(addr),
        IpAddr::V6(_) => None,
    }
}

/// Returns the address if it is one of IPv6.
pub fn v6(addr: IpAddr) -> Option<Ipv6Addr> {
    match addr {
        IpAddr::V4(_) => None,
        IpAddr::V6(addr) => Some(addr),
    }
}

/// Returns the 4 or 16 bytes of an address.
pub fn octets(addr: IpAddr) -> Vec<u8> {
    match addr {
        IpAddr::V4(addr) => addr.octets().to_vec(),
        IpAddr::V6(addr) => addr.octets().to_vec(),
    }
}

/// Reads an address of 4 or 16 bytes.
pub fn from_octets(bytes: &[u8]) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let long = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    short.or(long).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_have_the_length_of_their_version() {
        let text = |addr: IpAddr| addr.to_string();
        assert_eq!(text(IpVersion::V4.netmask(20)), "255.255.240.0");
        assert_eq!(text(IpVersion::V4.netmask(0)), "0.0.0.0");
        assert_eq!(text(IpVersion::V4.hostmask(8)), "0.255.255.255");
        assert_eq!(text(IpVersion::V6.netmask(20)), "ffff:f000::");
        assert_eq!(text(IpVersion::V6.netmask(0)), "::");
        assert_eq!(text(IpVersion::V6.hostmask(127)), "::1");
    }
}
