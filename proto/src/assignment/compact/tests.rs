use proptest::prelude::*;

use super::*;
use super::{Part, UnpackError};
use crate::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord, PublishedRecord,
    ServiceRecord,
};
use crate::codec;
use crate::id::{IdSource, NetworkId, SequentialIds, TaskId, TaskSeries};
use crate::spec::EndpointMode;
use crate::wire::PackedAssignments;

const NETWORK: NetworkId = NetworkId::from_bits(7);

fn random_id(number: u32) -> u128 {
    crate::id::StackId::of(&format!("{number} is a seed")).bits()
}

fn task(id: TaskId, addr: u32, service: u32, node: u32) -> EndpointRecord {
    let node_id = NodeId::from_bits(random_id(node));
    EndpointRecord {
        node_addr: Some(IpAddr::V4((0xc0a8_0000 + node).into())),
        service: Some(ServiceId::from_bits(random_id(!service))),
        name: format!("s{service}.{}.{id}", addr % 10 + 1),
        aliases: vec![id.short_container_id()],
        serving: true,
        ..EndpointRecord::new(NETWORK, EndpointOwner::Task(id), addr.into(), node_id)
    }
}

fn read(reader: &mut Reader, part: Part) -> Result<AssignmentSet, UnpackError> {
    let mut set = reader.read(&PackedAssignments {
        own: codec::encode(&AssignmentSet::default()).into(),
        parts: vec![part],
    })?;
    set.put.sort_by_key(AssignmentItem::key);
    set.remove.sort();
    Ok(set)
}

/// Returns an item of one of the kinds that a network has.
fn item((kind, id, addr, service, node): (u8, u128, u32, u32, u32)) -> AssignmentItem {
    let id = if kind % 2 == 0 {
        TaskId::at(id % 50)
    } else {
        TaskId::from_bits(id)
    };
    let mut record = task(id, addr, service, node);
    let service_id = record.service.unwrap();
    match kind {
        0 | 1 => {}
        2 => record.aliases = vec!["0123456789ab".into(), "db".into()],
        3 => (record.serving, record.listed_early, record.node_addr) = (false, true, None),
        4 => record.name = format!("renamed.{}.{id}", record.node),
        5 => record.name = "unusual".into(),
        6 => {
            let owner = EndpointOwner::Node(record.node);
            record = EndpointRecord::new(NETWORK, owner, record.addr, record.node);
        }
        7 => {
            return AssignmentItem::Service(ServiceRecord {
                network: NETWORK,
                service: service_id,
                name: format!("s{service}"),
                aliases: vec!["alias".into()],
                mode: EndpointMode::Vip,
                virtual_ip: Some(record.addr),
            });
        }
        _ => {
            return AssignmentItem::Published(PublishedRecord {
                service: service_id,
                ports: vec![Default::default()],
                scoped_ports: Vec::new(),
            });
        }
    }
    AssignmentItem::Endpoint(record)
}

fn items() -> impl Strategy<Value = Vec<AssignmentItem>> {
    let one = (0..9u8, any::<u128>(), any::<u32>(), 0..6u32, 0..6u32).prop_map(item);
    prop::collection::vec(one, 0..20).prop_map(|mut items| {
        items.sort_by_key(AssignmentItem::key);
        items.dedup_by_key(|item| item.key());
        items
    })
}

proptest! {
    #[test]
    fn a_node_reads_all_changes_after_the_whole(
        steps in prop::collection::vec((items(), items(), items(), any::<bool>()), 1..6),
    ) {
        let mut dictionary = Dictionary::default();
        let mut readers = Vec::new();
        for (whole, put, removed, begins_anew) in steps {
            let mut reader = Reader::default();
            let set = read(&mut reader, dictionary.write_whole(NETWORK, &whole)).unwrap();
            prop_assert_eq!(set.put, whole);
            readers.push(reader);

            if begins_anew {
                dictionary = Dictionary::default();
            }
            let remove = Vec::from_iter(removed.iter().map(AssignmentItem::key));
            let part = dictionary.write_changes(NETWORK, &put, remove.iter().copied());
            for reader in &mut readers {
                let set = read(reader, part.clone()).unwrap();
                prop_assert_eq!((&set.put, &set.remove), (&put, &remove));
            }
        }
    }

    #[test]
    fn a_damaged_part_causes_no_panic(put in items(), at in any::<usize>(), byte in any::<u8>()) {
        let mut part = Dictionary::default().write_whole(NETWORK, put.iter().take(2)).to_vec();
        let at = at % part.len();
        part[at] = byte;
        drop(read(&mut Reader::default(), part.into()));
    }
}

#[test]
fn a_node_that_has_missed_a_part_notices_it() {
    let mut dictionary = Dictionary::default();
    let put = [item((0, 1, 1, 1, 1))];
    let none = || Vec::<AssignmentKey>::new();
    dictionary.write_changes(NETWORK, &put, none());
    let second = dictionary.write_changes(NETWORK, &put, none());
    assert!(matches!(
        read(&mut Reader::default(), second),
        Err(UnpackError::Columns)
    ));
}

#[test]
fn ten_thousand_endpoints_need_less_than_six_bytes_each() {
    let mut ids = TaskSeries::new(SequentialIds::default());
    let endpoint = |number: u32| task(ids.next_task(), number, number / 10, number * 7 % 1000);
    let put = Vec::from_iter((0..10_000).map(endpoint).map(AssignmentItem::Endpoint));
    let part = Dictionary::default().write_whole(NETWORK, &put);
    assert!(part.len() < 60_000, "{} bytes", part.len());
}

#[test]
fn the_ids_of_a_series_differ_in_their_first_digits() {
    let mut ids = TaskSeries::new(SequentialIds::default());
    let tasks = Vec::from_iter((0..10_000).map(|_| ids.next_task()));
    let distinct = |text: fn(&TaskId) -> String| {
        std::collections::BTreeSet::from_iter(tasks.iter().map(text)).len()
    };
    assert_eq!(distinct(|id| id.to_string()[..4].to_owned()), 10_000);
    assert_eq!(distinct(|id| id.short_container_id()), 10_000);

    let is_number = |id: &TaskId| id.short_container_id().parse::<u64>().is_ok();
    assert!(!tasks.iter().any(is_number));
}
