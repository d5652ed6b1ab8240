//! The gRPC framing of sessions.
//!
//! ## Design notes
//! tonic keeps two buffers for each stream, each as large as its largest message. Sessions are many and last for months,
//! so these buffers would need more memory than the tasks that once passed them. Here, a quiet session has none.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::stream::BoxStream;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame};
use prost::Message;
use shoal_proto::wire::dispatcher_server::{DispatcherServer, SERVICE_NAME};
use shoal_proto::wire::{AgentMessage, ManagerMessage};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::{Code, Request, Status};

use super::service::DispatcherService;
use crate::raft::peers::MESSAGE_LIMIT;

const SESSION_PATH: &str = "/shoal.v1.Dispatcher/Session";
/// A flag for compression, and the length of the message.
const HEAD_BYTES: usize = 5;
/// Largest message of an agent in bytes.
const INBOUND_LIMIT: usize = 16 << 20;
/// Size from which waiting messages are no longer joined.
const JOINED_BYTES: usize = 32 << 10;

pub(super) type Messages = BoxStream<'static, Result<ManagerMessage, Status>>;

/// Serves sessions, and leaves the other calls of the service to tonic.
#[derive(Clone)]
pub(crate) struct DispatcherRoutes {
    service: DispatcherService,
    others: DispatcherServer<DispatcherService>,
}

impl DispatcherRoutes {
    pub(crate) fn new(service: DispatcherService) -> Self {
        let others = DispatcherServer::new(service.clone())
            .max_decoding_message_size(INBOUND_LIMIT)
            .max_encoding_message_size(MESSAGE_LIMIT);
        Self { service, others }
    }
}

impl NamedService for DispatcherRoutes {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for DispatcherRoutes {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != SESSION_PATH {
            return self.others.call(request);
        }

        let service = self.service.clone();
        Box::pin(async move {
            let opened = service.open_session(Request::from_http(request.map(Inbound::new)));
            Ok(opened.await.map_or_else(Status::into_http, respond))
        })
    }
}

/// The messages of an agent.
pub(crate) struct Inbound {
    body: Body,
    unread: Vec<u8>,
}

impl Inbound {
    fn new(body: Body) -> Self {
        Self {
            body,
            unread: Vec::new(),
        }
    }

    /// Returns `None` when the agent has ended the stream. Dropping the future loses nothing.
    pub(super) async fn message(&mut self) -> Result<Option<AgentMessage>, Status> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(Some(message));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self
                    .unread
                    .extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(status)) if status.code() != Code::Cancelled => return Err(status),
                Some(Err(_)) | None => return Ok(None),
            }
        }
    }

    fn take_message(&mut self) -> Result<Option<AgentMessage>, Status> {
        let Some(&[is_compressed, ref length @ ..]) = self.unread.first_chunk::<HEAD_BYTES>()
        else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if is_compressed != 0 {
            return Err(Status::unimplemented(
                "a session has no compressed messages",
            ));
        }
        if length > INBOUND_LIMIT {
            return Err(Status::out_of_range(format!(
                "a message has {length} bytes, but the limit is {INBOUND_LIMIT}"
            )));
        }
        if self.unread.len() < HEAD_BYTES + length {
            return Ok(None);
        }

        let rest = self.unread.split_off(HEAD_BYTES + length);
        let framed = Bytes::from(std::mem::replace(&mut self.unread, rest));
        let message = AgentMessage::decode(framed.slice(HEAD_BYTES..));
        message
            .map(Some)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

fn respond(messages: Messages) -> http::Response<Body> {
    let mut response = http::Response::new(Body::new(Outgoing::Open(messages)));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn encode(message: &impl Message, out: &mut Vec<u8>) -> Result<(), Status> {
    let length = message.encoded_len();
    if length > MESSAGE_LIMIT {
        return Err(Status::out_of_range(format!(
            "a message has {length} bytes, but the limit is {MESSAGE_LIMIT}"
        )));
    }

    out.reserve(HEAD_BYTES + length);
    out.push(0);
    out.extend((length as u32).to_be_bytes());
    message
        .encode(out)
        .map_err(|error| Status::internal(error.to_string()))
}

enum Outgoing {
    Open(Messages),
    /// The status, until it is sent.
    Ended(Option<Status>),
}

impl hyper::body::Body for Outgoing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut joined = Vec::new();
        while joined.len() < JOINED_BYTES
            && let Self::Open(messages) = &mut *self
            && let Poll::Ready(next) = messages.poll_next_unpin(context)
        {
            let next = next.unwrap_or_else(|| Err(Status::ok("")));
            if let Err(status) = next.and_then(|message| encode(&message, &mut joined)) {
                *self = Self::Ended(Some(status));
            }
        }

        match &mut *self {
            _ if !joined.is_empty() => Poll::Ready(Some(Ok(Frame::data(joined.into())))),
            Self::Open(_) => Poll::Pending,
            Self::Ended(status) => Poll::Ready(status.take().map(|status| {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers)?;
                Ok(Frame::trailers(trailers))
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::StreamBody;
    use shoal_proto::wire::{Hello, agent_message};

    use super::*;

    fn inbound(bytes: &[u8], piece: usize) -> Inbound {
        let frame = |piece| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(piece)));
        let frames = Vec::from_iter(bytes.chunks(piece).map(frame));
        Inbound::new(Body::new(StreamBody::new(stream::iter(frames))))
    }

    #[tokio::test]
    async fn messages_arrive_however_they_are_cut_and_leave_no_buffer() {
        let hello = Hello {
            description: vec![7; 300].into(),
            ..Hello::default()
        };
        let long = AgentMessage {
            message: Some(agent_message::Message::Hello(hello)),
        };
        let messages = [long.clone(), AgentMessage::default(), long];
        let mut bytes = Vec::new();
        for message in &messages {
            encode(message, &mut bytes).unwrap();
        }

        for piece in 1..=bytes.len() {
            let mut inbound = inbound(&bytes, piece);
            for message in &messages {
                assert_eq!(inbound.message().await.unwrap().as_ref(), Some(message));
            }
            assert_eq!(inbound.unread.capacity(), 0);
            assert_eq!(inbound.message().await.unwrap(), None);
        }
    }

    #[tokio::test]
    async fn bad_messages_are_refused_at_once() {
        for (bytes, code) in [
            ([0, 1, 0, 0, 1, 0], Code::OutOfRange),
            ([1, 0, 0, 0, 9, 0], Code::Unimplemented),
            ([0, 0, 0, 0, 1, 255], Code::InvalidArgument),
        ] {
            assert_eq!(inbound(&bytes, 1).message().await.unwrap_err().code(), code);
        }
    }

    #[tokio::test]
    async fn an_error_follows_the_earlier_messages_and_ends_the_stream() {
        let empty = Ok(ManagerMessage::default());
        let messages = [empty.clone(), Err(Status::aborted("why")), empty];
        let body = respond(stream::iter(messages).boxed())
            .collect()
            .await
            .unwrap();

        let status = Status::from_header_map(body.trailers().unwrap()).unwrap();
        assert_eq!((status.code(), status.message()), (Code::Aborted, "why"));
        assert_eq!(body.to_bytes()[..], [0; HEAD_BYTES]);
    }
}
