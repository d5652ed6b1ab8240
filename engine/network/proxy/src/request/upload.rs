//! The body of a request on its way to a task.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::limits;
use crate::server::activity::Stamp;
use crate::server::connection::OpenRequest;
use crate::server::http2::Inflow;

/// The body of a request as it comes from the client.
pub(crate) enum Received {
    Http1(Incoming),
    Http2(Inflow),
}

impl Received {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self {
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            Self::Http2(body) => body.poll_frame(context),
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
        }
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
        }
    }
}

/// Contains `None` for a request without a body.
#[derive(Default)]
pub(crate) struct Upload(Option<Box<Streaming>>);

struct Streaming {
    body: Received,
    /// Whether the body has ended or failed.
    is_over: bool,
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
    pub(crate) fn new(body: Received, request: &Arc<OpenRequest>, stall_limit: Duration) -> Self {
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
            is_over: false,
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
        let Poll::Ready(frame) = self.body.poll_frame(context) else {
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
        Poll::Ready(frame.transpose().map_err(|_| StatusCode::BAD_REQUEST))
    }

    /// Reads the rest of a body that no task wants, so that the client gets to read the answer.
    async fn discard(mut self: Box<Self>) {
        let limit = match self.body {
            Received::Http1(_) => limits::LINGER,
            Received::Http2(_) => limits::SHORT_LINGER,
        };
        let read_all = async {
            loop {
                let frame = poll_fn(|context| self.body.poll_frame(context));
                if !matches!(timeout(limits::SHORT_LINGER, frame).await, Ok(Some(Ok(_)))) {
                    return;
                }
            }
        };
        let _ = timeout(limit, read_all).await;
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(rest) = self.0.take()
            && !rest.is_over
            && !rest.body.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(rest.discard());
        }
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
        streaming.is_over = !matches!(frame, Ok(Some(_)));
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
