//! Links that send their frames through a parent link: macvlan and VLAN devices, and a parent that leads
//! nowhere.

use std::os::fd::{AsRawFd, BorrowedFd};

use super::{
    IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_NET_NS_FD, Mac,
    RTM_NEWLINK, create, header,
};
use crate::netlink::{NLM_F_CREATE, NLM_F_EXCL, Request};

const IFLA_LINK: u16 = 5;
const IFLA_MACVLAN_MODE: u16 = 1;
const IFLA_VLAN_ID: u16 = 1;

/// Decides how the macvlan devices of one parent reach each other. The numbers are the kernel's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MacvlanMode {
    /// Not at all.
    Private = 1,
    /// Through a switch that sends frames back to their port.
    Vepa = 2,
    /// Directly.
    Bridge = 4,
    /// The parent has only one device, which gets all its frames and its MAC address.
    Passthru = 8,
}

/// Settings of a macvlan device.
#[derive(Debug, Clone, Copy)]
pub struct Macvlan<'a> {
    /// Name of the device in `netns`.
    pub name: &'a str,
    /// Interface index of the parent, in the namespace of the netlink socket.
    pub parent: u32,
    pub mode: MacvlanMode,
    /// `None` lets the kernel choose the address.
    pub mac: Option<Mac>,
    /// Network namespace in which the device is created.
    pub netns: BorrowedFd<'a>,
}

/// Returns a request that creates an inactive macvlan device with the MTU of its parent.
pub fn create_macvlan(macvlan: &Macvlan<'_>) -> Request {
    let what = format!("create macvlan link {}", macvlan.name);
    let mut request = Request::new(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, what)
        .body(&header(0, false))
        .attr_str(IFLA_IFNAME, macvlan.name)
        .attr_u32(IFLA_LINK, macvlan.parent)
        .attr_u32(IFLA_NET_NS_FD, macvlan.netns.as_raw_fd().cast_unsigned());
    if let Some(mac) = macvlan.mac {
        request.put(IFLA_ADDRESS, &mac);
    }

    request.nest(IFLA_LINKINFO, |info| {
        info.put_str(IFLA_INFO_KIND, "macvlan");
        info.put_nest(IFLA_INFO_DATA, |data| {
            data.put_u32(IFLA_MACVLAN_MODE, macvlan.mode as u32);
        });
    })
}

/// Returns a request that creates an active device for the 802.1Q VLAN `id` on the link `parent`.
pub fn create_vlan(name: &str, parent: u32, id: u16, group: u32) -> Request {
    create(name, group)
        .attr_u32(IFLA_LINK, parent)
        .nest(IFLA_LINKINFO, |info| {
            info.put_str(IFLA_INFO_KIND, "vlan");
            info.put_nest(IFLA_INFO_DATA, |data| {
                data.put(IFLA_VLAN_ID, &id.to_ne_bytes());
            });
        })
}

/// Returns a request that creates an active link which drops all frames.
pub fn create_dummy(name: &str, group: u32) -> Request {
    create(name, group).nest(IFLA_LINKINFO, |info| info.put_str(IFLA_INFO_KIND, "dummy"))
}
