//! Tells the other managers the address of this one, which may differ from the address in the raft
//! group.
//!
//! ## Design notes
//! The certificate identifies a manager; its address may change at any time. The raft group can't
//! store a new address while no leader reaches the manager, so the manager itself calls the others.
//! They use the new address at once, and the leader stores it ([`crate::membership`]).
//!
//! The responses contain the addresses of all members, so that two managers that have moved find each
//! other through a third. The third may be outdated itself, so a manager takes such an address only if the
//! member does not answer at the known address, and answers at the other one.
//!
//! The copy of a manager's disk has the same certificate. So the known address is asked before a new one counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_kit::backoff::Backoff;
use shoal_proto::id::NodeId;
use shoal_proto::wire::{AnnounceRequest, AnnounceResponse, Member};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::inner::Inner;
use crate::raft::peers::Lane;

/// Time limit for the response of one manager.
const ANSWER: Duration = Duration::from_secs(3);
/// Time in which a manager can object that it has not moved.
const DISPUTE: Duration = Duration::from_secs(1);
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

            let mut untold = others;
            untold.retain(|node, _| !told.contains_key(node));
            let calling = self.announce_to_all(&untold, addr);
            let Some(answered) = self.stop.run_until_cancelled(calling).await else {
                return;
            };
            let is_complete = answered.len() == untold.len();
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

    /// Tells managers the address of this one. Returns those that know it now, or can't learn it.
    async fn announce_to_all(
        &self,
        managers: &BTreeMap<NodeId, SocketAddr>,
        addr: SocketAddr,
    ) -> BTreeSet<NodeId> {
        let known: Vec<(NodeId, SocketAddr)> = managers
            .iter()
            .map(|(node, recorded)| (*node, self.peers.present_addr(*node, *recorded)))
            .collect();
        let calls = known.iter().map(|peer| self.announce_to(*peer, addr));
        let mut told = BTreeSet::new();
        let mut hints = BTreeSet::new();
        for ((node, _), answer) in known.iter().zip(join_all(calls).await) {
            if let Some(members) = answer {
                told.insert(*node);
                hints.extend(members.iter().filter_map(parse_member));
            }
        }

        hints.retain(|hint @ (node, _)| {
            managers.contains_key(node) && !told.contains(node) && !known.contains(hint)
        });
        let calls = hints.iter().map(|peer| self.announce_to(*peer, addr));
        for ((node, found), answer) in hints.iter().zip(join_all(calls).await) {
            if let (Some(recorded), Some(_)) = (managers.get(node), answer) {
                self.peers.moved(*node, *recorded, *found);
                told.insert(*node);
            }
        }

        told
    }

    /// Tells the manager of `node`, which is expected `at` an address, the address of this one. Returns the
    /// members that it knows; `None` if it does not answer.
    async fn announce_to(
        &self,
        (node, at): (NodeId, SocketAddr),
        addr: SocketAddr,
    ) -> Option<Vec<Member>> {
        let mut client = self.peers.client_at(node, at, Lane::Requests).ok()?;
        let request = AnnounceRequest {
            addr: addr.to_string(),
            ..AnnounceRequest::default()
        };
        let answer = tokio::time::timeout(ANSWER, client.announce(request)).await;
        match answer.ok()? {
            Ok(response) => Some(response.into_inner().members),
            Err(status) if status.code() == Code::PermissionDenied => {
                self.dispatcher.disowned.cancel();
                None
            }
            Err(_) => None,
        }
    }

    /// Returns whether the daemon that announces `claimed` is a copy of the manager at `known`.
    async fn is_twin(&self, node: NodeId, known: SocketAddr, claimed: SocketAddr) -> bool {
        if known.ip() == claimed.ip() {
            return false;
        }

        let request = AnnounceRequest {
            addr: self.advertise_addr().to_string(),
            claimed_addr: claimed.to_string(),
        };
        let asking = async {
            let mut client = self.peers.client_at(node, known, Lane::Requests).ok()?;
            Some(
                client
                    .announce(request)
                    .await
                    .ok()?
                    .get_ref()
                    .disputes_claim,
            )
        };
        let answer = tokio::time::timeout(DISPUTE, asking).await.ok().flatten();
        answer.unwrap_or_else(|| {
            self.store()
                .node(node)
                .is_some_and(|own| own.status.twin.is_some())
        })
    }

    /// Stores the present address of another manager.
    pub(crate) async fn hear_announcement(
        &self,
        node: NodeId,
        request: AnnounceRequest,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let addr = &request.addr;
        let addr = addr
            .parse()
            .map_err(|_| Status::invalid_argument(format!("invalid address {addr:?}")))?;
        // A question about a claim announces nothing, so it leads to no further question.
        if let Ok(claimed) = request.claimed_addr.parse::<SocketAddr>() {
            let disputes_claim = claimed != self.advertise_addr();
            if disputes_claim {
                self.dispatcher.note_rival(self.node_id(), claimed.ip());
            }
            return Ok(Response::new(AnnounceResponse {
                disputes_claim,
                ..AnnounceResponse::default()
            }));
        }

        if let Some(recorded) = self.others().get(&node) {
            let known = self.peers.present_addr(node, *recorded);
            if self.is_twin(node, known, addr).await {
                return Err(Status::already_exists("another machine is this manager"));
            }
            self.peers.moved(node, *recorded, addr);
        }

        self.announced.notify_one();
        let members = self.raft.view().members().into_iter();
        let members = members.map(|(raft_id, member)| Member {
            raft_id,
            addr: self.present_addr(raft_id, &member).to_string(),
            node_id: member.node_id.to_string(),
            ..Member::default()
        });
        Ok(Response::new(AnnounceResponse {
            members: members.collect(),
            disputes_claim: false,
        }))
    }
}

fn parse_member(member: &Member) -> Option<(NodeId, SocketAddr)> {
    Some((member.node_id.parse().ok()?, member.addr.parse().ok()?))
}
