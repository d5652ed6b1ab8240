//! Sends raft messages to the other managers.

mod entry_stream;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream};
use openraft::error::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_kit::blocking;
use shoal_kit::reason::describe;
use shoal_proto::codec;
use shoal_proto::wire::RaftMessage;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio::time::error::Elapsed;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use self::entry_stream::EntryStream;
use super::peers::{Lane, Peers};
use super::storage::snapshot_file::{OpeningReader, SnapshotFile};
use crate::raft::pace::{Pace, transfer_time};
use crate::raft::types::{RaftMember, TypeConfig, Vote};

/// Time limit for a batch of entries in a fast local network. The receiver syncs them to disk before
/// it responds, which may take longer than a heartbeat.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which an answer is no longer awaited to measure the member's delay.
const LATE: Duration = Duration::from_secs(5);
/// Time without progress after which a snapshot transfer is aborted.
const SNAPSHOT_STALL: Duration = Duration::from_secs(10);

/// Creates a client for each member.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) own: u64,
    pub(crate) peers: Arc<Peers>,
    pub(crate) pace: Arc<Pace>,
}

impl Network {
    fn link(&self, target: u64, member: &RaftMember, lane: Lane) -> PeerLink {
        PeerLink {
            own: self.own,
            target,
            member: member.clone(),
            peers: Arc::clone(&self.peers),
            pace: Arc::clone(&self.pace),
            lane,
            stream: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerLink;

    async fn new_client(&mut self, target: u64, member: &RaftMember) -> PeerLink {
        self.link(target, member, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &RaftMember) -> PeerLink {
        self.link(target, member, Lane::Urgent)
    }

    async fn new_snapshot_client(&mut self, target: u64, member: &RaftMember) -> PeerLink {
        self.link(target, member, Lane::Bulk)
    }
}

/// The connection to one member.
#[derive(Debug)]
pub(crate) struct PeerLink {
    own: u64,
    target: u64,
    member: RaftMember,
    peers: Arc<Peers>,
    pace: Arc<Pace>,
    lane: Lane,
    stream: Arc<EntryStream>,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type Answer = Result<Response<RaftMessage>, Status>;

#[derive(Clone, Copy)]
enum Method {
    Entries,
    Heartbeat,
    Vote,
    PreVote,
    TransferLeader,
}

fn rpc_error(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        // The member is unreachable, or another member responded at its address. Raft waits before
        // it tries again.
        Code::Unavailable
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::FailedPrecondition => {
            RPCError::Unreachable(Unreachable::from_string(describe(status)))
        }
        _ => RPCError::Network(NetworkError::from_string(describe(status))),
    }
}

impl PeerLink {
    /// Sends a message and waits for the answer. Reports to the log whether the member answers.
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        lane: Lane,
        question: &Q,
        timeout: Duration,
    ) -> Rpc<A> {
        let answer = self.exchange(method, lane, question, timeout).await;
        self.peers
            .note(self.member.node_id, self.member.addr, answer.as_ref().err());
        answer
    }

    /// Waits for the answer, and records how long it took. After the time limit, the call continues for
    /// some time, because a late answer shows that the limit is too short for this member.
    async fn measure(
        &self,
        limit: Duration,
        sending: impl Future<Output = Answer> + Send + 'static,
    ) -> Result<Answer, Elapsed> {
        let pace = Arc::clone(&self.pace);
        let target = self.target;
        let mut call = Box::pin(async move {
            let start = Instant::now();
            let answer = sending.await;
            if let Ok(message) = &answer {
                pace.answered(target, start.elapsed(), message.get_ref());
            }

            answer
        });

        // A task of its own for every heartbeat would wake another thread each time.
        let answer = tokio::time::timeout(limit, &mut call).await;
        if answer.is_err() {
            tokio::spawn(tokio::time::timeout(LATE, call));
        }

        answer
    }

    async fn exchange<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        lane: Lane,
        question: &Q,
        timeout: Duration,
    ) -> Rpc<A> {
        let mut client = self
            .peers
            .client(self.member.node_id, self.member.addr, lane)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let message = RaftMessage {
            to: self.target,
            body: codec::encode(question).into(),
            delay_ms: self.pace.round_trip_ms(),
            lacks_majority: self.peers.lacks_majority.load(Ordering::Relaxed),
            ..RaftMessage::default()
        };
        let timeout = timeout + transfer_time(message.body.len());
        let action = match method {
            Method::Entries | Method::Heartbeat => RPCTypes::AppendEntries,
            Method::Vote | Method::PreVote => RPCTypes::Vote,
            Method::TransferLeader => RPCTypes::TransferLeader,
        };
        let stream = Arc::clone(&self.stream);
        let sending = async move {
            match method {
                Method::Entries | Method::Heartbeat if lane == Lane::Entries => {
                    stream.exchange(client, message).await.map(Response::new)
                }
                Method::Entries | Method::Heartbeat => client.append_entries(message).await,
                Method::Vote => client.vote(message).await,
                Method::PreVote => client.pre_vote(message).await,
                Method::TransferLeader => client.transfer_leader(message).await,
            }
        };
        let answer = match method {
            Method::Entries | Method::TransferLeader => {
                tokio::time::timeout(timeout, sending).await
            }
            Method::Heartbeat | Method::Vote | Method::PreVote => {
                self.measure(timeout, sending).await
            }
        };
        match answer {
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.own,
                target: self.target,
                timeout,
            })),
            Ok(Err(status)) => Err(rpc_error(&status)),
            Ok(Ok(answer)) => codec::decode(&answer.into_inner().body).map_err(|error| {
                RPCError::Network(NetworkError::from_string(shoal_proto::error::chain(&error)))
            }),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerLink {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<TypeConfig>> {
        let (method, timeout) = if rpc.entries.is_empty() {
            (Method::Heartbeat, self.pace.answer())
        } else {
            (Method::Entries, self.pace.with_sync(ENTRIES_TIMEOUT))
        };
        self.call(method, self.lane, &rpc, timeout).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.lane != Lane::Entries {
            return stream_append_sequential(self, input, option);
        }
        let input = Arc::clone(&self.peers.notices).thin(input, |rpc| rpc.entries.is_empty());
        stream_append_sequential(self, Box::pin(input), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let timeout = self.pace.vote_answer();
        self.call(Method::Vote, Lane::Urgent, &rpc, timeout).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let timeout = self.pace.vote_answer();
        self.call(Method::PreVote, Lane::Urgent, &rpc, timeout)
            .await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let timeout = self.pace.vote_answer();
        self.call(Method::TransferLeader, Lane::Urgent, &rpc, timeout)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self
            .peers
            .client(self.member.node_id, self.member.addr, Lane::Bulk)
            .map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let (sender, receiver) = mpsc::channel(4);
        let target = self.target;
        let head = codec::encode(&(vote, &snapshot.meta));
        let file = snapshot.snapshot;
        let stalled = sender.downgrade();
        let reading = tokio::spawn(send_file(target, head, file, sender));
        let transfer = client.install_snapshot(ReceiverStream::new(receiver));
        let answer = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            () = stall(stalled) => {
                let error = NetworkError::from_string("the snapshot transfer makes no progress");
                return Err(StreamingError::Network(error));
            }
            answer = transfer => answer,
        };
        match (answer, reading.await) {
            (Ok(answer), _) => codec::decode(&answer.into_inner().body).map_err(|error| {
                StreamingError::Network(NetworkError::from_string(shoal_proto::error::chain(
                    &error,
                )))
            }),
            (Err(_), Ok(Err(error))) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                Err(StreamingError::Network(NetworkError::new(&error)))
            }
            (Err(status), _) => Err(rpc_error(&status).into()),
        }
    }
}

/// Size of the pieces of a snapshot in bytes. A slow network has to carry one within [`SNAPSHOT_STALL`].
const PIECE: usize = 256 << 10;

/// Sends the decrypted snapshot in pieces. Waits while the receiver is busy.
async fn send_file(
    to: u64,
    head: Vec<u8>,
    file: SnapshotFile,
    sender: mpsc::Sender<RaftMessage>,
) -> Result<(), std::io::Error> {
    let message = |body: Vec<u8>| RaftMessage {
        to,
        body: body.into(),
        ..RaftMessage::default()
    };
    let closed = |_| std::io::Error::from(std::io::ErrorKind::BrokenPipe);
    sender.send(message(head)).await.map_err(closed)?;
    let mut reader = file.reader()?;
    loop {
        let reading = blocking::run(move || (next_piece(&mut reader), reader));
        let piece;
        (piece, reader) = reading.await.map_err(std::io::Error::other)?;

        // An empty piece marks the end. Without this mark, the receiver could take an interrupted
        // transfer for a complete one.
        let piece = piece?;
        let is_last = piece.is_empty();
        sender.send(message(piece)).await.map_err(closed)?;
        if is_last {
            return Ok(());
        }
    }
}

/// Reads about [`PIECE`] bytes; none after the end.
fn next_piece(reader: &mut OpeningReader) -> Result<Vec<u8>, std::io::Error> {
    let mut piece = Vec::new();
    while piece.len() < PIECE {
        match reader.next_chunk()? {
            Some(chunk) => piece.extend_from_slice(&chunk),
            None => break,
        }
    }

    Ok(piece)
}

/// Returns when the queue has been full for [`SNAPSHOT_STALL`], because the receiver then accepts
/// no more data. The time for reading the file or installing the snapshot does not count, because
/// the queue is not full during this time.
async fn stall(sender: mpsc::WeakSender<RaftMessage>) {
    loop {
        // The sender no longer exists after the whole file was sent. The transfer then only waits
        // for the response and cannot stall, so this function never returns.
        let Some(sender) = sender.upgrade() else {
            std::future::pending().await
        };
        if tokio::time::timeout(SNAPSHOT_STALL, sender.reserve())
            .await
            .is_err()
        {
            return;
        }

        drop(sender);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
