//! Attaches plain containers (containers that belong to no task) to cluster networks: requests an
//! address from the managers and releases it afterwards.
//!
//! ## Design notes
//! This module compares two states: the attachments that the managers have assigned to this node,
//! and the attachments that the engine's containers need. An attachment that no container needs is
//! released. The reason does not matter: the container may have exited, the daemon may have
//! crashed, or an answer may have been lost. The only state in this module is the set of
//! attachments that are being released, because such an attachment must not be used again, even
//! before the managers have received the request.
//!
//! A plain container starts on an overlay network only after its node has received the attachment, the object that
//! holds its address. A node can request attachments only for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_agent::assignments::NetworkView;
use shoal_engine::Engine;
use shoal_engine::cluster::{ClusterAddress, ClusterNetworks};
use shoal_kit::backoff::Backoff;
use shoal_kit::entropy::Entropy;
use shoal_proto::assignment::NetworkRecord;
use shoal_proto::control::AttachmentSpec;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{AttachmentId, NetworkId};
use shoal_proto::object::Attachment;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Maximum time that a container's start waits for an address, as in dockerd.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time that the removal or disconnection of a container waits for the release of its
/// address.
const RELEASE: Duration = Duration::from_secs(5);

/// Attachments that the managers have assigned to this node, and whose networks are configured on
/// the node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Held {
    attachments: BTreeMap<AttachmentId, Arc<Attachment>>,
    networks: BTreeMap<NetworkId, NetworkRecord>,
}

impl Held {
    pub(crate) fn of(view: &NetworkView) -> Self {
        let networks = view
            .networks
            .iter()
            .map(|(id, entry)| (*id, entry.record.clone()));
        Self {
            attachments: view.attachments.clone(),
            networks: networks.collect(),
        }
    }

    /// Returns the container, network and address of each attachment.
    pub(crate) fn addresses(&self) -> BTreeSet<(String, NetworkId, Ipv4Addr)> {
        let place =
            |held: &Arc<Attachment>| (held.container_id.clone(), held.network, held.addr.addr());
        self.attachments.values().map(place).collect()
    }

    fn place(&self, attachment: &Attachment) -> ClusterAddress {
        let network_name = self
            .networks
            .get(&attachment.network)
            .map(|record| record.name.clone())
            .unwrap_or_default();
        ClusterAddress {
            network: attachment.network,
            network_name,
            addr: attachment.addr.addr(),
        }
    }

    fn ipv6_of(&self, attachment: &Attachment) -> Option<Ipv6Addr> {
        let network = self.networks.get(&attachment.network)?;
        network.ipv6_of(attachment.addr.addr())
    }

    /// Finds the attachment that `request` asks for.
    fn find(&self, request: &AttachmentSpec) -> Option<&Arc<Attachment>> {
        self.attachments.values().find(|held| {
            let name = self.networks.get(&held.network).map(|record| &record.name);
            held.container_id == request.container_id
                && (name == Some(&request.network) || held.network.to_string() == request.network)
        })
    }
}

/// Current attachments, or `None` until the managers have sent the first list.
pub(crate) type HeldAttachments = Option<Arc<Held>>;

/// Requests and releases the attachments of plain containers.
#[derive(Debug)]
pub(crate) struct Attachments {
    engine: Engine,
    agent: AgentHandle,
    held: watch::Receiver<HeldAttachments>,
    /// Attachments that are being released. The value is true when the managers have confirmed the
    /// release.
    releasing: Mutex<BTreeMap<AttachmentId, bool>>,
    poked: Notify,
}

impl Attachments {
    pub(crate) fn new(
        engine: Engine,
        agent: AgentHandle,
        held: watch::Receiver<HeldAttachments>,
    ) -> Arc<Self> {
        Arc::new(Self {
            engine,
            agent,
            held,
            releasing: Mutex::default(),
            poked: Notify::new(),
        })
    }

    /// Runs until `stop` is cancelled, and releases attachments that no container needs.
    pub(crate) async fn run(self: Arc<Self>, entropy: Entropy, stop: CancellationToken) {
        let mut backoff =
            Backoff::new(Duration::from_millis(250), Duration::from_secs(15), entropy);
        let mut held = self.held.clone();
        loop {
            held.borrow_and_update();
            let released = tokio::select! {
                () = stop.cancelled() => return,
                released = self.release_unneeded() => released,
            };
            let retry = match released {
                Ok(()) => {
                    backoff.reset();
                    Duration::MAX
                }
                Err(failure) => {
                    tracing::warn!(
                        error = failure.message,
                        "cannot release the addresses of exited containers yet; retrying"
                    );
                    backoff.next_delay()
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                changed = held.changed() => if changed.is_err() { return },
                () = self.poked.notified() => {}
                () = tokio::time::sleep(retry), if retry != Duration::MAX => {}
            }
        }
    }

    async fn release_unneeded(&self) -> Result<(), Failure> {
        let unneeded = self.mark_unneeded();
        if unneeded.is_empty() {
            return Ok(());
        }
        self.agent.detach(unneeded.clone(), ATTACH_TIMEOUT).await?;
        let mut releasing = self.releasing.lock();
        for id in unneeded {
            releasing
                .entry(id)
                .and_modify(|confirmed| *confirmed = true);
        }
        Ok(())
    }

    /// Marks attachments that no container needs as being released, and returns the attachments
    /// whose release the managers have not confirmed yet. A mark is never removed while the
    /// attachment exists, because the managers may have processed a request whose answer was lost.
    fn mark_unneeded(&self) -> Vec<AttachmentId> {
        let Some(held) = self.held.borrow().clone() else {
            return Vec::new();
        };
        let mut releasing = self.releasing.lock();
        releasing.retain(|id, _| held.attachments.contains_key(id));
        for (id, attachment) in &held.attachments {
            if !releasing.contains_key(id)
                && !self
                    .engine
                    .needs_address(&attachment.container_id, attachment.network)
            {
                releasing.insert(*id, false);
            }
        }
        releasing
            .iter()
            .filter(|(_, confirmed)| !**confirmed)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the existing attachment of the container to the network, unless it lacks the requested IPv6
    /// address. If that attachment is being released, waits until the release is complete.
    async fn settled(&self, request: &AttachmentSpec) -> Option<(Arc<Attachment>, ClusterAddress)> {
        let mut held = self.held.clone();
        let is_settled = |held: &HeldAttachments| {
            let Some(held) = held else { return false };
            held.find(request)
                .is_none_or(|found| !self.releasing.lock().contains_key(&found.id))
        };
        let held = held.wait_for(is_settled).await.ok()?.clone()?;
        held.find(request)
            .filter(|found| request.ipv6_addr.is_none() || request.ipv6_addr == held.ipv6_of(found))
            .map(|found| (Arc::clone(found), held.place(found)))
    }

    async fn obtain(&self, request: AttachmentSpec) -> Result<ClusterAddress, Failure> {
        if let Some((found, place)) = self.settled(&request).await {
            let same_names = found.name == request.name && found.aliases == request.aliases;
            if same_names && request.addr.is_none_or(|wanted| wanted == place.addr) {
                return Ok(place);
            }
        }
        let target = request.network.clone();
        let ipv6_addr = request.ipv6_addr;
        let attached = self
            .agent
            .attach(request, ATTACH_TIMEOUT)
            .await
            .map_err(|failure| refused(&target, &failure))?;
        let mut held = self.held.clone();
        let arrived = |held: &HeldAttachments| {
            let found = held
                .as_ref()
                .and_then(|held| held.attachments.get(&attached.id));
            found.is_some_and(|found| found.addr == attached.addr)
        };
        let held = held
            .wait_for(arrived)
            .await
            .ok()
            .and_then(|held| held.clone());
        let held = held.ok_or_else(|| Failure::unavailable("this node is leaving its cluster"))?;
        // The managers check the IPv6 address only on overlay networks.
        if let Some(addr) = ipv6_addr.filter(|_| held.ipv6_of(&attached).is_none()) {
            return Err(Failure::invalid(format!(
                "cannot use address {addr}: network {target} has no IPv6"
            )));
        }
        Ok(held.place(&attached))
    }

    /// Releases all attachments before the node leaves its cluster, while a manager is still
    /// reachable. Disconnects the containers from the cluster networks first.
    pub(crate) async fn release_all(&self) {
        self.engine.stay_outside();
        self.engine.leave_lost_places(&BTreeSet::new()).await;
        let Some(held) = self.held.borrow().clone() else {
            return;
        };
        let ids: Vec<_> = held.attachments.keys().copied().collect();
        if !ids.is_empty()
            && let Err(failure) = self.agent.detach(ids, RELEASE).await
        {
            tracing::warn!(
                error = failure.message,
                "cannot release this node's addresses on cluster networks; they stay allocated \
                 until the node is removed"
            );
        }
    }
}

/// Converts a failure of the managers to dockerd's message, which contains the gRPC status code.
fn refused(network: &str, failure: &Failure) -> Failure {
    // `PermissionDenied` refers to the network, not to the container that starts. As dockerd does, the API
    // therefore reports it as an internal error.
    let (code, kind) = match failure.kind {
        ErrorKind::PermissionDenied => ("PermissionDenied", ErrorKind::Internal),
        ErrorKind::NotFound => ("NotFound", ErrorKind::NotFound),
        ErrorKind::InvalidArgument => ("InvalidArgument", ErrorKind::InvalidArgument),
        ErrorKind::Conflict => ("FailedPrecondition", ErrorKind::Conflict),
        ErrorKind::Unavailable => ("Unavailable", ErrorKind::Unavailable),
        _ => ("Unknown", ErrorKind::Internal),
    };
    let message = format!(
        "Could not attach to network {network}: rpc error: code = {code} desc = {}",
        failure.message
    );
    Failure::new(kind, message)
}

impl ClusterNetworks for Attachments {
    fn attach(&self, request: AttachmentSpec) -> BoxFuture<'_, Result<ClusterAddress, Failure>> {
        async move {
            match tokio::time::timeout(
                ATTACH_TIMEOUT + Duration::from_secs(1),
                self.obtain(request),
            )
            .await
            {
                Ok(result) => result,
                Err(_) => Err(Failure::unavailable(
                    "attaching to network failed, make sure your network options are correct and \
                     check manager logs: context deadline exceeded",
                )),
            }
        }
        .boxed()
    }

    fn poke(&self) {
        self.poked.notify_one();
    }

    fn released<'a>(&'a self, container_id: &'a str) -> BoxFuture<'a, ()> {
        async move {
            self.poke();
            let mut held = self.held.clone();
            let is_released = |held: &HeldAttachments| {
                let unneeded = |found: &Arc<Attachment>| {
                    found.container_id == container_id
                        && !self.engine.needs_address(container_id, found.network)
                };
                // A daemon that has just started has to learn its attachments first.
                held.as_ref()
                    .is_some_and(|held| !held.attachments.values().any(unneeded))
            };
            let _timed_out = tokio::time::timeout(RELEASE, held.wait_for(is_released)).await;
        }
        .boxed()
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        async move {
            // Waiting fails only if the agent has stopped. Return in this case as well, because no
            // list will arrive any more.
            let mut held = self.held.clone();
            let _ended = held.wait_for(Option::is_some).await.is_err();
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held() -> Held {
        let attachment = Attachment {
            id: AttachmentId::from_bits(1),
            network: NetworkId::from_bits(5),
            container_id: "c".to_owned(),
            addr: "10.0.1.7/24".parse().expect("an address"),
            ..Attachment::default()
        };
        Held {
            attachments: [(attachment.id, Arc::new(attachment))].into(),
            networks: [(
                NetworkId::from_bits(5),
                NetworkRecord {
                    name: "app".to_owned(),
                    ..NetworkRecord::default()
                },
            )]
            .into(),
        }
    }

    fn request(network: &str, container: &str) -> AttachmentSpec {
        AttachmentSpec {
            network: network.to_owned(),
            container_id: container.to_owned(),
            name: String::new(),
            aliases: Vec::new(),
            addr: None,
            ipv6_addr: None,
            last_addr: None,
        }
    }

    #[test]
    fn an_attachment_is_found_by_the_name_and_id_of_its_network() {
        let held = held();
        let id = NetworkId::from_bits(5).to_string();
        assert!(
            held.find(&request("app", "c")).is_some() && held.find(&request(&id, "c")).is_some()
        );
        assert!(
            held.find(&request("app", "d")).is_none() && held.find(&request("web", "c")).is_none()
        );
        assert_eq!(
            held.addresses(),
            [(
                "c".to_owned(),
                NetworkId::from_bits(5),
                Ipv4Addr::new(10, 0, 1, 7)
            )]
            .into()
        );
    }

    #[test]
    fn errors_have_the_texts_of_dockerd() {
        let failure = Failure::new(
            ErrorKind::PermissionDenied,
            "network app not manually attachable",
        );
        assert_eq!(
            refused("app", &failure).message,
            "Could not attach to network app: rpc error: code = PermissionDenied desc = network \
             app not manually attachable"
        );
        assert_eq!(
            refused("app", &Failure::unavailable("no leader")).kind,
            ErrorKind::Unavailable
        );
    }
}
