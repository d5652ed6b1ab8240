//! The values in the columns of an endpoint table.

use std::net::IpAddr;

use prost::bytes::Bytes;

use crate::assignment::{EndpointOwner, EndpointRecord};
use crate::codec::DecodeError;
use crate::id::{NodeId, ServiceId, TaskId};

/// A part of [`PackedAssignments`](crate::wire::PackedAssignments). Clones share the bytes.
pub type Part = Bytes;

/// The task receives traffic.
pub(crate) const SERVING: u8 = 1;
/// The endpoint has the short id of its container as a name.
pub(crate) const CONTAINER: u8 = 2;
/// The endpoint has a host name.
pub(crate) const HOSTNAME: u8 = 4;
/// The task was given up with its node.
pub(crate) const LOST: u8 = 8;
/// `tasks.<service>` names the task before it is healthy.
pub(crate) const LISTED_EARLY: u8 = 16;
/// The node of the task answers probes of the data path.
pub(crate) const ANSWERS_PROBES: u8 = 128;
/// Number of bytes in the short id of a container.
pub(crate) const SHORT_ID: usize = 6;
/// Number of bytes in the id of an object.
pub(crate) const ID: usize = 16;

/// A packed message has an invalid part.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error("cannot decode a part of the assignments")]
    Part(#[from] prost::DecodeError),
    #[error("cannot decode the assignments")]
    Assignments(#[from] DecodeError),
    #[error("cannot decompress a part of the assignments")]
    Compression(#[from] std::io::Error),
    #[error("the columns of an endpoint table do not fit together")]
    Columns,
}

/// The values that a table needs besides the address and the node.
pub(crate) struct Row<'a> {
    pub task: TaskId,
    pub service: ServiceId,
    pub service_name: &'a str,
    pub slot: u64,
    pub container: Option<[u8; SHORT_ID]>,
    pub hostname: Option<&'a String>,
}

/// Returns the columns of a record, or `None` if the table cannot represent the record.
pub(crate) fn row(record: &EndpointRecord) -> Option<Row<'_>> {
    let EndpointOwner::Task(task) = record.owner else {
        return None;
    };
    let mut words = record.name.rsplitn(3, '.');
    let id = words.next()?;
    let middle = words.next()?;
    let service_name = words.next()?;
    let slot = match middle.parse() {
        Ok(slot) if slot > 0 => slot,
        _ => 0,
    };
    let container = record.aliases.first().and_then(|first| from_hex(first));
    let hostname = match &record.aliases[usize::from(container.is_some())..] {
        [] => None,
        [hostname] => Some(hostname),
        _ => return None,
    };
    let is_usual = record.former_ports.is_empty()
        && id == task.to_string()
        && middle == middle_of(slot, record.node);
    is_usual.then_some(Row {
        task,
        service: record.service?,
        service_name,
        slot,
        container,
        hostname,
    })
}

/// Returns the second word in the name of a task.
pub(crate) fn middle_of(slot: u64, node: NodeId) -> String {
    match slot {
        0 => node.to_string(),
        slot => slot.to_string(),
    }
}

fn from_hex(text: &str) -> Option<[u8; SHORT_ID]> {
    let is_plain = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != 2 * SHORT_ID || !text.bytes().all(is_plain) {
        return None;
    }

    let bits = u64::from_str_radix(text, 16).ok()?;
    let [_, _, bytes @ ..] = bits.to_be_bytes();
    Some(bytes)
}

pub(crate) fn to_hex([a, b, c, d, e, f]: [u8; SHORT_ID]) -> String {
    format!("{:012x}", u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

pub(crate) fn address_bytes(address: Option<IpAddr>) -> Bytes {
    match address {
        None => Bytes::new(),
        Some(IpAddr::V4(address)) => Bytes::copy_from_slice(&address.octets()),
        Some(IpAddr::V6(address)) => Bytes::copy_from_slice(&address.octets()),
    }
}

pub(crate) fn address_of(bytes: &[u8]) -> Result<Option<IpAddr>, UnpackError> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address.map(Some).map_err(|_| UnpackError::Columns)
}

/// Returns the flags for the switches of a record.
pub(crate) fn state_flags(record: &EndpointRecord) -> u8 {
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    flag(record.serving, SERVING)
        | flag(record.lost, LOST)
        | flag(record.listed_early, LISTED_EARLY)
        | flag(record.answers_probes, ANSWERS_PROBES)
}

pub(crate) fn id_bytes(bits: u128) -> Bytes {
    Bytes::copy_from_slice(&bits.to_be_bytes())
}

pub(crate) fn id(bytes: &[u8]) -> Result<u128, UnpackError> {
    let bytes = bytes.try_into().map_err(|_| UnpackError::Columns)?;
    Ok(u128::from_be_bytes(bytes))
}

/// Returns the ids in a column.
pub(crate) fn ids(bytes: &[u8]) -> Result<impl ExactSizeIterator<Item = u128>, UnpackError> {
    match bytes.as_chunks::<ID>() {
        (ids, []) => Ok(ids.iter().map(|bytes| u128::from_be_bytes(*bytes))),
        _ => Err(UnpackError::Columns),
    }
}
