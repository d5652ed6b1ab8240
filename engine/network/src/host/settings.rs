//! Changes the kernel settings of the host that containers need.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use shoal_engine_sys::fs::ignore_missing;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netns;
use shoal_engine_sys::nft::foreign;

use super::Host;
use crate::error::{NetworkError, Result};
use crate::rules::legacy;

const IPV6_LINKS: &str = "/proc/sys/net/ipv6/conf";

/// Returns whether the kernel has IPv6. It may still be switched off on all links.
pub(crate) fn has_ipv6() -> bool {
    static FOUND: LazyLock<bool> = LazyLock::new(|| Path::new(IPV6_LINKS).exists());
    *FOUND
}

/// Lets the links that accept router advertisements go on with it when the thread's namespace forwards IPv6. The kernel
/// would otherwise remove the default routes that it has learned from them. The entry `default` covers future links.
fn keep_router_advertisements() -> io::Result<()> {
    for entry in std::fs::read_dir(IPV6_LINKS)? {
        let link = entry?.file_name();
        let setting = |name| format!("ipv6/conf/{}/{name}", link.display());
        let is =
            |name, value| netns::read_setting(&setting(name)).is_ok_and(|found| found == value);
        if is("accept_ra", "1") && is("forwarding", "0") {
            // The link may just have been removed.
            ignore_missing(netns::write_setting(&setting("accept_ra"), "2"))?;
        }
    }
    Ok(())
}

impl Host {
    /// Returns whether the daemon writes packet filter rules for an IP version.
    pub(crate) fn writes_rules(&self, version: IpVersion) -> bool {
        match version {
            IpVersion::V4 => self.options.rules,
            IpVersion::V6 => self.options.ipv6_rules && has_ipv6(),
        }
    }

    /// Enables forwarding on the host. Returns whether that changed the setting.
    ///
    /// The host must not become a router for everyone. Therefore forwarded packets are first dropped by
    /// default, as dockerd does.
    pub(crate) fn ensure_forwarding(&self, version: IpVersion) -> Result<bool> {
        if !self.options.forwarding {
            return Ok(false);
        }

        let setting = match version {
            IpVersion::V4 => "ipv4/ip_forward",
            IpVersion::V6 => "ipv6/conf/all/forwarding",
        };
        let failed =
            |verb: &str| NetworkError::io(format!("{verb} net.{}", setting.replace('/', ".")));
        if self
            .enter(|| netns::read_setting(setting))?
            .map_err(failed("read"))?
            != "0"
        {
            return Ok(false);
        }
        if self.writes_rules(version) && self.options.drop_strangers {
            if legacy::is_selected() {
                self.enter(|| legacy::drop_forwarded(version))?
                    .map_err(NetworkError::io("set the policy of chain FORWARD"))?;
            } else {
                foreign::drop_forwarded(self.rules.lock().table.socket(), version)?;
            }
        }
        if version == IpVersion::V6 {
            self.enter(keep_router_advertisements)?
                .map_err(NetworkError::io("set net.ipv6.conf.*.accept_ra"))?;
        }
        self.enter(|| netns::write_setting(setting, "1"))?
            .map_err(failed("enable"))?;
        Ok(true)
    }

    pub(crate) fn disable_ipv6(&self, link: &str) -> Result<()> {
        // Ignore the error, because kernels without IPv6 do not have this setting.
        let disable = || netns::write_setting(&format!("ipv6/conf/{link}/disable_ipv6"), "1");
        self.enter(disable).map(drop)
    }

    /// Enables IPv6 on a link of the host. On a link of the daemon, containers cannot announce themselves as the host's
    /// routers, and the link-local address is usable at once.
    pub(crate) fn enable_ipv6(&self, link: &str, is_own: bool) -> Result<()> {
        let own = ["accept_ra", "accept_dad"].into_iter().filter(|_| is_own);
        let clear = |name| netns::write_setting(&format!("ipv6/conf/{link}/{name}"), "0");
        self.enter(|| own.chain(["disable_ipv6"]).try_for_each(clear))?
            .map_err(NetworkError::io(format!("enable IPv6 on link {link}")))
    }

    /// Switches the routing of loopback addresses on a link of the host. Rules for ports that are published on
    /// 127.0.0.1 need it. Without the daemon's rules it stays off: the link's neighbours would reach all programs
    /// that listen on 127.0.0.1.
    pub(crate) fn route_loopback(&self, name: &str, is_needed: bool) -> Result<()> {
        let value = if is_needed && self.options.rules {
            "1"
        } else {
            "0"
        };
        let write = || netns::write_setting(&format!("ipv4/conf/{name}/route_localnet"), value);
        self.enter(write)?.map_err(NetworkError::io(format!(
            "set net.ipv4.conf.{name}.route_localnet"
        )))
    }
}
