//! The body of a request. Many clients read the answer only after they have sent everything, and lose it
//! if the connection ends earlier. So the registry reads the rest of a body that it does not need.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::EXPECT;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Maximum number of bytes that the registry reads without a use for them.
const MAX_DRAINED_BYTES: usize = 256 << 20;

/// Time limit for reading them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of a request. Dropping the value lets the client finish and read the answer.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// `None` after the value was dropped.
    body: Option<Incoming>,
    /// Whether the client sends the body only when somebody reads it.
    is_waiting: bool,
}

impl RequestBody {
    pub(crate) fn of(request: Request<Incoming>) -> Request<Self> {
        let is_waiting = request.headers().contains_key(EXPECT);
        request.map(|body| Self {
            body: Some(body),
            is_waiting,
        })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.is_waiting = false;
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or_else(SizeHint::new, Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.is_waiting || self.is_end_stream() {
            return;
        }
        if let (Some(body), Ok(runtime)) = (self.body.take(), Handle::try_current()) {
            runtime.spawn(timeout(DRAIN_TIMEOUT, read_rest(body)));
        }
    }
}

async fn read_rest(mut body: Incoming) {
    let mut read = 0;
    while let Some(Ok(frame)) = body.frame().await {
        read += frame.data_ref().map_or(0, Bytes::len);
        if read > MAX_DRAINED_BYTES {
            return;
        }
    }
}
