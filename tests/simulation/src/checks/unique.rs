//! No address and no port is given twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::Ipv4Addr;

use shoal_manager_core::store::Store;
use shoal_proto::id::NetworkId;
use shoal_proto::spec::PublishMode;

use crate::checks::Violation;

/// The owners of addresses or ports.
struct Owners<K>(BTreeMap<K, String>);

impl<K: Ord + Debug + Copy> Owners<K> {
    fn take(&mut self, key: K, owner: String) -> Result<(), Violation> {
        let text = format!("{key:?} belongs to {owner}");
        match self.0.insert(key, owner) {
            None => Ok(()),
            Some(other) => Err(Violation::new("unique", format!("{text} and {other}"))),
        }
    }
}

/// Checks the addresses on all networks, and the published ports.
pub(super) fn check(store: &Store) -> Result<(), Violation> {
    check_addresses(store)?;
    check_ports(store)
}

fn check_addresses(store: &Store) -> Result<(), Violation> {
    let mut owners: Owners<(NetworkId, Ipv4Addr)> = Owners(BTreeMap::new());
    for service in store.services() {
        for vip in &service.endpoint.virtual_ips {
            let owner = format!("service {}", service.spec.name);
            owners.take((vip.network, vip.addr), owner)?;
        }
    }

    for task in store
        .tasks()
        .filter(|task| !task.status.state.is_terminal())
    {
        for attachment in &task.networks {
            if let Some(addr) = attachment.addr {
                let owner = format!("task {}", task.name());
                owners.take((attachment.network, addr.addr()), owner)?;
            }
        }
    }

    for one in store.attachments() {
        let owner = format!("container {}", one.name);
        owners.take((one.network, one.addr.addr()), owner)?;
    }

    if let Some(ingress) = store.ingress_network() {
        for node in store.nodes() {
            if let Some(addr) = node.ingress_address {
                owners.take((ingress.id, addr), format!("node {}", node.id))?;
            }
        }
    }

    let all = store.networks().filter_map(|network| network.subnets());
    let subnets = BTreeSet::from_iter(
        all.flat_map(|all| all.ipv4())
            .map(|one| one.subnet)
            .zip(0..),
    );
    let mut pairs = subnets.iter().zip(subnets.iter().skip(1));
    if let Some(((first, _), (second, _))) =
        pairs.find(|((first, _), (second, _))| first.contains(second))
    {
        let text = format!("the subnets {first} and {second} overlap");
        return Err(Violation::new("unique", text));
    }

    Ok(())
}

fn check_ports(store: &Store) -> Result<(), Violation> {
    let mut ingress = Owners(BTreeMap::new());
    for service in store.services().filter(|one| !one.pending_delete) {
        for port in &service.endpoint.ports {
            if port.mode == PublishMode::Ingress && port.published != 0 {
                let owner = format!("service {}", service.spec.name);
                ingress.take((port.protocol, port.published), owner)?;
            }
        }
    }

    let mut host = Owners(BTreeMap::new());
    for task in store
        .tasks()
        .filter(|task| !task.status.state.is_terminal())
    {
        let Some(node) = task.node_id else {
            continue;
        };
        for port in &task.ports {
            if port.mode == PublishMode::Host && port.published != 0 {
                let owner = format!("task {}", task.name());
                host.take((node, port.protocol, port.published), owner)?;
            }
        }
    }

    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use shoal_manager_core::store::change::{Change, Object};
    use shoal_proto::id::{ServiceId, TaskId};
    use shoal_proto::object::{Task, TaskState};
    use shoal_proto::time::Timestamp;

    use super::*;

    /// A store that is filled with objects.
    #[derive(Default)]
    pub(in crate::checks) struct Built {
        pub(in crate::checks) store: Store,
    }

    impl Built {
        pub(in crate::checks) fn add(&mut self, object: impl Into<Object>) {
            let version = self.store.version() + 1;
            self.store
                .apply(version, Timestamp(5), &[Change::create(object)])
                .unwrap();
        }
    }

    pub(in crate::checks) fn task(id: u128, service: u128, slot: u64, state: TaskState) -> Task {
        let mut task = Task {
            id: TaskId::from_bits(id + 1),
            service_id: ServiceId::from_bits(service),
            service_name: Arc::from("web"),
            slot,
            desired_state: TaskState::Running,
            ..Task::default()
        };
        task.status.state = state;
        task
    }

    #[test]
    fn a_second_owner_is_named() {
        let mut owners = Owners(BTreeMap::new());
        owners.take(1, "a".to_owned()).unwrap();
        owners.take(2, "b".to_owned()).unwrap();
        let found = owners.take(1, "c".to_owned()).unwrap_err();
        assert_eq!(found.text, "1 belongs to c and a");
    }
}
