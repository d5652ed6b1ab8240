//! Writes the compact form.

use std::collections::BTreeMap;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::DeflateEncoder;
use prost::Message as _;

use super::columns::{self, CONTAINER, HOSTNAME, Part, Row};
use super::{NodeEntry, OF_NODE, ServiceEntry, USUAL_CONTAINER};
use crate::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord,
};
use crate::codec;
use crate::id::{NetworkId, ServiceId, TaskId};
use crate::wire::{CompactPart, TaskIds};

/// Size in bytes below which a part is stored, because preparing the compression would cost more than it saves.
const SMALL_PART: usize = 256;

/// The nodes and services that the nodes on one network know by position.
#[derive(Debug, Clone, Default)]
pub struct Dictionary {
    nodes: Positions<NodeEntry>,
    services: Positions<ServiceEntry>,
}

#[derive(Debug, Clone)]
struct Positions<T>(BTreeMap<T, u32>);

impl<T> Default for Positions<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord> Positions<T> {
    fn len(&self) -> u32 {
        // The manager begins a new dictionary long before the limit.
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }

    fn of(&mut self, entry: T) -> u32 {
        let next = self.len();
        *self.0.entry(entry).or_insert(next)
    }

    /// Returns the entries from a position on, in order.
    fn since(&self, first: u32) -> Vec<&T> {
        if first == self.len() {
            return Vec::new();
        }

        let mut entries = Vec::from_iter(self.0.iter().filter(|(_, at)| **at >= first));
        entries.sort_unstable_by_key(|(_, at)| **at);
        entries.into_iter().map(|(entry, _)| entry).collect()
    }
}

/// The columns of a part, before differences replace their numbers.
#[derive(Default)]
struct Columns {
    flags: Vec<u8>,
    addresses: Vec<u32>,
    nodes: Vec<u32>,
    services: Vec<u32>,
    slots: Vec<u64>,
    tasks: Vec<TaskId>,
    containers: Vec<u8>,
    hostnames: Vec<String>,
    removed: Vec<TaskId>,
    records: Vec<AssignmentItem>,
    record_services: Vec<u32>,
    others: AssignmentSet,
}

impl Dictionary {
    /// Number of the nodes and services.
    pub fn entries(&self) -> usize {
        self.nodes.0.len() + self.services.0.len()
    }

    /// Writes changes for nodes that have read all earlier changes of this dictionary.
    pub fn write_changes<'a>(
        &mut self,
        network: NetworkId,
        put: impl IntoIterator<Item = &'a AssignmentItem>,
        remove: impl IntoIterator<Item = AssignmentKey>,
    ) -> Part {
        let kept = (self.nodes.len(), self.services.len());
        let mut columns = self.columns(network, put);
        for key in remove {
            match key {
                AssignmentKey::Endpoint(of, EndpointOwner::Task(task)) if of == network => {
                    columns.removed.push(task);
                }
                key => columns.others.remove.push(key),
            }
        }
        self.finish(network, kept, columns)
    }

    /// Writes the contents of a network for a node that is new on it. The node can then read the next changes.
    pub fn write_whole<'a>(
        &self,
        network: NetworkId,
        put: impl IntoIterator<Item = &'a AssignmentItem>,
    ) -> Part {
        // The other nodes do not learn the entries that this part adds, and the next changes drop them.
        let mut extended = self.clone();
        let columns = extended.columns(network, put);
        extended.finish(network, (0, 0), columns)
    }

    fn columns<'a>(
        &mut self,
        network: NetworkId,
        put: impl IntoIterator<Item = &'a AssignmentItem>,
    ) -> Columns {
        let mut columns = Columns::default();
        let mut endpoints = Vec::new();
        let mut rest = Vec::new();
        for item in put {
            match item {
                AssignmentItem::Endpoint(record) if record.network == network => {
                    endpoints.push(record);
                }
                other => rest.push(other),
            }
        }

        endpoints.sort_unstable_by_key(|record| record.addr);
        for record in endpoints {
            self.add_endpoint(record, &mut columns);
        }

        let mut records = Vec::new();
        for item in rest {
            match without_ids(network, item) {
                Some((id, name, record)) => records.push((self.any_position(id, name), record)),
                None => columns.others.put.push(item.clone()),
            }
        }
        records.sort_by_key(|(position, _)| *position);
        (columns.record_services, columns.records) = records.into_iter().unzip();
        columns
    }

    /// Returns a position of a service, under whichever name.
    fn any_position(&mut self, id: ServiceId, name: &str) -> u32 {
        match self.services.0.range((id, String::new())..).next() {
            Some(((known, _), position)) if *known == id => *position,
            _ => self.services.of((id, name.to_owned())),
        }
    }

    fn add_endpoint(&mut self, record: &EndpointRecord, columns: &mut Columns) {
        let flags = match columns::row(record) {
            Some(row) => self.add_task(&row, columns),
            None if is_of_node(record) => OF_NODE,
            None => {
                return columns
                    .others
                    .put
                    .push(AssignmentItem::Endpoint(record.clone()));
            }
        };
        columns.flags.push(flags | columns::state_flags(record));
        columns.addresses.push(record.addr.into());
        columns
            .nodes
            .push(self.nodes.of((record.node, record.node_addr)));
    }

    /// Fills the columns that only tasks have. Returns the flags that describe them.
    fn add_task(&mut self, row: &Row<'_>, columns: &mut Columns) -> u8 {
        let service = (row.service, row.service_name.to_owned());
        columns.services.push(self.services.of(service));
        columns.slots.push(row.slot);
        columns.tasks.push(row.task);
        columns.hostnames.extend(row.hostname.cloned());

        let container = match row.container {
            None => 0,
            Some(id) if columns::to_hex(id) == row.task.short_container_id() => USUAL_CONTAINER,
            Some(id) => {
                columns.containers.extend(id);
                CONTAINER
            }
        };
        container | row.hostname.map_or(0, |_| HOSTNAME)
    }

    fn finish(&self, network: NetworkId, kept: (u32, u32), mut columns: Columns) -> Part {
        let nodes = self.nodes.since(kept.0);
        let services = self.services.since(kept.1);
        columns.removed.sort_unstable_by_key(|task| task.position());

        let mut part = CompactPart {
            network: columns::id_bytes(network.bits()),
            kept_nodes: kept.0,
            kept_services: kept.1,
            node_ids: nodes
                .iter()
                .flat_map(|(id, _)| id.bits().to_be_bytes())
                .collect(),
            node_addresses: nodes
                .iter()
                .map(|(_, addr)| columns::address_bytes(*addr))
                .collect(),
            service_ids: services
                .iter()
                .flat_map(|(id, _)| id.bits().to_be_bytes())
                .collect(),
            service_names: services.iter().map(|(_, name)| name.clone()).collect(),
            flags: columns.flags.into(),
            addresses: differences(&columns.addresses),
            nodes: differences(&columns.nodes),
            services: differences(&columns.services),
            slots: columns.slots,
            tasks: task_ids(&columns.tasks),
            containers: columns.containers.into(),
            hostnames: columns.hostnames,
            removed: task_ids(&columns.removed),
            record_services: differences(&columns.record_services),
            ..CompactPart::default()
        };
        if !columns.records.is_empty() {
            part.records = codec::encode(&columns.records).into();
        }
        if columns.others != AssignmentSet::default() {
            part.others = codec::encode(&columns.others).into();
        }
        compress(&part.encode_to_vec())
    }
}

/// Returns the service of a record, its name if the record has it, and the record with zeros for its ids.
fn without_ids(
    network: NetworkId,
    item: &AssignmentItem,
) -> Option<(ServiceId, &str, AssignmentItem)> {
    let (id, name) = match item {
        AssignmentItem::Service(record) if record.network == network => {
            (record.service, record.name.as_str())
        }
        AssignmentItem::Published(record) => (record.service, ""),
        _ => return None,
    };
    let mut item = item.clone();
    super::read::set_ids(&mut item, NetworkId::default(), ServiceId::default());
    Some((id, name, item))
}

fn is_of_node(record: &EndpointRecord) -> bool {
    record.owner == EndpointOwner::Node(record.node)
        && record.service.is_none()
        && record.name.is_empty()
        && record.aliases.is_empty()
        && record.former_ports.is_empty()
}

fn differences(numbers: &[u32]) -> Vec<i32> {
    let earlier = std::iter::once(&0).chain(numbers);
    let pairs = numbers.iter().zip(earlier);
    pairs
        .map(|(number, earlier)| number.wrapping_sub(*earlier).cast_signed())
        .collect()
}

fn task_ids(tasks: &[TaskId]) -> Option<TaskIds> {
    let mut steps = Vec::with_capacity(tasks.len());
    let mut literals = Vec::new();
    let mut earlier = 0;
    for task in tasks {
        let distance = task.position().wrapping_sub(earlier).cast_signed();
        let step = i32::try_from(distance).unwrap_or(0);
        if step == 0 {
            literals.extend(task.bits().to_be_bytes());
        }
        steps.push(step);
        earlier = task.position();
    }

    let literals = literals.into();
    (!tasks.is_empty()).then_some(TaskIds { steps, literals })
}

#[expect(clippy::expect_used, reason = "writing into a Vec cannot fail")]
fn compress(bytes: &[u8]) -> Part {
    if bytes.len() < SMALL_PART {
        return [&[super::PLAIN], bytes].concat().into();
    }

    let mut encoder = DeflateEncoder::new(vec![super::DEFLATED], Compression::default());
    let written = encoder.write_all(bytes).and_then(|()| encoder.finish());
    written.expect("compression into memory").into()
}
