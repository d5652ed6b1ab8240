//! The ports that bypass the host's input rules, because they did so before an upgrade or an import.
//!
//! ## Design notes
//! An upgrade may come with a reboot. The node then learns its ports only from the records of its containers, and
//! from the first state of its cluster. The file names the sources that are still missing.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_proto::error::Failure;
use shoal_proto::spec::Protocol;

use super::input::Firewall;
use crate::error::Result;
use crate::state::disk::Disk;
use crate::types::ClusterNetworkState;

/// Largest number of ports in a warning, which every manager stores.
const NAMED_PORTS: usize = 8;

type Port = (Protocol, u16);

/// A source of the ports that were published before an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Source {
    /// The containers that have kept running.
    Sandboxes,
    /// The containers that will start again.
    Containers,
    /// The routing mesh.
    Cluster,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    ports: BTreeSet<Port>,
    awaited: BTreeSet<Source>,
}

#[derive(Debug)]
pub(crate) struct Exemption {
    disk: Disk,
    stored: Mutex<Stored>,
}

impl Exemption {
    /// Must precede the creation of the first network, which tells a new data root from an upgraded one.
    pub(super) fn open(disk: Disk) -> Self {
        let loaded = disk.load_exemption::<Stored>().unwrap_or_else(|error| {
            let error = Failure::from(error);
            tracing::warn!(%error, "the host's firewall now decides about all published ports");
            Some(Stored::default())
        });
        let stored = loaded.unwrap_or_else(|| {
            let mut first = Stored::default();
            if disk.has_networks() {
                first.awaited = [Source::Sandboxes, Source::Containers, Source::Cluster].into();
            }
            save_or_warn(&disk, &first);
            first
        });
        Self {
            disk,
            stored: Mutex::new(stored),
        }
    }

    pub(crate) fn ports(&self) -> BTreeSet<Port> {
        self.stored.lock().ports.clone()
    }

    /// Exempts the ports if this is the first word of their source since an upgrade. Returns whether it is.
    pub(crate) fn inherit(&self, source: Source, ports: impl IntoIterator<Item = Port>) -> bool {
        let mut stored = self.stored.lock();
        let is_awaited = stored.awaited.remove(&source);
        if is_awaited {
            stored.ports.extend(ports);
            save_or_warn(&self.disk, &stored);
        }
        is_awaited
    }

    /// Calls [`Self::inherit`] with the ports of the routing mesh.
    pub(crate) fn inherit_mesh(&self, cluster: &ClusterNetworkState) {
        let records = cluster.published.values();
        let ports = records.flat_map(|record| record.ports.iter().chain(&record.scoped_ports));
        let numbered = ports.filter(|port| port.published != 0);
        self.inherit(
            Source::Cluster,
            numbered.map(|port| (port.protocol, port.published)),
        );
    }

    pub(crate) fn add(&self, ports: BTreeSet<Port>) -> Result<()> {
        self.change(|stored| stored.ports.extend(ports))
    }

    pub(crate) fn end(&self) -> Result<()> {
        self.change(|stored| *stored = Stored::default())
    }

    /// After an error, the former ports stay exempt.
    fn change(&self, change: impl FnOnce(&mut Stored)) -> Result<()> {
        let mut stored = self.stored.lock();
        let mut changed = stored.clone();
        change(&mut changed);
        self.disk.save_exemption(&changed)?;
        *stored = changed;
        Ok(())
    }
}

/// A full disk must not keep the daemon from starting.
fn save_or_warn(disk: &Disk, stored: &Stored) {
    if let Err(error) = disk.save_exemption(stored) {
        let error = Failure::from(error);
        tracing::warn!(%error, "cannot record the ports that bypass the host's firewall");
    }
}

/// Returns the commands that keep the ports open without their exemption.
pub(super) fn rules(
    ports: impl IntoIterator<Item = Port>,
    firewalls: &BTreeSet<Firewall>,
) -> Vec<String> {
    let mut rules = Vec::new();
    for (protocol, port) in ports {
        rules.extend(firewalls.iter().map(|one| one.allow(protocol, port)));
    }
    rules
}

/// Returns the problem and its cure; `None` if no port bypasses a firewall.
pub(super) fn warning(ports: &BTreeSet<Port>, firewalls: &BTreeSet<Firewall>) -> Option<String> {
    if ports.is_empty() || firewalls.is_empty() {
        return None;
    }

    let first = || ports.iter().copied().take(NAMED_PORTS);
    let names = first().map(|(protocol, port)| format!("{port}/{}", protocol.into_str()));
    let mut names = Vec::from_iter(names).join(", ");
    let mut rules = rules(first(), firewalls).join("; ");
    if ports.len() > NAMED_PORTS {
        names += &format!(" and {} more", ports.len() - NAMED_PORTS);
        rules += "; `shoal system obey-firewall --dry-run` prints the others";
    }
    Some(format!(
        "Published ports bypass the host's firewall, as before the upgrade or import: {names}. Allow those that \
         must stay open ({rules}), and then run `shoal system obey-firewall` on this node"
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const DATABASE: Port = (Protocol::Tcp, 5432);
    const DNS: Port = (Protocol::Udp, 53);

    fn start(root: &Path) -> Exemption {
        let exemption = Exemption::open(Disk::open(root, &root.join("exec")).unwrap());
        std::fs::write(root.join("network/local/ab.json"), "{}").unwrap();
        exemption
    }

    #[test]
    fn a_new_data_root_inherits_no_port() {
        let root = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let exemption = start(root.path());
            exemption.inherit(Source::Sandboxes, [DATABASE]);
            assert!(exemption.ports().is_empty());
        }
    }

    #[test]
    fn an_upgrade_inherits_once_from_each_source_until_the_exemption_ends() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("network")).unwrap();
        std::fs::write(root.path().join("network/networks.json"), "[]").unwrap();
        start(root.path()).inherit(Source::Sandboxes, [DATABASE]);

        let exemption = start(root.path());
        exemption.inherit(Source::Sandboxes, [(Protocol::Tcp, 8080)]);
        exemption.inherit(Source::Cluster, [DNS]);
        assert_eq!(start(root.path()).ports(), BTreeSet::from([DATABASE, DNS]));

        exemption.end().unwrap();
        let exemption = start(root.path());
        exemption.inherit(Source::Containers, [DATABASE]);
        assert!(exemption.ports().is_empty());

        exemption.add([DNS].into()).unwrap();
        assert_eq!(start(root.path()).ports(), BTreeSet::from([DNS]));
    }

    #[test]
    fn only_ports_behind_a_firewall_are_a_problem() {
        let ports = BTreeSet::from([DATABASE, DNS]);
        let ufw = BTreeSet::from([Firewall::Ufw]);
        assert_eq!(warning(&ports, &BTreeSet::new()), None);
        assert_eq!(warning(&BTreeSet::new(), &ufw), None);

        let text = warning(&ports, &ufw).unwrap();
        assert!(
            text.contains("(ufw allow 5432/tcp; ufw allow 53/udp)"),
            "{text}"
        );
        let many = BTreeSet::from_iter((1..=100).map(|port| (Protocol::Tcp, port)));
        let text = warning(&many, &ufw).unwrap();
        assert!(text.contains("8/tcp and 92 more"), "{text}");
    }
}
