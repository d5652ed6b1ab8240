//! The body of a request on its way to a task.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::server::activity::Stamp;
use crate::server::connection::OpenRequest;

/// Contains `None` for a request without a body.
#[derive(Default)]
pub(crate) struct Upload(Option<Box<Streaming>>);

struct Streaming {
    body: Incoming,
    /// Whether the body must end with END_STREAM. hyper takes a reset without an error code for the
    /// end too, and the task would then take a part of the body for the whole.
    is_http2: bool,
    progress: Arc<Progress>,
    /// A task can answer early and read on. Its connection then still counts for the limits.
    request: Arc<OpenRequest>,
    stall_limit: Duration,
    stall: Pin<Box<Sleep>>,
    /// Whether `stall` is set for the current wait.
    is_waiting: bool,
}

/// The state of an upload, for the request that has given it away.
pub(crate) struct Progress {
    pub(crate) moved: Stamp,
    /// The status for a client that has broken off or stalled its body.
    pub(crate) fault: OnceLock<StatusCode>,
}

impl Upload {
    pub(crate) fn new(
        body: Incoming,
        is_http2: bool,
        request: &Arc<OpenRequest>,
        stall_limit: Duration,
    ) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }

        let now = Instant::now();
        let progress = Progress {
            moved: Stamp::new(now),
            fault: OnceLock::new(),
        };
        Self(Some(Box::new(Streaming {
            body,
            is_http2,
            progress: Arc::new(progress),
            request: Arc::clone(request),
            stall_limit,
            stall: Box::pin(sleep_until(now + stall_limit)),
            is_waiting: false,
        })))
    }

    /// Returns `None` if there is no body.
    pub(crate) fn progress(&self) -> Option<Arc<Progress>> {
        self.0.as_ref().map(|body| Arc::clone(&body.progress))
    }
}

impl Streaming {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, StatusCode>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            // The time starts only now, because a task that reads slowly is not the client's fault.
            if !std::mem::replace(&mut self.is_waiting, true) {
                self.stall.as_mut().reset(Instant::now() + self.stall_limit);
            }
            ready!(self.stall.as_mut().poll(context));
            return Poll::Ready(Err(StatusCode::REQUEST_TIMEOUT));
        };

        let now = Instant::now();
        self.is_waiting = false;
        self.progress.moved.set(now);
        self.request.connection.activity.note_data(now);
        Poll::Ready(match frame {
            None if self.is_http2 && !self.body.is_end_stream() => Err(StatusCode::BAD_REQUEST),
            frame => frame.transpose().map_err(|_| StatusCode::BAD_REQUEST),
        })
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(streaming) = &mut self.0 else {
            return Poll::Ready(None);
        };

        let frame = ready!(streaming.poll(context)).map_err(|status| {
            streaming.progress.fault.get_or_init(|| status);
            io::ErrorKind::UnexpectedEof.into()
        });
        Poll::Ready(frame.transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|one| one.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or(SizeHint::with_exact(0), |one| one.body.size_hint())
    }
}
