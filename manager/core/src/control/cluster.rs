//! Cluster settings and join tokens.

use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::{IdSource, NodeId, TaskId};
use shoal_proto::object::Cluster;
use shoal_proto::spec::Protocol;
use shoal_proto::time::Timestamp;

use super::root::aim_at;
use super::{Planned, Reply, check_version, one};
use crate::cluster::autolock;
use crate::services::validate;
use crate::store::change::Change;
use crate::store::newer::specs;
use crate::store::{Store, host_ports, ingress_ports};

pub(super) fn update(
    store: &Store,
    request: &ControlRequest,
    ids: &mut dyn IdSource,
) -> Result<Planned, Failure> {
    let ControlRequest::UpdateCluster {
        version,
        spec,
        rotate_worker_token,
        rotate_manager_token,
        rotate_unlock_key,
        root,
    } = request
    else {
        return Err(Failure::invalid("not a change of the cluster"));
    };
    let cluster = store
        .cluster()
        .ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))?;
    check_version(store, cluster, *version)?;
    validate::cluster(spec)?;
    validate::check_route_nodes(&spec.routing.nodes, store)?;
    validate::check_dashboard(spec, store)?;
    if spec.access.users_port != cluster.spec.access.users_port {
        check_users_port(spec.access.users_port, store)?;
    }
    specs::check_cluster(spec, store)?;
    crate::cluster::privileges::check_cluster(spec, store)?;
    let mut updated = Cluster::clone(cluster);
    updated.encryption_coverage = crate::network::encryption::next_coverage(spec, store)?;
    updated.spec = (**spec).clone();
    updated.longest_cert_expiry = cluster
        .longest_cert_expiry
        .max(cluster.spec.node_cert_expiry);
    // Browsers go on sending their cookies to the former host, which a service may get next.
    if spec.access.dashboard_host != cluster.spec.access.dashboard_host {
        updated
            .users
            .iter_mut()
            .for_each(|user| user.sessions.clear());
        // The guard of a removed route would take the place of the dashboard's own.
        if let Some(host) = &spec.access.dashboard_host {
            updated.route_guards.remove(host);
        }
    }
    if let Some(root) = root {
        aim_at(store, &mut updated.root_ca, root);
    }
    if *rotate_worker_token {
        updated.root_ca.worker_token = rotated(&cluster.root_ca.worker_token, ids);
    }
    if *rotate_manager_token {
        updated.root_ca.manager_token = rotated(&cluster.root_ca.manager_token, ids);
    }

    updated.unlock_key = autolock::next_key(&cluster.unlock_key, spec, *rotate_unlock_key, ids);
    let id = cluster.id;
    Ok(one(Change::update(updated), Reply::Cluster(id)))
}

fn check_users_port(port: Option<u16>, store: &Store) -> Result<(), Failure> {
    let Some(port) = port else { return Ok(()) };
    let publisher = store.services().find(|service| {
        let ports = &service.spec.endpoint.ports;
        let mut all = ingress_ports(ports).chain(host_ports(ports));
        all.any(|taken| taken == (Protocol::Tcp, port))
    });
    publisher.map_or(Ok(()), |service| {
        Err(Failure::conflict(format!(
            "users need a port of their own, but service {} publishes {port}",
            service.spec.name
        )))
    })
}

/// Returns a change by which the managers refuse a removed node for as long as one of its certificates
/// may be valid. Forgets nodes whose certificates have expired.
pub(super) fn block(cluster: &Cluster, node: NodeId, now: Timestamp) -> Change {
    let mut updated = cluster.clone();
    let life = cluster
        .spec
        .node_cert_expiry
        .max(cluster.longest_cert_expiry);
    updated.removed_nodes.retain(|_, until| *until > now);
    updated.removed_nodes.insert(node, now.after(life));
    Change::update(updated)
}

/// Replaces the secret at the end of a join token, and keeps the part before the secret, which
/// contains the fingerprint of the root certificate.
fn rotated(token: &str, ids: &mut dyn IdSource) -> String {
    let fingerprint = token
        .rsplit_once('-')
        .map_or("", |(fingerprint, _)| fingerprint);
    // A new random id serves as the secret, because both consist of 128 bits in 25 base-36 digits.
    format!("{fingerprint}-{}", TaskId::generate(ids))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::id::SequentialIds;

    #[test]
    fn a_rotated_token_keeps_the_fingerprint() {
        let old = format!("SWMTKN-1-{}-{}", "a".repeat(50), "b".repeat(25));
        let new = rotated(&old, &mut SequentialIds::default());
        assert_eq!(new.len(), old.len());
        assert_eq!(new[..59], old[..59]);
        assert_ne!(new, old);
    }
}
