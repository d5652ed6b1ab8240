//! Addresses on cluster networks for containers that users start themselves. Such containers are
//! not tasks, so the engine has to request their addresses from the cluster.
//!
//! ## Design notes
//! The engine does not store which containers need an address. [`Engine::needs_address`] derives this
//! from the current state of the containers, so a crash of the daemon cannot leave an address
//! allocated. When a container may no longer need its address, the engine notifies the cluster. The
//! cluster then releases all addresses that no container needs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_proto::control::AttachmentSpec;
use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;
use tokio::sync::watch;

use crate::container::lifecycle::Phase;
use crate::container::network;
use crate::engine::{Engine, Inner};

/// Maximum time that an operation waits until it is known whether this node is in a cluster.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(20);

/// Address of a container on a cluster network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAddress {
    pub network: NetworkId,
    pub network_name: String,
    pub addr: Ipv4Addr,
}

/// Requests and releases addresses on the networks of the cluster that this node is in.
pub trait ClusterNetworks: std::fmt::Debug + Send + Sync {
    /// Requests an address for a container on a network, and returns the address when the network
    /// exists on this node. If the container already has an address on the network, returns that
    /// address.
    fn attach(&self, request: AttachmentSpec) -> BoxFuture<'_, Result<ClusterAddress, Failure>>;

    /// Asks the cluster to release all addresses that no container needs any more. Does not block.
    fn poke(&self);

    /// Asks the cluster to release all addresses that no container needs any more. Returns when the
    /// unneeded addresses of this container are released, or after some seconds.
    fn released<'a>(&'a self, container_id: &'a str) -> BoxFuture<'a, ()>;

    /// Returns when the cluster has reported which addresses it has assigned to containers on this
    /// node.
    fn ready(&self) -> BoxFuture<'_, ()>;
}

/// Whether this node is in a cluster.
#[derive(Debug, Clone)]
enum Membership {
    /// The daemon has not yet told the engine whether this node is in a cluster.
    Unknown,
    Outside,
    Inside(Arc<dyn ClusterNetworks>),
}

/// The engine's knowledge of the cluster that this node is in.
#[derive(Debug)]
pub(crate) struct Cluster {
    membership: watch::Sender<Membership>,
    /// Number of operations in progress on each container, by container id. A container keeps all
    /// its addresses during an operation, because the operation may need them.
    busy: Mutex<BTreeMap<String, usize>>,
}

/// Lets a container keep its addresses on cluster networks, until dropped.
#[derive(Debug)]
pub(crate) struct Busy {
    inner: Arc<Inner>,
    id: String,
}

impl Drop for Busy {
    fn drop(&mut self) {
        {
            let mut busy = self.inner.cluster.busy();
            if let Some(count) = busy.get_mut(&self.id) {
                *count -= 1;
                if *count == 0 {
                    busy.remove(&self.id);
                }
            }
        }
        self.inner.cluster.poke();
    }
}

impl Cluster {
    /// Creates the cluster state of an engine. `awaits_membership` tells whether the daemon will
    /// call [`Engine::enter_cluster`] or [`Engine::stay_outside`]. If false, the engine runs
    /// outside a cluster.
    pub(crate) fn new(awaits_membership: bool) -> Self {
        let membership = if awaits_membership {
            Membership::Unknown
        } else {
            Membership::Outside
        };
        Self {
            membership: watch::Sender::new(membership),
            busy: Mutex::default(),
        }
    }

    fn busy(&self) -> parking_lot::MutexGuard<'_, BTreeMap<String, usize>> {
        self.busy.lock()
    }

    /// Returns whether this node is in a cluster.
    pub(crate) fn is_inside(&self) -> bool {
        inside(&self.membership.borrow()).is_some()
    }

    /// Lets a container keep its addresses on cluster networks while the returned value lives.
    pub(crate) fn hold(inner: &Arc<Inner>, id: &str) -> Busy {
        *inner.cluster.busy().entry(id.to_owned()).or_insert(0) += 1;
        Busy {
            inner: Arc::clone(inner),
            id: id.to_owned(),
        }
    }

    /// Returns the connection to the cluster, or `None` outside a cluster. Waits some seconds if
    /// the membership is not known yet.
    pub(crate) async fn networks(&self) -> Option<Arc<dyn ClusterNetworks>> {
        let mut membership = self.membership.subscribe();
        let known = membership.wait_for(|membership| !matches!(membership, Membership::Unknown));
        match tokio::time::timeout(MEMBERSHIP_TIMEOUT, known).await {
            Ok(Ok(membership)) => inside(&membership),
            _ => None,
        }
    }

    /// Returns when the node is known to be outside a cluster, or when the cluster has reported
    /// which addresses it has assigned to containers on this node.
    pub(crate) async fn ready(&self) {
        let mut membership = self.membership.subscribe();
        let known = membership
            .wait_for(|membership| !matches!(membership, Membership::Unknown))
            .await;
        let networks = known.ok().and_then(|membership| inside(&membership));
        if let Some(networks) = networks {
            networks.ready().await;
        }
    }

    /// Asks the cluster to release all addresses that no container needs any more. Does not block.
    pub(crate) fn poke(&self) {
        let networks = inside(&self.membership.borrow());
        if let Some(networks) = networks {
            networks.poke();
        }
    }

    /// Returns when the cluster has released the addresses that the container no longer needs, or
    /// after some seconds.
    pub(crate) async fn released(&self, id: &str) {
        if let Some(networks) = self.networks().await {
            networks.released(id).await;
        }
    }
}

fn inside(membership: &Membership) -> Option<Arc<dyn ClusterNetworks>> {
    match membership {
        Membership::Inside(networks) => Some(Arc::clone(networks)),
        Membership::Unknown | Membership::Outside => None,
    }
}

impl Engine {
    /// Tells the engine that this node is in a cluster.
    pub fn enter_cluster(&self, networks: Arc<dyn ClusterNetworks>) {
        self.inner()
            .cluster
            .membership
            .send_replace(Membership::Inside(networks));
    }

    /// Tells the engine that this node is not in a cluster, or has left the cluster. Containers
    /// that need a network which does not exist on this node wait for this call or for
    /// [`Self::enter_cluster`].
    pub fn stay_outside(&self) {
        self.inner().networks.inherit_no_mesh();
        self.inner()
            .cluster
            .membership
            .send_replace(Membership::Outside);
    }

    /// Returns whether a container needs its address on a network. This is the case while the
    /// container runs or waits for its restart, while an operation on the container is in progress,
    /// and while its network namespace is being removed.
    pub fn needs_address(&self, container_id: &str, network: NetworkId) -> bool {
        let inner = self.inner();
        if inner.cluster.busy().contains_key(container_id)
            || inner.teardowns.is_under_way(container_id)
        {
            return true;
        }
        inner.containers.get(container_id).is_some_and(|container| {
            let record = container.record();
            let lives = record.state.phase.has_process() || record.state.phase == Phase::Restarting;
            lives && record.places.values().any(|place| place.network == network)
        })
    }

    /// Disconnects containers from the cluster networks on which the cluster has withdrawn their
    /// address. `held` lists all addresses that the cluster has assigned on this node, by
    /// container, network and address. The containers continue to run. Returns whether a container
    /// was disconnected.
    pub async fn leave_lost_places(&self, held: &BTreeSet<(String, NetworkId, Ipv4Addr)>) -> bool {
        let inner = self.inner();
        let lost = inner.networks.lost_places(held);
        for (id, network) in &lost {
            tracing::warn!(
                container = id,
                network,
                "the cluster has withdrawn the container's address on the network; disconnecting it"
            );
            if let Err(failure) = inner.networks.detach(id, network).await {
                tracing::warn!(
                    container = id,
                    network,
                    error = failure.message,
                    "cannot disconnect the container from the network"
                );
            }
            if let Some(container) = inner.containers.get(id) {
                network::lost(inner, &container, network).await;
            }
        }
        !lost.is_empty()
    }

    /// Disconnects running containers from all networks of the cluster that this node has left. They later restart
    /// without these networks.
    pub async fn leave_cluster_networks(&self) {
        self.leave_lost_places(&BTreeSet::new()).await;
        for container in self.inner().containers.all() {
            network::forget_cluster(self.inner(), &container).await;
        }
    }

    /// Requests new addresses for the containers that [`Self::leave_lost_places`] has disconnected, also in an
    /// earlier daemon, and connects them again in the background. For example, a cluster that was restored from a
    /// backup does not know later addresses.
    pub fn regain_places(&self) {
        let inner = self.inner();
        for container in inner.containers.all() {
            let lost = network::lost_networks(&container.record());
            for network in lost {
                let regained = network::regain(Arc::clone(inner), Arc::clone(&container), network);
                let stopping = inner.stopping.clone();
                inner
                    .tasks
                    .spawn(stopping.run_until_cancelled_owned(regained));
            }
        }
    }
}
