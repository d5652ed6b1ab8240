//! The body of an answer on its way to the client, and the end of a request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, StatusCode, response};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use super::forward::Attempt;
use super::upload::Progress;
use crate::access_log::Line;
use crate::limits;
use crate::meter::Measurement;
use crate::server::connection::OpenRequest;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// A request that has a route. It counts as open until this is dropped.
pub(crate) struct Exchange {
    request: Arc<OpenRequest>,
    measurement: Measurement,
    /// `None` until a task has answered.
    attempt: Option<Attempt>,
    /// `None` without an access log.
    line: Option<Box<Line>>,
    is_counted: bool,
}

impl Exchange {
    pub(super) fn new(
        request: Arc<OpenRequest>,
        measurement: Measurement,
        line: Option<Box<Line>>,
    ) -> Self {
        Self {
            request,
            measurement,
            attempt: None,
            line,
            is_counted: false,
        }
    }

    /// Ends the request with an answer of the proxy. A client's own fault is not counted.
    pub(super) fn fail(mut self, status: StatusCode) {
        if status.is_server_error() {
            self.count(true);
        }
        if let Some(line) = &mut self.line {
            line.status = status.as_u16();
        }
    }

    pub(super) fn note_answer(&mut self, head: &response::Parts, mut attempt: Attempt) {
        let now = Instant::now();
        self.request.connection.activity.note_data(now);
        self.measurement.note_answer(now);
        attempt.measurement.note_answer(now);
        if let Some(line) = &mut self.line {
            line.status = head.status.as_u16();
            line.task = Some(attempt.target.task);
        }
        self.attempt = Some(attempt);

        let content_type = head.headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
        let is_grpc = matches!(
            content_type.and_then(|name| name.strip_prefix(b"application/grpc")),
            Some([] | [b'+' | b';', ..])
        );
        // The result of a gRPC call is in the trailers, unless the call has ended at once.
        if head.status != StatusCode::OK || !is_grpc || head.headers.contains_key(GRPC_STATUS) {
            self.count(head.status.is_server_error() || blames_server(&head.headers));
        }
    }

    /// Counts the result, unless it is known already.
    fn count(&mut self, is_error: bool) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.measurement.count(is_error);
            if let Some(attempt) = &self.attempt {
                attempt.measurement.count(is_error);
            }
        }
    }

    /// Copies both ways after a switch of protocols, until both sides have closed.
    pub(super) async fn tunnel(self, client: OnUpgrade, task: OnUpgrade) {
        let activity = &self.request.connection.activity;
        let watched = |stream| {
            InspectReader::new(TokioIo::new(stream), |_: &[u8]| {
                activity.note_data(Instant::now())
            })
        };
        let copy = async {
            if let Ok((client, task)) = tokio::try_join!(client, task) {
                // An error on one side closes the other, which is all that the peer can be told.
                let _ =
                    tokio::io::copy_bidirectional(&mut watched(client), &mut watched(task)).await;
            }
        };

        tokio::select! {
            () = copy => {}
            () = activity.expired(limits::IDLE) => {}
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let connection = &self.request.connection;
        if let Some(Attempt { target, lease, .. }) = self.attempt.take() {
            target.release(connection.worker, lease, Instant::now());
        }
        if let Some(line) = self.line.take() {
            connection.server.log(line);
        }
    }
}

/// Returns whether the headers have a gRPC status that OpenTelemetry takes for an error of the
/// server: unknown, deadline exceeded, unimplemented, internal, unavailable or data loss.
fn blames_server(headers: &HeaderMap) -> bool {
    let status = headers.get(GRPC_STATUS).map(|value| value.as_bytes());
    matches!(status, Some(b"2" | b"4" | b"12" | b"13" | b"14" | b"15"))
}

pub(crate) enum Answer {
    /// The proxy's own text, until it is sent.
    Own(Option<Bytes>),
    Task {
        body: Incoming,
        exchange: Box<Exchange>,
        /// `None` if the request had no body.
        upload: Option<Arc<Progress>>,
    },
}

impl Body for Answer {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let (body, exchange, upload) = match self.get_mut() {
            Self::Own(text) => return Poll::Ready(text.take().map(Frame::data).map(Ok)),
            Self::Task {
                body,
                exchange,
                upload,
            } => (body, exchange, upload),
        };

        let frame = ready!(Pin::new(body).poll_frame(context));
        exchange
            .request
            .connection
            .activity
            .note_data(Instant::now());
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    exchange.count(blames_server(trailers));
                } else if let (Some(line), Some(data)) = (&mut exchange.line, frame.data_ref()) {
                    line.bytes += data.len() as u64;
                }
            }
            // The client has broken off its own stream.
            _ if upload
                .as_ref()
                .is_some_and(|upload| upload.fault.get().is_some()) => {}
            // Only a gRPC call can be without a result here, and it has ended without a status.
            Some(Err(_)) | None => exchange.count(true),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(text) => text.is_none(),
            Self::Task { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Task { body, .. } => body.size_hint(),
        }
    }
}
