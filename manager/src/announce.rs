//! Tells the other managers the address of this one, which may differ from the address in the raft
//! group.
//!
//! ## Design notes
//! The certificate identifies a manager; its address may change at any time. The raft group can't
//! store a new address while no leader reaches the manager, so the manager itself calls the others.
//! They use the new address at once, and the leader stores it ([`crate::membership`]). The responses
//! contain the managers that have moved as well, so that two of them find each other through a third.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_proto::id::NodeId;
use shoal_proto::wire::{AnnounceRequest, AnnounceResponse, Member};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::inner::Inner;
use crate::peers::Lane;

/// Time limit for the response of one manager.
const ANSWER: Duration = Duration::from_secs(3);
/// Longest pause before a manager that did not answer is called again.
const PAUSE: Duration = Duration::from_secs(30);
/// Interval of the calls while the raft group has no leader, or does not know the present address.
const URGENT_PAUSE: Duration = Duration::from_secs(2);

impl Inner {
    /// Returns the other managers with their addresses in the raft group.
    fn others(&self) -> BTreeMap<NodeId, SocketAddr> {
        let members = self.raft.view().members().into_values();
        members
            .filter(|member| member.node_id != self.node_id())
            .map(|member| (member.node_id, member.addr))
            .collect()
    }

    /// Returns whether the raft group has another address of this manager than the present one.
    fn is_misplaced(&self) -> bool {
        let view = self.raft.view();
        let recorded = view.member(self.raft.id()).map(|member| member.addr);
        recorded.is_some_and(|addr| addr != self.advertise_addr())
    }

    /// Calls every other manager until it has answered, and again after each change of the address.
    pub(crate) async fn run_announcements(self: Arc<Self>) {
        let mut advertised = self.advertised.subscribe();
        let mut views = self.raft.views();
        let mut told: BTreeMap<NodeId, SocketAddr> = BTreeMap::new();
        let mut backoff = Backoff::new(Duration::from_millis(200), PAUSE, self.entropy());
        loop {
            views.borrow_and_update();
            let addr = *advertised.borrow_and_update();
            let others = self.others();
            told.retain(|node, known| others.contains_key(node) && *known == addr);
            // A manager that was starting has not stored the address, and one that restarts forgets it.
            if self.is_misplaced() || !self.has_leader() {
                told.clear();
            }

            let mut calls = tokio::task::JoinSet::new();
            for (node, recorded) in others {
                if !told.contains_key(&node) {
                    let inner = Arc::clone(&self);
                    calls.spawn(async move {
                        let is_told = inner.announce_to(node, recorded, addr).await;
                        is_told.then_some(node)
                    });
                }
            }

            let called = calls.len();
            let answered = tokio::select! {
                () = self.stop.cancelled() => return,
                answered = calls.join_all() => answered,
            };
            let answered: Vec<NodeId> = answered.into_iter().flatten().collect();
            let is_complete = answered.len() == called;
            told.extend(answered.into_iter().map(|node| (node, addr)));
            let pause = match (is_complete, self.is_misplaced() || !self.has_leader()) {
                (true, _) => {
                    backoff.reset();
                    self.raft.pace.next(URGENT_PAUSE) - Instant::now()
                }
                (false, true) => backoff.next_delay().min(URGENT_PAUSE),
                (false, false) => backoff.next_delay(),
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = advertised.changed() => if changed.is_err() { return },
                changed = views.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Returns whether the manager of `node` knows the address now, or can't learn it.
    async fn announce_to(&self, node: NodeId, recorded: SocketAddr, addr: SocketAddr) -> bool {
        let Ok(mut client) = self.peers.client(node, recorded, Lane::Requests) else {
            return false;
        };
        let request = AnnounceRequest {
            addr: addr.to_string(),
        };
        match tokio::time::timeout(ANSWER, client.announce(request)).await {
            Ok(Ok(response)) => {
                self.learn_moves(&response.into_inner().moved);
                true
            }
            // A manager of an older release learns the address from the raft group.
            Ok(Err(status)) => status.code() == Code::Unimplemented,
            Err(_) => false,
        }
    }

    /// Stores the addresses that another manager has learned.
    fn learn_moves(&self, moved: &[Member]) {
        let others = self.others();
        for member in moved {
            let (Ok(node), Ok(addr)) = (member.node_id.parse(), member.addr.parse()) else {
                continue;
            };
            if let Some(recorded) = others.get(&node) {
                self.peers.moved(node, *recorded, addr);
            }
        }
    }

    /// Stores the present address of another manager.
    pub(crate) fn hear_announcement(
        &self,
        node: NodeId,
        addr: &str,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let addr = addr
            .parse()
            .map_err(|_| Status::invalid_argument(format!("invalid address {addr:?}")))?;
        let others = self.others();
        if let Some(recorded) = others.get(&node) {
            self.peers.moved(node, *recorded, addr);
        }

        self.announced.notify_one();
        let moved = self
            .raft
            .view()
            .members()
            .into_iter()
            .filter_map(|(raft_id, member)| {
                let present = self.present_addr(raft_id, &member);
                (present != member.addr && member.node_id != node).then(|| Member {
                    raft_id,
                    addr: present.to_string(),
                    node_id: member.node_id.to_string(),
                    ..Member::default()
                })
            });
        Ok(Response::new(AnnounceResponse {
            moved: moved.collect(),
        }))
    }
}
