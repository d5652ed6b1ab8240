//! Connects plain containers, which are not tasks, to cluster networks. A node requests an address
//! for its container, and releases it later.
//!
//! ## Design notes
//! Swarm creates a task with a special runtime for each such container, so that its allocator and
//! dispatcher know the container. Shoal has a separate object instead, the attachment: it is never
//! scheduled, restarted or updated, and lists of tasks do not contain it.
//!
//! The address is selected when the request is planned. If another object takes this address in the
//! meantime, the store refuses the change, and the request is planned again. An attachment is
//! identified by its node, network and container, so a request can be repeated safely.

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use shoal_proto::control::AttachmentSpec;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{AttachmentId, IdSource, NodeId};
use shoal_proto::network::subnets::Subnets;
use shoal_proto::object::{Attachment, Network};

use super::{Planned, Reply, one};
use crate::network::allocator::{free_address, grown, list_subnets};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

pub(super) fn attach(
    store: &Store,
    node: NodeId,
    spec: &AttachmentSpec,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    if store.node(node).is_none() {
        return Err(Failure::not_found(format!("node {node} not found")));
    }

    check(spec)?;
    let network = find(store, &spec.network)?;

    let known = store.attachment_of(node, network.id, &spec.container_id);
    let needs_any = known.is_none() && spec.addr.is_none() && spec.ipv6_addr.is_none();
    let is_full = || network.subnets().is_some() && free_address(store, store, network).is_none();
    let larger = (needs_any && is_full()).then(|| grown(store, network));
    let larger = larger.transpose().map_err(Failure::conflict)?;
    let mut scratch = store.clone();
    if let Some(larger) = &larger {
        // The addresses that a subnet reserves appear in the store with the subnet.
        let applied =
            scratch.apply_scratch(larger.meta.updated_at, &Change::update(larger.clone()));
        applied.map_err(|error| Failure::internal(&error))?;
    }

    let network = larger.as_ref().unwrap_or(network);
    let attachment = Attachment {
        id: known.map_or_else(|| AttachmentId::generate(ids), |known| known.id),
        meta: known.map(|known| known.meta).unwrap_or_default(),
        node_id: node,
        network: network.id,
        container_id: spec.container_id.clone(),
        name: spec.name.clone(),
        aliases: spec.aliases.clone(),
        addr: address(
            &scratch,
            network,
            spec,
            known.map(|known| known.addr.addr()),
        )?,
    };
    let reply = Reply::Attachment(attachment.id);
    Ok(match known {
        Some(known) if **known == attachment => Planned {
            changes: Vec::new(),
            reply,
        },
        Some(_) => one(Change::update(attachment), reply),
        None => {
            let changes = larger.map(Change::update).into_iter();
            let changes = changes.chain([Change::create(attachment)]).collect();
            Planned { changes, reply }
        }
    })
}

pub(super) fn detach(store: &Store, node: NodeId, ids: &[AttachmentId]) -> Planned {
    let own = |id: &&AttachmentId| {
        store
            .attachment(**id)
            .is_some_and(|attachment| attachment.node_id == node)
    };
    let changes = ids
        .iter()
        .filter(own)
        .map(|id| Change::delete(ObjectKey::Attachment(*id)))
        .collect();
    Planned {
        changes,
        reply: Reply::Done,
    }
}

/// Longest id or name, in bytes.
const LONGEST: usize = 255;
/// Largest number of aliases of one container on one network.
const MAX_ALIASES: usize = 64;

/// Checks the number and the length of the texts in a request, because the store keeps them
/// unchanged.
fn check(spec: &AttachmentSpec) -> Result<(), Failure> {
    let texts = [&spec.container_id, &spec.name]
        .into_iter()
        .chain(&spec.aliases);
    if spec.container_id.is_empty()
        || spec.aliases.len() > MAX_ALIASES
        || texts.into_iter().any(|t| t.len() > LONGEST)
    {
        return Err(Failure::invalid(format!(
            "a container on a network needs an id, and can have at most {MAX_ALIASES} aliases; \
             ids, names and aliases can have at most {LONGEST} bytes"
        )));
    }

    Ok(())
}

/// Finds an attachable network by its id or name.
fn find<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Network>, Failure> {
    let by_id = text
        .parse()
        .ok()
        .and_then(|id| store.network(id))
        .filter(|network| !network.pending_delete);
    let network = by_id
        .or_else(|| store.network_by_name(text))
        .filter(|network| !network.predefined);
    let network = network.ok_or_else(|| Failure::not_found(format!("network {text} not found")))?;
    if !network.spec.attachable {
        let message = format!("network {} not manually attachable", network.spec.name);
        return Err(Failure::new(ErrorKind::PermissionDenied, message));
    }

    Ok(network)
}

/// Selects the address of a container. Fails if the request names an address that is not available.
/// If the request names none, a container that is still attached keeps its address. Any other
/// container gets the address that it had last, if this is free, or else any free address.
fn address(
    store: &Store,
    network: &Network,
    spec: &AttachmentSpec,
    now: Option<Ipv4Addr>,
) -> Result<Ipv4Net, Failure> {
    if network.spec.node_local.is_some() {
        return Ok(Ipv4Net::default());
    }

    let name = &network.spec.name;
    let Some(subnets) = network.subnets() else {
        return Err(Failure::unavailable(format!(
            "network {name} has no subnet yet"
        )));
    };
    let is_usable = |addr: Ipv4Addr| {
        let own = subnets.with_prefix(addr);
        own.is_some_and(|own| addr != own.network() && addr != own.broadcast())
    };
    let is_free = |addr: Ipv4Addr| is_usable(addr) && !store.is_address_taken(network.id, addr);
    let shown = |addr: Ipv4Addr| match spec.ipv6_addr {
        Some(ipv6) => format!("{ipv6}, which belongs to {addr},"),
        None => addr.to_string(),
    };
    let addr = match (required_address(name, subnets, spec)?, now) {
        (Some(wanted), Some(now)) if wanted == now => now,
        (Some(wanted), _) if !is_usable(wanted) => {
            let subnet = list_subnets(subnets);
            return Err(Failure::invalid(format!(
                "address {} is not in the subnet {subnet} of network {name}",
                shown(wanted)
            )));
        }
        (Some(wanted), _) if !is_free(wanted) => {
            return Err(Failure::conflict(format!(
                "address {} is already in use on network {name}",
                shown(wanted)
            )));
        }
        (Some(wanted), _) => wanted,
        (None, Some(now)) => now,
        (None, None) => match spec.last_addr.filter(|last| is_free(*last)) {
            Some(last) => last,
            None => free_address(store, store, network)
                .ok_or_else(|| Failure::conflict(format!("network {name} has no free address")))?,
        },
    };
    subnets.with_prefix(addr).ok_or_else(|| {
        let message = format!("address {addr} is in no subnet of network {name}");
        Failure::new(ErrorKind::Internal, message)
    })
}

/// Returns the IPv4 address that a request names, itself or by the IPv6 address that belongs to it.
fn required_address(
    name: &str,
    subnets: Subnets<'_>,
    spec: &AttachmentSpec,
) -> Result<Option<Ipv4Addr>, Failure> {
    let Some(ipv6) = spec.ipv6_addr else {
        return Ok(spec.addr);
    };
    let end = subnets
        .ipv4()
        .last()
        .unwrap_or(subnets.first)
        .subnet
        .broadcast();
    let Some(end) = subnets.ipv6_of(end) else {
        return Err(Failure::invalid(format!(
            "cannot use address {ipv6}: network {name} has no IPv6"
        )));
    };

    match (subnets.ipv4_of(ipv6), spec.addr) {
        (None, _) => Err(Failure::invalid(format!(
            "address {ipv6} is not available on network {name}: an overlay network has one IPv6 \
             address for each IPv4 address, so choose one between {} and {}",
            end.network(),
            end.addr()
        ))),
        (Some(own), Some(other)) if own != other => Err(Failure::invalid(format!(
            "address {ipv6} belongs to {own} on network {name}, not to {other}: name only one of \
             the addresses"
        ))),
        (own, _) => Ok(own),
    }
}
