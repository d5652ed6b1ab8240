//! Begins and ends the exemption of published ports from the host's input rules.

use std::collections::BTreeSet;

use shoal_proto::error::Failure;
use shoal_proto::spec::Protocol;

use super::NetworkController;
use crate::firewalls::exemption::Source;
use crate::types::PortPublish;

impl NetworkController {
    /// Names the ports of the containers that have lost their sandboxes, and will start again. The first call after an
    /// upgrade exempts them.
    pub async fn inherit_ports(&self, ports: Vec<PortPublish>) -> Result<(), Failure> {
        self.run(move |core| {
            let is_fixed =
                |port: &&PortPublish| port.host_port != 0 && port.host_port == port.host_port_end;
            let is_open = |port: &&PortPublish| port.host_ip.is_none_or(|addr| !addr.is_loopback());
            let open = ports.iter().filter(is_fixed).filter(is_open);
            let open = open.map(|port| (port.protocol, port.host_port));
            match core.firewalls.exemption.inherit(Source::Containers, open) {
                true => core.sync_host_rules(),
                false => Ok(()),
            }
        })
        .await
    }

    /// Notes that the node is in no cluster, so that an upgrade exempts no port of a cluster that it joins later. The
    /// first call after an upgrade blocks briefly.
    pub fn inherit_no_mesh(&self) {
        self.core.firewalls.exemption.inherit(Source::Cluster, []);
    }

    /// Lets these ports bypass the host's input rules, whichever container or service publishes them.
    pub async fn exempt_ports(&self, ports: BTreeSet<(Protocol, u16)>) -> Result<(), Failure> {
        self.run(move |core| {
            core.firewalls.exemption.add(ports)?;
            core.sync_host_rules()
        })
        .await
    }

    /// Lets the host's input rules decide about new connections to all published ports.
    pub async fn end_exemption(&self) -> Result<(), Failure> {
        self.run(|core| {
            core.firewalls.exemption.end()?;
            core.sync_host_rules()
        })
        .await
    }

    /// Returns the ports that bypass the host's input rules.
    pub fn exemption(&self) -> BTreeSet<(Protocol, u16)> {
        self.core.firewalls.exemption.ports()
    }

    /// Returns the commands that keep these ports open without their exemption; none on a host without input rules.
    pub fn exemption_rules(&self) -> Vec<String> {
        self.core.firewalls.exemption_rules()
    }

    /// Returns the problem and its cure; `None` if no port bypasses a firewall.
    pub fn exemption_warning(&self) -> Option<String> {
        self.core.firewalls.exemption_warning()
    }
}
