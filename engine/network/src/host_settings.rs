//! Changes the kernel settings of the host that containers need.

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netns;
use shoal_engine_sys::nft::foreign;

use super::core::{Core, SETTING_FORWARD};
use super::error::{NetworkError, Result};
use super::rules::legacy;

impl Core {
    /// Enables IPv4 forwarding on the host. Returns whether that changed the setting.
    ///
    /// The host must not become a router for everyone. Therefore forwarded packets are first dropped by
    /// default, as dockerd does.
    pub(super) fn ensure_forwarding(&self) -> Result<bool> {
        if !self.options.local.forwarding {
            return Ok(false);
        }

        let is_on = self
            .in_host_namespace(|| netns::read_setting(SETTING_FORWARD))?
            .map_err(NetworkError::io("read net.ipv4.ip_forward"))?
            == "1";
        if is_on {
            return Ok(false);
        }
        if self.options.local.rules && self.options.local.drop_strangers {
            if legacy::is_selected() {
                self.in_host_namespace(legacy::drop_forwarded)?
                    .map_err(NetworkError::io("set the policy of chain FORWARD"))?;
            } else {
                foreign::drop_forwarded(self.rules.lock().table.socket(), IpVersion::V4)?;
            }
        }
        self.in_host_namespace(|| netns::write_setting(SETTING_FORWARD, "1"))?
            .map_err(NetworkError::io("enable net.ipv4.ip_forward"))?;
        Ok(true)
    }

    /// Prepares a link of the host for containers. Disables IPv6 on the link if the daemon has created it.
    pub(super) fn link_settings(&self, name: &str, is_own: bool) -> Result<()> {
        if is_own {
            // Ignore the error, because kernels without IPv6 do not have this setting.
            let disable = || netns::write_setting(&format!("ipv6/conf/{name}/disable_ipv6"), "1");
            drop(self.in_host_namespace(disable)?);
        }
        self.route_loopback(name, true)
    }

    /// Switches the routing of loopback addresses on a link of the host. Rules for ports that are published on
    /// 127.0.0.1 need it. Without the daemon's rules it stays off: the link's neighbours would reach all programs
    /// that listen on 127.0.0.1.
    pub(super) fn route_loopback(&self, name: &str, is_needed: bool) -> Result<()> {
        let value = if is_needed && self.options.local.rules {
            "1"
        } else {
            "0"
        };
        let write = || netns::write_setting(&format!("ipv4/conf/{name}/route_localnet"), value);
        self.in_host_namespace(write)?
            .map_err(NetworkError::io(format!(
                "set net.ipv4.conf.{name}.route_localnet"
            )))
    }
}
