//! The `Dispatcher` service: opens sessions, receives logs, and attaches containers to networks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use shoal_kit::byte_stream;
use shoal_proto::assignment::parts;
use shoal_proto::codec;
use shoal_proto::control::{AttachmentRequest, ControlRequest, ControlResponse};
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeDescription;
use shoal_proto::spec::{NodeRole, REGISTRY_LABEL, REGISTRY_RIGHTS, REGISTRY_USERS};
use shoal_proto::wire::agent_message::Message as FromAgent;
use shoal_proto::wire::dispatcher_server::Dispatcher as DispatcherRpc;
use shoal_proto::wire::{
    AgentMessage, AllowsImageRequest, AllowsImageResponse, ControlMessage, FindImageRequest,
    FindImageResponse, LogChunk, ManagerMessage, PublishLogsResponse, RegistryAccessRequest,
    RegistryAccessResponse, RegistryLoginRequest, RegistryLoginResponse, ReportImagesResponse,
    ReportVolumesResponse, ResumeSlotResponse, ServiceIds, StreamChunk, WatchImagesRequest,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::ca::service::removed;
use crate::dispatcher::framing::{Inbound, Messages};
use crate::dispatcher::session::{self, Session};
use crate::dispatcher::{OUTBOUND, SessionHandle, stall, standing, twins, volumes};
use crate::images::copies::AssignmentStream;
use crate::inner::{Inner, unavailable};

/// Time limit for the first message of an agent.
const HELLO: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct DispatcherService(pub(crate) Arc<Inner>);

pub(crate) fn decode_description(bytes: &[u8]) -> Result<Arc<NodeDescription>, Status> {
    codec::decode(bytes)
        .map(Arc::new)
        .map_err(|error| Status::invalid_argument(chain(&error)))
}

fn in_parts(message: Result<ManagerMessage, Status>) -> Vec<Result<ManagerMessage, Status>> {
    match message {
        Ok(whole) => parts::split(whole).into_iter().map(Ok).collect(),
        Err(status) => vec![Err(status)],
    }
}

impl DispatcherService {
    /// Fails if the caller's node is not part of the cluster. The check needs the current state: an
    /// agent removes every task that is missing in its first assignment set, so this set must not
    /// be older than a set that the node received before.
    async fn check_node(&self, id: NodeId) -> Result<(), Status> {
        let inner = &self.0;

        // A manager that lost its leader refuses agents, so that they connect to another manager. A
        // manager without any contact since its start does not refuse them here, because it may
        // still be waiting for its first contact with a leader.
        if inner.raft.contact().is_some() && !inner.in_contact(inner.heartbeat_period()) {
            return Err(Status::unavailable(
                "this manager has no contact with a leader",
            ));
        }

        inner
            .is_current()
            .await
            .map_err(|failure| Status::unavailable(failure.message))?;
        if self.0.store().node(id).is_some() {
            Ok(())
        } else if inner.raft.view().has_differences() {
            // A removed node stops its tasks, but another manager may know this one.
            Err(Status::unavailable(
                "the managers differ, and this one does not know the node",
            ))
        } else {
            Err(removed())
        }
    }

    /// Fails if the agent has seen a newer state than this manager has. It would refuse all assignments, so its
    /// node must not count as ready.
    fn check_version(&self, node: NodeId, seen: u64) -> Result<(), Status> {
        let store = self.0.store();
        if seen <= store.version() {
            return Ok(());
        }

        let reason = format!(
            "the managers have version {} of the cluster, but node {} has seen {seen}. If they were \
             restored from older data, run `swarm init --force-new-cluster` on one of them",
            store.version(),
            store.node_name(node)
        );
        let told = &self.0.dispatcher.told_of_old_state;
        if !told.swap(true, Ordering::Relaxed) {
            tracing::warn!("{reason}");
        }
        Err(Status::unavailable(reason))
    }

    pub(super) async fn open_session(&self, request: Request<Inbound>) -> Result<Messages, Status> {
        let (info, node, _) = self.0.caller(&request)?;
        if self.0.stop.is_cancelled() {
            return Err(Status::unavailable("this manager is stopping"));
        }

        // A manager that the group has removed would let the agent wait for a leader in vain.
        let is_removed = match self.0.raft.contact() {
            Some(_) => standing::is_leaving(&self.0),
            None => self.0.dispatcher.disowned.is_cancelled(),
        };
        if is_removed {
            return Err(standing::leaving());
        }

        self.check_node(node).await?;
        if stall::is_stalled(&self.0) {
            return Err(Status::unavailable(stall::STALLED));
        }

        let mut inbound = request.into_inner();
        let first = tokio::time::timeout(HELLO, inbound.message())
            .await
            .map_err(|_| Status::deadline_exceeded("the agent sent no first message in time"))??;
        let Some(FromAgent::Hello(hello)) = first.and_then(|message| message.message) else {
            return Err(Status::invalid_argument(
                "the first message of a session must be Hello",
            ));
        };
        self.check_version(node, hello.seen_version)?;
        let description = decode_description(&hello.description)?;
        // The agent of this node connects over the loopback interface.
        let addr = match node == self.0.node_id() {
            true => self.0.advertise_addr().ip(),
            false => info.addr.ip(),
        };
        twins::check(&self.0, node, addr, &description)?;
        let admission = self.0.dispatcher.overload.admit().await?;
        let (outbound, receiver) = mpsc::channel(OUTBOUND);
        let handle = SessionHandle {
            id: self.0.dispatcher.new_session_id(),
            outbound,
            closing: watch::Sender::new(None),
            description,
            addr,
            confirmed_level: None,
            attempts: Arc::new(twins::Attempts::new().into()),
        };
        let expires = info.subject.map(|subject| subject.not_after);
        session::open(&self.0, node, &handle);
        let session = Session {
            inner: Arc::clone(&self.0),
            node,
            handle,
            expires,
            admission: Some(admission),
            stretch: Duration::ZERO,
        };
        tokio::spawn(session.run(inbound));
        let messages = ReceiverStream::new(receiver).map_ok(|message| *message);
        Ok(messages.map(in_parts).flat_map(stream::iter).boxed())
    }
}

#[tonic::async_trait]
impl DispatcherRpc for DispatcherService {
    type SessionStream = Messages;

    /// The generated trait demands this method, but `DispatcherRoutes` passes the call to `open_session`.
    async fn session(
        &self,
        _: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Messages>, Status> {
        Err(Status::internal("a session has missed its route"))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<LogChunk>>,
    ) -> Result<Response<PublishLogsResponse>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        let mut stream = request.into_inner();
        while let Some(chunk) = stream.message().await? {
            self.0.dispatcher.logs.publish(node, chunk).await?;
        }

        Ok(Response::new(PublishLogsResponse {}))
    }

    type AcceptStreamStream = byte_stream::Answer;

    async fn accept_stream(
        &self,
        request: Request<Streaming<StreamChunk>>,
    ) -> Result<Response<byte_stream::Answer>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        let mut incoming = request.into_inner();
        let id = byte_stream::target_of(&mut incoming).await?;
        let stream = self.0.dispatcher.streams.accept(node, id)?;
        Ok(self.0.answer_with(stream, incoming))
    }

    async fn attach(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ControlMessage>, Status> {
        // A node can attach only its own containers.
        let (_, node, _) = self.0.caller(&request)?;
        let asked = codec::decode(&request.into_inner().body)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        let request = match asked {
            AttachmentRequest::Attach(spec) => ControlRequest::Attach {
                node,
                spec: Box::new(spec),
            },
            AttachmentRequest::Detach(ids) => ControlRequest::Detach { node, ids },
        };
        let answer: Result<_, Failure> =
            self.0
                .control(request)
                .await
                .map(|response| match response {
                    ControlResponse::Attachment(attachment) => Some(attachment),
                    _ => None,
                });
        Ok(Response::new(ControlMessage {
            body: codec::encode(&answer).into(),
        }))
    }

    async fn resume_slot(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ResumeSlotResponse>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        let task = codec::decode(&request.get_ref().body)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        match self
            .0
            .control(ControlRequest::ResumeSlot { node, task })
            .await
        {
            Ok(_) => Ok(Response::new(ResumeSlotResponse {})),
            Err(failure) if failure.kind == ErrorKind::Unavailable => Err(unavailable(&failure)),
            Err(failure) => Err(Status::failed_precondition(failure.message)),
        }
    }

    async fn find_image(
        &self,
        request: Request<FindImageRequest>,
    ) -> Result<Response<FindImageResponse>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        let answer = self.0.find_image(node, request.into_inner()).await;
        answer.map(Response::new)
    }

    async fn allows_image(
        &self,
        request: Request<AllowsImageRequest>,
    ) -> Result<Response<AllowsImageResponse>, Status> {
        self.0.caller(&request)?;
        let request = request.into_inner();
        let node = request.node_id.parse();
        let node = node.map_err(|_| Status::invalid_argument("invalid node id"))?;
        let allowed = self.0.allows_image(node, &request.images).await?;
        Ok(Response::new(AllowsImageResponse { allowed }))
    }

    type WatchImagesStream = AssignmentStream;

    async fn watch_images(
        &self,
        request: Request<WatchImagesRequest>,
    ) -> Result<Response<AssignmentStream>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        Ok(Response::new(self.0.watch_images(node)))
    }

    async fn report_images(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ReportImagesResponse>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        self.0.report_images(node, &request.get_ref().body).await?;
        Ok(Response::new(ReportImagesResponse {}))
    }

    async fn image_needs(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ControlMessage>, Status> {
        self.0.caller(&request)?;
        let answer = self.0.image_needs(&request.get_ref().body).await;
        answer.map(Response::new)
    }

    async fn report_volumes(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ReportVolumesResponse>, Status> {
        // The certificate names the node, so no node can report for another one.
        let (_, node, _) = self.0.caller(&request)?;
        let report = codec::decode(&request.get_ref().body)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        let stored = volumes::report(&self.0, node, report).await;
        stored.map_err(|failure| unavailable(&failure))?;
        Ok(Response::new(ReportVolumesResponse {}))
    }

    async fn match_software(
        &self,
        request: Request<ControlMessage>,
    ) -> Result<Response<ControlMessage>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        self.0.store().node(node).ok_or_else(removed)?;
        let report = self.0.match_software(request.into_inner()).await;
        report.map(Response::new)
    }

    async fn registry_login(
        &self,
        request: Request<RegistryLoginRequest>,
    ) -> Result<Response<RegistryLoginResponse>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        let image = request.into_inner().image;
        let answer = self.0.registry_login(node, &image).await;
        answer.map(Response::new)
    }

    async fn find_removed(
        &self,
        request: Request<ServiceIds>,
    ) -> Result<Response<ServiceIds>, Status> {
        let (_, node, _) = self.0.caller(&request)?;
        // An old state could lack a service that exists.
        self.check_node(node).await?;
        let store = self.0.store();
        let mut services = request.into_inner();
        let is_removed = |id: &String| id.parse().is_ok_and(|id| store.service(id).is_none());
        services.ids.retain(is_removed);
        Ok(Response::new(services))
    }

    async fn registry_access(
        &self,
        request: Request<RegistryAccessRequest>,
    ) -> Result<Response<RegistryAccessResponse>, Status> {
        let (_, node, role) = self.0.caller(&request)?;
        // An old state could contain a user whom the cluster has deleted.
        self.check_node(node).await?;
        let store = self.0.store();
        let has_label = store
            .node(node)
            .is_some_and(|node| node.spec.labels.contains_key(REGISTRY_LABEL));
        if role != NodeRole::Manager && !has_label {
            return Err(Status::permission_denied(format!(
                "a worker needs the label {REGISTRY_LABEL} for a registry with the users of the cluster: \
                 run `node update --label-add {REGISTRY_LABEL}=true` on a manager"
            )));
        }
        let users = store.secret_by_name(REGISTRY_USERS);
        let rights = store.config_by_name(REGISTRY_RIGHTS);
        Ok(Response::new(RegistryAccessResponse {
            users: users.map(|secret| secret.spec.data.clone().into()),
            rights: rights.map(|config| config.spec.data.clone().into()),
        }))
    }
}
