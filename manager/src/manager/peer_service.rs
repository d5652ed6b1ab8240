//! The `ManagerPeer` service, which managers provide for each other: raft messages, forwarded
//! requests, membership and logs.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest,
};
use openraft::storage::Snapshot;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_kit::call_format::caller_level;
use shoal_kit::{blocking, byte_stream};
use shoal_proto::codec;
use shoal_proto::error::chain;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;
use shoal_proto::wire;
use shoal_proto::wire::manager_peer_server::ManagerPeer;
use shoal_proto::wire::{
    AnnounceRequest, AnnounceResponse, ControlMessage, FindImageResponse, FindTagResponse,
    ImageHoldersRequest, ImageHoldersResponse, IssueCertificateResponse, JoinRaftRequest,
    JoinRaftResponse, LeaveRaftRequest, LeaveRaftResponse, LevelRequest, LevelResponse, Member,
    MembersRequest, MembersResponse, PeerFindImageRequest, PeerIssueRequest, Pulse, PulsesRequest,
    RaftGroup, RaftMessage, ReadIndexRequest, ReadIndexResponse, RelayLogsRequest, TagRequest,
    TaggedImage,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::ca::service::removed;
use crate::inner::{Inner, unavailable};
use crate::raft::node::Raft;
use crate::raft::storage::snapshot_file::{Incoming, SnapshotFile};
use crate::raft::types::{SnapshotMeta, TypeConfig, Vote};

/// Time limit for the next piece of a snapshot.
const PIECE: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct PeerService(pub(crate) Arc<Inner>);

fn malformed(error: &codec::DecodeError) -> Status {
    Status::invalid_argument(chain(error))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    codec::decode(bytes).map_err(|error| malformed(&error))
}

impl PeerService {
    /// Returns the answer to a message that arrived at `arrival`.
    fn answer<T: Serialize>(&self, value: &T, arrival: Instant) -> Response<RaftMessage> {
        Response::new(RaftMessage {
            to: 0,
            body: codec::encode(value).into(),
            delay_ms: self.0.raft.pace.disk_ms(),
            processing_ms: u32::try_from(arrival.elapsed().as_millis()).unwrap_or(u32::MAX),
            lacks_majority: false,
        })
    }

    /// Checks that a raft message comes from a manager and is addressed to this member.
    fn raft_message(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<(NodeId, Arc<Raft>, RaftMessage), Status> {
        let node = self.member_caller(&request)?;
        let message = request.into_inner();
        let own = self.0.raft.id();
        if message.to != own {
            return Err(Status::failed_precondition(format!(
                "this is member {own}, not {}",
                message.to
            )));
        }

        let raft = self
            .0
            .raft
            .raft()
            .map_err(|failure| unavailable(&failure))?;
        Ok((node, raft, message))
    }

    /// Returns the caller's node if this manager accepts the caller as a manager.
    ///
    /// A removed or demoted manager keeps its certificate until it expires, but its messages are
    /// refused. An unknown manager may have joined while this manager was offline. So messages of
    /// unknown managers are accepted, but only while this manager has no contact with a leader.
    fn member_caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let inner = &self.0;
        let node = inner.manager_caller(request)?;
        inner.check_caller_level(request)?;
        let view = inner.raft.view();
        let is_member = view
            .membership
            .nodes()
            .any(|(_, member)| member.node_id == node);
        let is_manager = || {
            inner
                .store()
                .node(node)
                .is_some_and(|node| node.spec.role == NodeRole::Manager)
        };

        // While this manager is catching up, it may not know yet that its leader is a member. So it
        // accepts the leader that it follows in any case.
        if is_member || is_manager() || inner.raft.followed() == Some(node) {
            return Ok(node);
        }

        let lease = inner.raft.pace.lease();
        let follows = inner
            .raft
            .last_heard()
            .is_some_and(|at| at.elapsed() < lease);
        if follows && view.membership.nodes().next().is_some() {
            return Err(Status::permission_denied(format!(
                "node {node} is not a manager of this cluster any more"
            )));
        }

        Ok(node)
    }

    /// Checks that the member named as the sender belongs to the node in the caller's certificate.
    /// An unknown member is accepted, because a new manager does not know the other members yet.
    /// Also refuses a sender on the other side of a difference.
    fn check_sender(&self, node: NodeId, vote: &Vote) -> Result<(), Status> {
        match self.0.raft.view().member(vote.leader_id.voted_for) {
            Some(member) if member.node_id != node => Err(Status::permission_denied(format!(
                "node {node} sent a message as member {}, which is node {}",
                vote.leader_id.voted_for, member.node_id
            ))),
            _ => self.0.admit_sender(vote.leader_id.voted_for),
        }
    }

    /// Returns the caller's node. Fails unless the node is currently a manager of the cluster.
    fn current_manager<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let id = self.0.manager_caller(request)?;
        self.0.check_caller_level(request)?;
        let store = self.0.store();
        match store.node(id) {
            None => Err(removed()),
            Some(node) if node.spec.role != NodeRole::Manager && node.manager.is_none() => Err(
                Status::permission_denied("this node was demoted and is not a manager any more"),
            ),
            Some(_) => Ok(id),
        }
    }
}

#[tonic::async_trait]
impl ManagerPeer for PeerService {
    async fn append_entries(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let arrival = Instant::now();
        let (node, raft, message) = self.raft_message(request)?;
        let mut rpc: AppendEntriesRequest<TypeConfig> = decode(&message.body)?;
        self.check_sender(node, &rpc.vote)?;
        let vote = rpc.vote;

        // The answer has to wait for the disk, but the message of the known leader prevents an election at
        // once. It is no contact yet: the leader gives up the agents of a manager that does not answer.
        if self
            .0
            .raft
            .follows(vote.leader_id.term, vote.leader_id.voted_for)
        {
            self.0.raft.postpone_election();
        }

        self.0.admit_entries(&mut rpc).await?;
        let result = raft
            .append_entries(rpc)
            .await
            .map_err(|error| Status::unavailable(chain(&error)))?;
        // A message from a leader with an outdated term does not count as contact with the leader.
        if !matches!(&result, AppendEntriesResponse::HigherVote(higher) if *higher != vote) {
            self.0.raft.heard_of_leader(node, message.lacks_majority);
            let leader = vote.leader_id.voted_for;
            self.0.raft.pace.led(leader, &message);
        }

        Ok(self.answer(&result, arrival))
    }

    type StreamEntriesStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn stream_entries(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Self::StreamEntriesStream>, Status> {
        self.member_caller(&request)?;
        let service = self.clone();
        let (metadata, extensions, messages) = request.into_parts();
        let answers = messages
            .take_until(self.0.stop.clone().cancelled_owned())
            .and_then(move |message| {
                // The caller may lose its rights while the stream is open, so each message passes all checks.
                let request = Request::from_parts(metadata.clone(), extensions.clone(), message);
                let service = service.clone();
                async move { Ok(service.append_entries(request).await?.into_inner()) }
            });
        Ok(Response::new(answers.boxed()))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let arrival = Instant::now();
        let (node, raft, message) = self.raft_message(request)?;
        let rpc: VoteRequest<TypeConfig> = decode(&message.body)?;
        self.check_sender(node, &rpc.vote)?;
        let candidate = rpc.vote.leader_id.voted_for;
        self.0.raft.pace.asked(candidate);
        let result = raft
            .vote(rpc)
            .await
            .map_err(|error| Status::unavailable(chain(&error)))?;
        Ok(self.answer(&result, arrival))
    }

    async fn pre_vote(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let arrival = Instant::now();
        let (node, raft, message) = self.raft_message(request)?;
        let rpc: VoteRequest<TypeConfig> = decode(&message.body)?;
        self.check_sender(node, &rpc.vote)?;
        let candidate = rpc.vote.leader_id.voted_for;
        self.0.raft.pace.asked(candidate);
        let mut result = raft
            .pre_vote(rpc)
            .await
            .map_err(|error| Status::unavailable(chain(&error)))?;
        result.vote_granted &= !self.0.raft.feels_pulse();
        Ok(self.answer(&result, arrival))
    }

    type PulsesStream = ReceiverStream<Result<Pulse, Status>>;

    async fn pulses(
        &self,
        request: Request<PulsesRequest>,
    ) -> Result<Response<Self::PulsesStream>, Status> {
        let node = self.member_caller(&request)?;
        let id = request.into_inner().member;
        let view = self.0.raft.view();
        if !view.leads || view.member(id).is_none_or(|member| member.node_id != node) {
            return Err(Status::failed_precondition(format!(
                "this manager is not the leader of member {id} on node {node}"
            )));
        }

        let pulses = self.0.raft.pulses.subscribe(id);
        Ok(Response::new(ReceiverStream::new(pulses)))
    }

    async fn transfer_leader(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let arrival = Instant::now();
        let (node, raft, message) = self.raft_message(request)?;
        let rpc: TransferLeaderRequest<TypeConfig> = decode(&message.body)?;
        self.check_sender(node, rpc.from_leader())?;
        let stretch = self.0.raft.pace.stretch();
        let result = stretch
            .scope(raft.handle_transfer_leader(rpc))
            .await
            .map_err(|error| Status::unavailable(chain(&error)))?;
        Ok(self.answer(&result, arrival))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<RaftMessage>, Status> {
        let arrival = Instant::now();
        let node = self.member_caller(&request)?;
        let mut stream = request.into_inner();
        let head = next_piece(&mut stream).await?;
        let own = self.0.raft.id();
        if head.to != own {
            return Err(Status::failed_precondition(format!(
                "this is member {own}, not {}",
                head.to
            )));
        }

        let (vote, meta): (Vote, SnapshotMeta) = decode(&head.body)?;
        self.check_sender(node, &vote)?;
        self.0.admit_snapshot(vote.leader_id.voted_for).await?;
        let raft = self
            .0
            .raft
            .raft()
            .map_err(|failure| unavailable(&failure))?;
        let folder = self
            .0
            .raft
            .snapshots()
            .map_err(|failure| unavailable(&failure))?;
        let incoming = folder
            .receive(self.0.options.entropy.next_u64())
            .map_err(|error| disk(&error))?;
        let file = receive(&mut stream, incoming).await?;
        self.0.raft.heard_of_leader(node, false);
        tracing::info!(
            index = meta.last_log_id.map_or(0, |id| id.index),
            "received a snapshot from the leader"
        );
        let result = raft
            .install_full_snapshot(
                vote,
                Snapshot {
                    meta,
                    snapshot: file,
                },
            )
            .await
            .map_err(|error| Status::unavailable(chain(&error)))?;
        Ok(self.answer(&result, arrival))
    }

    async fn join_raft(
        &self,
        request: Request<JoinRaftRequest>,
    ) -> Result<Response<JoinRaftResponse>, Status> {
        let node = self.0.manager_caller(&request)?;
        let level = caller_level(&request)?;
        let addr = request.into_inner().addr;
        self.0
            .join_raft(node, &addr, level)
            .await
            .map(Response::new)
    }

    async fn issue_certificate(
        &self,
        request: Request<PeerIssueRequest>,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        self.current_manager(&request)?;
        let message = request.into_inner();
        let renewing = match message.node_id.as_str() {
            "" => None,
            text => Some(
                text.parse()
                    .map_err(|_| Status::invalid_argument("invalid node id"))?,
            ),
        };
        let request = message
            .request
            .ok_or_else(|| Status::invalid_argument("the request is missing"))?;
        if renewing.is_none() && request.token.is_empty() {
            return Err(Status::invalid_argument(
                "neither a token nor a node id is given",
            ));
        }

        self.0.issue(&request, renewing).await.map(Response::new)
    }

    async fn leave_raft(
        &self,
        request: Request<LeaveRaftRequest>,
    ) -> Result<Response<LeaveRaftResponse>, Status> {
        let node = self.0.manager_caller(&request)?;
        let force = request.into_inner().force;
        self.0
            .leave_raft(node, force)
            .await
            .map(|()| Response::new(LeaveRaftResponse {}))
    }

    async fn control(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ControlMessage>, Status> {
        self.current_manager(&request)?;
        self.0.peers.notices.hurry();
        let forwarded = decode(&request.into_inner().body)?;
        let answer = self.0.control_for_peer(forwarded).await;
        Ok(Response::new(ControlMessage {
            body: codec::encode(&answer).into(),
        }))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexResponse>, Status> {
        self.current_manager(&request)?;
        if self.0.raft.leading().is_none() {
            return Err(Status::unavailable("this manager is not the leader"));
        }

        self.0.peers.notices.hurry();
        let read = self.0.raft.read_index(Duration::from_secs(5)).await;
        let index = read.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ReadIndexResponse { index }))
    }

    async fn members(
        &self,
        request: Request<MembersRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        self.current_manager(&request)?;
        if self.0.raft.leading().is_none() {
            return Err(Status::unavailable("this manager is not the leader"));
        }

        Ok(Response::new(MembersResponse {
            members: self.0.members_here(),
        }))
    }

    type RelayLogsStream = ReceiverStream<Result<wire::LogChunk, Status>>;

    async fn relay_logs(
        &self,
        request: Request<RelayLogsRequest>,
    ) -> Result<Response<Self::RelayLogsStream>, Status> {
        self.current_manager(&request)?;
        let message = request.into_inner();
        let node = message
            .node_id
            .parse()
            .map_err(|_| Status::invalid_argument("invalid node id"))?;
        let subscription = message
            .subscription
            .ok_or_else(|| Status::invalid_argument("the subscription is missing"))?;
        let mut chunks = self.0.dispatcher.subscribe(node, subscription)?;
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = sender.closed() => return,
                    chunk = chunks.next() => match chunk {
                        None => return,
                        Some(chunk) => if sender.send(Ok(chunk)).await.is_err() { return },
                    }
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    type RelayStreamStream = byte_stream::Answer;

    async fn relay_stream(
        &self,
        request: Request<Streaming<wire::StreamChunk>>,
    ) -> Result<Response<byte_stream::Answer>, Status> {
        self.current_manager(&request)?;
        let mut incoming = request.into_inner();
        let node = byte_stream::target_of(&mut incoming).await?.parse();
        let node = node.map_err(|_| Status::invalid_argument("invalid node id"))?;
        let stream = self.0.open_stream(node).await?;
        Ok(self.0.answer_with(stream, incoming))
    }

    async fn find_image(
        &self,
        request: Request<PeerFindImageRequest>,
    ) -> Result<Response<FindImageResponse>, Status> {
        self.current_manager(&request)?;
        if self.0.raft.leading().is_none() {
            return Err(Status::unavailable("this manager is not the leader"));
        }

        let message = request.into_inner();
        let node = message
            .node_id
            .parse()
            .map_err(|_| Status::invalid_argument("invalid node id"))?;
        let answer = self.0.find_image_here(node, &message.image).await;
        answer.map(Response::new)
    }

    async fn image_holders(
        &self,
        request: Request<ImageHoldersRequest>,
    ) -> Result<Response<ImageHoldersResponse>, Status> {
        self.current_manager(&request)?;
        let image = request.into_inner().image;
        let holders = self.0.dispatcher.image_holders(&image).await;
        Ok(Response::new(ImageHoldersResponse {
            node_ids: holders.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn find_tag(
        &self,
        request: Request<TagRequest>,
    ) -> Result<Response<FindTagResponse>, Status> {
        self.current_manager(&request)?;
        let origin = self.0.origin_of_tag(&request.get_ref().tag);
        Ok(Response::new(FindTagResponse { origin }))
    }

    async fn describe_tag(
        &self,
        request: Request<TagRequest>,
    ) -> Result<Response<TaggedImage>, Status> {
        self.current_manager(&request)?;
        let image = self.0.describe_tag_here(&request.get_ref().tag).await;
        let image = image.map_err(|failure| unavailable(&failure))?;
        Ok(Response::new(image))
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let node = self.current_manager(&request)?;
        self.0.hear_announcement(node, request.into_inner()).await
    }

    async fn level(
        &self,
        request: Request<LevelRequest>,
    ) -> Result<Response<LevelResponse>, Status> {
        self.member_caller(&request)?;
        let answer = self.0.answer_level(request.into_inner()).await;
        let supported = answer.map_err(|failure| unavailable(&failure))?;
        Ok(Response::new(LevelResponse { supported }))
    }

    async fn digest(
        &self,
        request: Request<wire::DigestRequest>,
    ) -> Result<Response<wire::DigestResponse>, Status> {
        let node = self.member_caller(&request)?;
        let request = request.into_inner();
        if request.to != self.0.raft.id() || self.0.nodes_of(&[request.from]) != [node] {
            return Err(Status::failed_precondition(
                "the managers are not in the same raft group",
            ));
        }

        Ok(Response::new(self.0.answer_digest(request)))
    }

    async fn compare_groups(
        &self,
        request: Request<RaftGroup>,
    ) -> Result<Response<RaftGroup>, Status> {
        // The caller need not be a member, because the groups of both managers may differ.
        let node = self.0.manager_caller(&request)?;
        let other = request.into_inner();
        if self.0.has_dropped(node, &other).await {
            return Err(removed());
        }

        let own = self.0.raft_group();
        self.0.compare_groups(node, &other);
        Ok(Response::new(own))
    }
}

fn disk(error: &std::io::Error) -> Status {
    Status::unavailable(format!("cannot store the snapshot: {error}"))
}

async fn next_piece(stream: &mut Streaming<RaftMessage>) -> Result<RaftMessage, Status> {
    match tokio::time::timeout(PIECE, stream.message()).await {
        Err(_) => Err(Status::deadline_exceeded(
            "the next piece of the snapshot did not arrive in time",
        )),
        Ok(piece) => piece?.ok_or_else(|| Status::invalid_argument("the snapshot is incomplete")),
    }
}

/// Stores a received snapshot. An empty piece marks the end.
async fn receive(
    stream: &mut Streaming<RaftMessage>,
    mut incoming: Incoming,
) -> Result<SnapshotFile, Status> {
    let crashed = |error: tokio::task::JoinError| Status::internal(error.to_string());
    loop {
        let piece = next_piece(stream).await?.body;
        if piece.is_empty() {
            break;
        }

        let writing = blocking::run(move || incoming.push(&piece).map(|()| incoming));
        incoming = writing
            .await
            .map_err(crashed)?
            .map_err(|error| disk(&error))?;
    }

    blocking::run(move || incoming.finish())
        .await
        .map_err(crashed)?
        .map_err(|error| disk(&error))
}

impl Inner {
    /// Returns the members of the raft group as this leader sees them.
    pub(crate) fn members_here(&self) -> Vec<Member> {
        let view = self.raft.view();
        let reachable = self.reachable();
        let list = view.members().into_iter().map(|(id, member)| Member {
            raft_id: id,
            addr: member.addr.to_string(),
            node_id: member.node_id.to_string(),
            leader: view.leader == Some(id),
            reachable: reachable.contains(&id) && !self.raft.lags(id),
            joining: !view.has_committed_vote(id),
            diverged: if view.agreement.is_outvoted() {
                id == self.raft.id()
            } else {
                view.agreement.differs_from(id)
            },
        });
        list.collect()
    }
}
