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
use shoal_proto::network::requests::Outcome;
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
    pub(super) measurement: Measurement,
    /// `None` until a task has answered.
    attempt: Option<Attempt>,
    /// `None` without an access log.
    line: Option<Box<Line>>,
    is_counted: bool,
}

impl Exchange {
    pub(super) fn new(
        request: Arc<OpenRequest>,
        mut measurement: Measurement,
        line: Option<Box<Line>>,
    ) -> Self {
        measurement.note(Outcome::Abandoned);
        Self {
            request,
            measurement,
            attempt: None,
            line,
            is_counted: false,
        }
    }

    /// Ends the request with an answer of the proxy. A client's own fault is no error.
    pub(super) fn fail(mut self, status: StatusCode) {
        // The failure of the last attempt says more than the proxy's status.
        let failure = self.measurement.outcome().filter(|one| one.is_failure());
        match status.is_server_error() {
            true => self.note_status(failure.unwrap_or(Outcome::ServerError)),
            false => self.measurement.note(Outcome::ClientError),
        }
        if let Some(line) = &mut self.line {
            line.status = status.as_u16();
        }
    }

    /// Ends the request with an answer of the proxy, because that of the task is invalid.
    pub(super) fn reject(mut self, mut attempt: Attempt, status: StatusCode) {
        attempt.measurement.count(true);
        attempt.measurement.note(Outcome::BrokenOff);
        self.measurement.note(Outcome::BrokenOff);
        self.fail(status);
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
        match (
            Outcome::of_status(head.status.as_u16()),
            grpc_outcome(&head.headers),
        ) {
            // The status of a gRPC call is in the trailers, unless the call has ended at once.
            (_, None) if is_grpc && head.status == StatusCode::OK => self.note(Outcome::Success),
            (Outcome::Success, Some(outcome))
            | (_, Some(outcome @ Outcome::ServerError))
            | (outcome, _) => self.note_status(outcome),
        }
    }

    fn note(&mut self, outcome: Outcome) {
        self.measurement.note(outcome);
        if let Some(attempt) = &mut self.attempt {
            attempt.measurement.note(outcome);
        }
    }

    /// Counts the status, unless one is known already.
    fn note_status(&mut self, outcome: Outcome) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.note(outcome);
            self.measurement.count(outcome.is_failure());
            if let Some(attempt) = &self.attempt {
                attempt.measurement.count(outcome.is_failure());
            }
        }
    }

    /// Notes that the task has not completed its answer.
    fn note_break(&mut self) {
        let so_far = self.measurement.outcome();
        self.note_status(Outcome::BrokenOff);
        // Endless streams end with their task, so each update would look like a failure.
        let is_stopping = self
            .attempt
            .as_ref()
            .is_some_and(|one| one.target.has_left());
        self.note(so_far.filter(|_| is_stopping).unwrap_or(Outcome::BrokenOff));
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
        if let Some(mut line) = self.line.take() {
            line.outcome = self.measurement.outcome();
            connection.server.log(line);
        }
    }
}

/// Returns `None` if the headers have no gRPC status. The errors of the server are those of
/// OpenTelemetry: unknown, deadline exceeded, unimplemented, internal, unavailable and data loss.
fn grpc_outcome(headers: &HeaderMap) -> Option<Outcome> {
    Some(match headers.get(GRPC_STATUS)?.as_bytes() {
        b"0" => Outcome::Success,
        b"2" | b"4" | b"12" | b"13" | b"14" | b"15" => Outcome::ServerError,
        _ => Outcome::ClientError,
    })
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
                    exchange.note_status(grpc_outcome(trailers).unwrap_or(Outcome::Success));
                } else if let (Some(line), Some(data)) = (&mut exchange.line, frame.data_ref()) {
                    line.bytes += data.len() as u64;
                }
            }
            // The client has broken off its own stream.
            _ if upload
                .as_ref()
                .is_some_and(|upload| upload.fault.get().is_some()) => {}
            None if exchange.is_counted => {}
            // The body is cut off, or a gRPC call has ended without a status.
            Some(Err(_)) | None => exchange.note_break(),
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
