//! Reads the compact form.

use std::collections::BTreeMap;
use std::io::Read as _;

use flate2::read::DeflateDecoder;
use prost::Message as _;

use super::columns::UnpackError::{self, Columns};
use super::columns::{
    self, ANSWERS_PROBES, CONTAINER, HOSTNAME, LISTED_EARLY, LOST, SERVING, SHORT_ID,
};
use super::{DEFLATED, NodeEntry, OF_NODE, PLAIN, ServiceEntry, USUAL_CONTAINER};
use crate::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord,
};
use crate::codec;
use crate::id::{NetworkId, NodeId, ServiceId, TaskId};
use crate::wire::{CompactPart, PackedAssignments, TaskIds};

/// Largest size of a part in bytes after decompression. A million endpoints need a tenth of it.
const LARGEST_PART: u64 = 256 << 20;

/// Reads the messages of one session, in their order.
#[derive(Debug, Default)]
pub struct Reader {
    dictionaries: BTreeMap<NetworkId, Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    nodes: Vec<NodeEntry>,
    services: Vec<ServiceEntry>,
}

impl Reader {
    /// Returns the assignments of a message. After an error, the session has to end.
    pub fn read(&mut self, message: &PackedAssignments) -> Result<AssignmentSet, UnpackError> {
        let mut set: AssignmentSet = codec::decode(&message.own)?;
        for part in &message.parts {
            let part = decompress(part)?;
            let network = NetworkId::from_bits(columns::id(&part.network)?);
            let mut entries = self.dictionaries.remove(&network).unwrap_or_default();
            entries.extend(&part)?;
            entries.read_rows(network, &part, &mut set.put)?;
            entries.read_rest(network, &part, &mut set)?;

            if !entries.nodes.is_empty() || !entries.services.is_empty() {
                self.dictionaries.insert(network, entries);
            }
        }
        Ok(set)
    }
}

fn decompress(part: &[u8]) -> Result<CompactPart, UnpackError> {
    match part.split_first() {
        Some((&PLAIN, bytes)) => Ok(CompactPart::decode(bytes)?),
        Some((&DEFLATED, deflated)) => {
            let mut bytes = Vec::new();
            DeflateDecoder::new(deflated)
                .take(LARGEST_PART + 1)
                .read_to_end(&mut bytes)?;
            if bytes.len() as u64 > LARGEST_PART {
                return Err(Columns);
            }
            Ok(CompactPart::decode(bytes.as_slice())?)
        }
        _ => Err(Columns),
    }
}

impl Entries {
    fn extend(&mut self, part: &CompactPart) -> Result<(), UnpackError> {
        let kept_nodes = part.kept_nodes as usize;
        let kept_services = part.kept_services as usize;
        if kept_nodes > self.nodes.len() || kept_services > self.services.len() {
            return Err(Columns);
        }

        self.nodes.truncate(kept_nodes);
        for (id, addr) in columns::ids(&part.node_ids)?.zip(&part.node_addresses) {
            self.nodes
                .push((NodeId::from_bits(id), columns::address_of(addr)?));
        }

        self.services.truncate(kept_services);
        let ids = columns::ids(&part.service_ids)?.map(ServiceId::from_bits);
        self.services
            .extend(ids.zip(part.service_names.iter().cloned()));
        Ok(())
    }

    fn read_rows(
        &self,
        network: NetworkId,
        part: &CompactPart,
        put: &mut Vec<AssignmentItem>,
    ) -> Result<(), UnpackError> {
        let mut places = sums(&part.addresses).zip(sums(&part.nodes));
        let tasks = task_ids(part.tasks.as_ref())?;
        let mut tasks = tasks.into_iter().zip(sums(&part.services)).zip(&part.slots);
        let mut containers = part.containers.as_chunks::<SHORT_ID>().0.iter();
        let mut hostnames = part.hostnames.iter();

        for flags in &part.flags {
            let (addr, node) = places.next().ok_or(Columns)?;
            let (node, node_addr) = *self.nodes.get(node as usize).ok_or(Columns)?;
            let mut record = EndpointRecord {
                node_addr,
                answers_probes: flags & ANSWERS_PROBES != 0,
                serving: flags & SERVING != 0,
                listed_early: flags & LISTED_EARLY != 0,
                lost: flags & LOST != 0,
                ..EndpointRecord::new(network, EndpointOwner::Node(node), addr.into(), node)
            };

            if flags & OF_NODE == 0 {
                let ((task, service), slot) = tasks.next().ok_or(Columns)?;
                let (service, name) = self.services.get(service as usize).ok_or(Columns)?;
                record.owner = EndpointOwner::Task(task);
                record.service = Some(*service);
                record.name = format!("{name}.{}.{task}", columns::middle_of(*slot, node));
                if flags & USUAL_CONTAINER != 0 {
                    record.aliases.push(task.short_container_id());
                }
                if flags & CONTAINER != 0 {
                    record
                        .aliases
                        .push(columns::to_hex(*containers.next().ok_or(Columns)?));
                }
                if flags & HOSTNAME != 0 {
                    record
                        .aliases
                        .push(hostnames.next().ok_or(Columns)?.clone());
                }
            }
            put.push(AssignmentItem::Endpoint(record));
        }
        Ok(())
    }

    /// Reads the records of services, the removed endpoints, and the items without a short form.
    fn read_rest(
        &self,
        network: NetworkId,
        part: &CompactPart,
        set: &mut AssignmentSet,
    ) -> Result<(), UnpackError> {
        if !part.records.is_empty() {
            let mut positions = sums(&part.record_services);
            for mut record in codec::decode::<Vec<AssignmentItem>>(&part.records)? {
                let position = positions.next().ok_or(Columns)?;
                let (service, _) = self.services.get(position as usize).ok_or(Columns)?;
                set_ids(&mut record, network, *service);
                set.put.push(record);
            }
        }

        let removed = task_ids(part.removed.as_ref())?
            .into_iter()
            .map(EndpointOwner::Task);
        set.remove
            .extend(removed.map(|owner| AssignmentKey::Endpoint(network, owner)));

        if !part.others.is_empty() {
            let others: AssignmentSet = codec::decode(&part.others)?;
            set.put.extend(others.put);
            set.remove.extend(others.remove);
        }
        Ok(())
    }
}

/// Replaces the ids in the record of a service or of its ports.
pub(super) fn set_ids(item: &mut AssignmentItem, network: NetworkId, service: ServiceId) {
    match item {
        AssignmentItem::Service(record) => (record.network, record.service) = (network, service),
        AssignmentItem::Published(record) => record.service = service,
        _ => {}
    }
}

fn sums(differences: &[i32]) -> impl Iterator<Item = u32> {
    differences.iter().scan(0u32, |sum, difference| {
        *sum = sum.wrapping_add_signed(*difference);
        Some(*sum)
    })
}

fn task_ids(column: Option<&TaskIds>) -> Result<Vec<TaskId>, UnpackError> {
    let Some(column) = column else {
        return Ok(Vec::new());
    };

    let mut literals = columns::ids(&column.literals)?.map(TaskId::from_bits);
    let mut task = TaskId::at(0);
    let mut tasks = Vec::with_capacity(column.steps.len());
    for step in &column.steps {
        task = match step {
            0 => literals.next().ok_or(Columns)?,
            step => TaskId::at(task.position().wrapping_add_signed((*step).into())),
        };
        tasks.push(task);
    }
    Ok(tasks)
}
