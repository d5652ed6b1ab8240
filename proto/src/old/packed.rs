//! The short form of assignments for agents of the releases 0.2 and 0.3. Newer agents get the [`compact`](crate::compact)
//! form, and those of release 485eb5d an encoded [`AssignmentSet`].
//!
//! The usual encoding needs 250 bytes for an endpoint. Here, the tasks of a service form a table whose columns contain
//! only what differs. Other items keep the usual encoding.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use prost::Message as _;
use prost::bytes::Bytes;

use crate::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord,
};
use crate::codec;
use crate::compact::columns::{
    ANSWERS_PROBES, CONTAINER, HOSTNAME, LISTED_EARLY, LOST, Part, Row, SERVING, SHORT_ID,
    UnpackError, address_bytes, address_of, id, id_bytes, ids, middle_of, row, state_flags, to_hex,
};
use crate::id::{NetworkId, NodeId, ServiceId, TaskId};
use crate::wire::{EndpointNode, PackedAssignments, PackedPart, RemovedEndpoints, TaskEndpoints};

/// A table under construction.
struct Table {
    /// The table without its columns of bytes, which a message cannot extend.
    message: TaskEndpoints,
    tasks: Vec<u8>,
    flags: Vec<u8>,
    containers: Vec<u8>,
    /// Positions in the list of nodes.
    nodes: BTreeMap<(NodeId, Option<IpAddr>), u32>,
}

type Tables = BTreeMap<(NetworkId, ServiceId), Table>;

/// Adds a record to the table of its service. Returns false if the record needs the usual encoding.
fn add(tables: &mut Tables, record: &EndpointRecord) -> bool {
    let Some(row) = row(record) else {
        return false;
    };
    let table = tables
        .entry((record.network, row.service))
        .or_insert_with(|| Table::new(record.network, &row));
    if table.message.service_name != row.service_name {
        return false;
    }

    table.add(record, &row);
    true
}

impl Table {
    fn new(network: NetworkId, first: &Row<'_>) -> Self {
        let message = TaskEndpoints {
            network: id_bytes(network.bits()),
            service: id_bytes(first.service.bits()),
            service_name: first.service_name.to_owned(),
            ..TaskEndpoints::default()
        };
        Self {
            message,
            tasks: Vec::new(),
            flags: Vec::new(),
            containers: Vec::new(),
            nodes: BTreeMap::new(),
        }
    }

    fn add(&mut self, record: &EndpointRecord, row: &Row<'_>) {
        // A cluster has far fewer nodes than the limit.
        let next = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let place = (record.node, record.node_addr);
        let node = *self.nodes.entry(place).or_insert(next);
        if node == next {
            self.message.node_list.push(EndpointNode {
                id: id_bytes(record.node.bits()),
                address: address_bytes(record.node_addr),
            });
        }

        self.message.addresses.push(record.addr.into());
        self.message.slots.push(row.slot);
        self.message.nodes.push(node);
        self.tasks.extend(row.task.bits().to_be_bytes());
        self.containers.extend(row.container.iter().flatten());
        let container = row.container.map_or(0, |_| CONTAINER);
        let hostname = row.hostname.map_or(0, |_| HOSTNAME);
        self.flags.push(state_flags(record) | container | hostname);
        self.message.hostnames.extend(row.hostname.cloned());
    }

    fn finish(self) -> TaskEndpoints {
        TaskEndpoints {
            tasks: self.tasks.into(),
            flags: self.flags.into(),
            containers: self.containers.into(),
            ..self.message
        }
    }
}

/// Packs changes that several nodes get. The result is a part of [`PackedAssignments`].
pub fn pack<'a>(
    put: impl IntoIterator<Item = &'a AssignmentItem>,
    remove: impl IntoIterator<Item = AssignmentKey>,
) -> Part {
    let mut tables = Tables::new();
    let mut others = AssignmentSet::default();
    for item in put {
        let is_packed = match item {
            AssignmentItem::Endpoint(record) => add(&mut tables, record),
            _ => false,
        };
        if !is_packed {
            others.put.push(item.clone());
        }
    }

    let mut removed: BTreeMap<NetworkId, Vec<u8>> = BTreeMap::new();
    for key in remove {
        match key {
            AssignmentKey::Endpoint(network, EndpointOwner::Task(task)) => {
                let tasks = removed.entry(network).or_default();
                tasks.extend(task.bits().to_be_bytes());
            }
            key => others.remove.push(key),
        }
    }

    let removed = removed
        .into_iter()
        .map(|(network, tasks)| RemovedEndpoints {
            network: id_bytes(network.bits()),
            tasks: tasks.into(),
        });
    let has_others = !others.put.is_empty() || !others.remove.is_empty();
    let part = PackedPart {
        endpoints: tables.into_values().map(Table::finish).collect(),
        removed: removed.collect(),
        others: if has_others {
            codec::encode(&others).into()
        } else {
            Bytes::new()
        },
    };
    part.encode_to_vec().into()
}

/// Returns the assignments of a packed message.
pub fn unpack(message: &PackedAssignments) -> Result<AssignmentSet, UnpackError> {
    let mut set: AssignmentSet = codec::decode(&message.own)?;
    for part in &message.parts {
        let part = PackedPart::decode(part.clone())?;
        if !part.others.is_empty() {
            let others: AssignmentSet = codec::decode(&part.others)?;
            set.put.extend(others.put);
            set.remove.extend(others.remove);
        }
        for table in &part.endpoints {
            unpack_table(table, &mut set.put)?;
        }
        for removed in &part.removed {
            let network = NetworkId::from_bits(id(&removed.network)?);
            let tasks = ids(&removed.tasks)?;
            let owner = tasks.map(|task| EndpointOwner::Task(TaskId::from_bits(task)));
            set.remove
                .extend(owner.map(|owner| AssignmentKey::Endpoint(network, owner)));
        }
    }

    Ok(set)
}

fn unpack_table(table: &TaskEndpoints, put: &mut Vec<AssignmentItem>) -> Result<(), UnpackError> {
    let network = NetworkId::from_bits(id(&table.network)?);
    let service = ServiceId::from_bits(id(&table.service)?);
    let node =
        |node: &EndpointNode| Ok((NodeId::from_bits(id(&node.id)?), address_of(&node.address)?));
    let node_list: Vec<_> = table
        .node_list
        .iter()
        .map(node)
        .collect::<Result<_, UnpackError>>()?;
    let tasks = ids(&table.tasks)?;
    let (containers, rest) = table.containers.as_chunks::<SHORT_ID>();
    let mut containers = containers.iter();
    let mut hostnames = table.hostnames.iter();
    let columns = [
        table.addresses.len(),
        table.slots.len(),
        table.nodes.len(),
        table.flags.len(),
    ];
    if columns != [tasks.len(); 4] || !rest.is_empty() {
        return Err(UnpackError::Columns);
    }

    let rows = tasks
        .zip(&table.addresses)
        .zip(&table.slots)
        .zip(&table.nodes)
        .zip(&table.flags);
    for ((((task, address), slot), node), flags) in rows {
        let task = TaskId::from_bits(task);
        let node = usize::try_from(*node).ok().and_then(|at| node_list.get(at));
        let (node, node_addr) = *node.ok_or(UnpackError::Columns)?;
        let mut aliases = match flags & CONTAINER {
            0 => Vec::new(),
            _ => vec![to_hex(*containers.next().ok_or(UnpackError::Columns)?)],
        };
        if flags & HOSTNAME != 0 {
            aliases.push(hostnames.next().ok_or(UnpackError::Columns)?.clone());
        }

        put.push(AssignmentItem::Endpoint(EndpointRecord {
            network,
            owner: EndpointOwner::Task(task),
            addr: Ipv4Addr::from(*address),
            node,
            node_addr,
            service: Some(service),
            name: format!("{}.{}.{task}", table.service_name, middle_of(*slot, node)),
            aliases,
            serving: flags & SERVING != 0,
            listed_early: flags & LISTED_EARLY != 0,
            lost: flags & LOST != 0,
            answers_probes: flags & ANSWERS_PROBES != 0,
            former_ports: Vec::new(),
        }));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the assignments after they were packed and unpacked, ordered by key.
    fn transported(items: &[AssignmentItem], keys: &[AssignmentKey]) -> AssignmentSet {
        let message = PackedAssignments {
            own: codec::encode(&AssignmentSet::default()).into(),
            parts: vec![pack(items, keys.iter().copied())],
        };
        let mut set = unpack(&message).expect("a valid message");
        set.put.sort_by_key(AssignmentItem::key);
        set.remove.sort_unstable();
        set
    }

    fn endpoint(task: u128, slot: u64, node: u128) -> EndpointRecord {
        let task = TaskId::from_bits(task);
        let node = NodeId::from_bits(node);
        EndpointRecord {
            network: NetworkId::from_bits(1),
            owner: EndpointOwner::Task(task),
            addr: Ipv4Addr::new(10, 0, 1, 7),
            node,
            node_addr: Some(IpAddr::from([192, 168, 0, 9])),
            service: Some(ServiceId::from_bits(2)),
            name: format!("web.v2.{}.{task}", middle_of(slot, node)),
            aliases: vec!["0123456789ab".to_owned()],
            serving: true,
            lost: false,
            listed_early: false,
            answers_probes: false,
            former_ports: Vec::new(),
        }
    }

    prop_compose! {
        /// Endpoints as managers create them, and some with unusual names.
        fn any_endpoint()(
            task in any::<u128>(),
            network in 1..3_u128,
            slot in 0..4_u64,
            node in 1..4_u128,
            node_addr in prop::option::of(any::<IpAddr>()),
            owner in 0..5_u8,
            name in prop::option::weighted(0.2, "[a-z0-9.]{0,9}"),
            aliases in prop_oneof![
                Just(vec![]),
                prop::collection::vec("[0-9a-f]{12}", 1..3),
                prop::collection::vec("[0-9A-Fa-z]{0,13}", 1),
            ],
            (serving, lost, answers_probes) in any::<(bool, bool, bool)>(),
        ) -> AssignmentItem {
            let usual = endpoint(task, slot, node);
            AssignmentItem::Endpoint(EndpointRecord {
                network: NetworkId::from_bits(network),
                owner: match owner {
                    0 => EndpointOwner::Node(NodeId::from_bits(task)),
                    _ => usual.owner,
                },
                node_addr,
                service: usual.service.filter(|_| owner != 1),
                name: name.unwrap_or(usual.name.clone()),
                aliases,
                serving,
                lost,
                answers_probes,
                former_ports: Vec::from_iter((owner == 2).then(crate::spec::PortConfig::default)),
                ..usual
            })
        }
    }

    proptest! {
        #[test]
        fn nothing_changes_on_the_way(items in prop::collection::vec(any_endpoint(), 0..20)) {
            let mut items = items;
            items.sort_by_key(AssignmentItem::key);
            items.dedup_by_key(|item| item.key());
            let keys: Vec<_> = items.iter().map(AssignmentItem::key).collect();
            let set = transported(&items, &keys);
            prop_assert_eq!(set.put, items);
            prop_assert_eq!(set.remove, keys);
        }

        #[test]
        fn damaged_messages_are_refused_without_a_panic(
            damage in any::<prop::sample::Index>(),
            bits in 1..=255_u8,
        ) {
            let items = [1, 2, 3].map(|task| AssignmentItem::Endpoint(endpoint(task, 1, task)));
            let mut part = pack(&items, [items[0].key()]).to_vec();
            let at = damage.index(part.len());
            part[at] ^= bits;
            let message = PackedAssignments {
                own: codec::encode(&AssignmentSet::default()).into(),
                parts: vec![part.into()],
            };
            let _ = unpack(&message);
        }
    }

    #[test]
    fn a_task_needs_few_bytes() {
        let items: Vec<_> = (1..=1000)
            .map(|task| AssignmentItem::Endpoint(endpoint(task << 90, 1, task % 50)))
            .collect();
        let packed = pack(&items, []).len();
        assert!(packed < 33 * items.len(), "{packed} bytes");
    }

    #[test]
    fn a_host_name_costs_only_its_own_bytes() {
        let plain = endpoint(1, 1, 1);
        let mut named = plain.clone();
        named.aliases.push("db-1".to_owned());
        let size = |record| pack(&[AssignmentItem::Endpoint(record)], []).len();
        assert!(size(named) <= size(plain) + 8);
    }

    #[test]
    fn columns_of_different_lengths_are_refused() {
        let part = pack(&[AssignmentItem::Endpoint(endpoint(1, 1, 1))], []);
        let mut part = PackedPart::decode(part).expect("a part");
        part.endpoints[0].slots.push(5);
        let message = PackedAssignments {
            own: codec::encode(&AssignmentSet::default()).into(),
            parts: vec![part.encode_to_vec().into()],
        };
        assert!(matches!(unpack(&message), Err(UnpackError::Columns)));
    }
}
