//! State that a connection's byte stream shares with the handlers of its requests.
//!
//! ## Design notes
//! hyper stands between the byte stream and the handlers, and passes no information between them.
//! The byte stream needs to know whether a request is being answered and how long the request's
//! body is. A handler needs to take the connection over (attach, exec), even if the client sent no
//! `Upgrade` header. hyper does not support this.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use http::{Method, StatusCode, header};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::ext::ReasonPhrase;
use parking_lot::{Mutex, MutexGuard};
use shoal_proto::error::Failure;

use super::ConnectionIo;
use crate::client::{HeadReader, Program};
use crate::response::{self, Body, Response};

/// Length of a request's body, as hyper read it from the head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyLength {
    /// Length in bytes. A request without a body has the length 0.
    Bytes(u64),
    Chunked,
}

/// A function that serves a connection after HTTP has ended on it.
type Session = Box<dyn FnOnce(ConnectionIo) -> BoxFuture<'static, ()> + Send>;

/// Response head and session of a connection that a handler has taken over.
pub(crate) struct TakeOver {
    /// Head of the response that announces the take-over to the client.
    pub(crate) head: Bytes,
    pub(crate) reader: HeadReader,
    pub(crate) session: Session,
}

#[derive(Default)]
struct State {
    /// Number of responses that are not yet complete.
    responses: usize,
    /// Sequence number of the latest request on this connection, counted from 1.
    request: u64,
    /// Whether the latest request's handler waits for more of the body.
    awaits_body: bool,
    /// Whether the latest request's body was read to its end.
    body_finished: bool,
    /// Whether the client had received the previous response when it sent the request head that
    /// hyper reads next.
    head_in_turn: bool,
    /// Whether the handler of the latest request may take the connection over.
    may_take_over: bool,
    /// Whether the latest request has the header `User-Agent`.
    names_agent: bool,
    /// Known for a request that may take the connection over.
    reader: HeadReader,
    /// Length of the latest request's body, until `take_new_request` returns it to the byte stream.
    new_request: Option<BodyLength>,
    session: Option<Session>,
    take_over: Option<TakeOver>,
}

/// State that one connection's byte stream shares with the handlers of its requests.
#[derive(Default)]
pub(crate) struct Activity {
    state: Mutex<State>,
    /// The task that reads from the byte stream, woken when the last response is complete.
    reader: AtomicWaker,
}

/// Objects through which a request's handler shares state with the connection.
pub(crate) struct Exchange {
    /// Counts the response as incomplete until this guard is dropped.
    pub(crate) guard: Guard,
    pub(crate) watch: BodyWatch,
    /// Lets the handler take the connection over. `None` if this request cannot take its connection
    /// over.
    pub(crate) upgrade: Option<Upgrade>,
}

/// Marks a response as incomplete until dropped.
pub(crate) struct Guard(Arc<Activity>);

/// Reports how far the handler has read its request's body.
pub(crate) struct BodyWatch {
    activity: Arc<Activity>,
    /// Sequence number of the request. The number distinguishes this request from the next one,
    /// which may be answered while the body of this request is still being read.
    request: u64,
}

/// The right of a handler to take its connection over.
pub(crate) struct Upgrade {
    activity: Arc<Activity>,
    /// Whether the client sent an `Upgrade` header. dockerd answers such clients with `101`, others
    /// with `200`.
    pub(crate) is_requested: bool,
}

impl Activity {
    /// Registers a request that hyper has just read. Must be called before hyper reads more input.
    pub(crate) fn begin(self: &Arc<Self>, request: &http::Request<Incoming>) -> Exchange {
        let length = match request.body().size_hint().exact() {
            Some(bytes) => BodyLength::Bytes(bytes),
            None => BodyLength::Chunked,
        };
        let is_requested = request.headers().contains_key(header::UPGRADE);
        let program = Program::of(request.headers());

        let mut state = self.state();
        let in_turn = std::mem::take(&mut state.head_in_turn);
        let may_take_over =
            is_requested || in_turn && is_raw_stream(request.method(), request.uri().path());
        state.responses += 1;
        state.request += 1;
        let number = state.request;
        state.awaits_body = false;
        state.body_finished = false;
        state.may_take_over = may_take_over;
        state.names_agent = program != Program::Unnamed;
        if may_take_over {
            state.reader = program.head_reader();
        }
        state.new_request = Some(length);
        drop(state);

        Exchange {
            guard: Guard(Arc::clone(self)),
            watch: BodyWatch {
                activity: Arc::clone(self),
                request: number,
            },
            upgrade: may_take_over.then(|| Upgrade {
                activity: Arc::clone(self),
                is_requested,
            }),
        }
    }

    /// Returns the response that hyper gets. If the handler took the connection over, hyper gets a
    /// bare `101`, which makes hyper end HTTP on the connection. The client never receives this
    /// `101`. It receives the head of `response` instead.
    pub(crate) fn respond(&self, response: Response) -> Response {
        let mut state = self.state();
        let Some(session) = state.session.take() else {
            return response;
        };
        let head = head_text(&response);
        state.take_over = Some(TakeOver {
            head,
            reader: state.reader,
            session,
        });
        response::empty(StatusCode::SWITCHING_PROTOCOLS)
    }

    /// Returns whether a response is incomplete. If so, the task is woken when the last response is
    /// complete.
    pub(crate) fn is_busy(&self, task: &mut Context<'_>) -> bool {
        self.reader.register(task.waker());
        self.state().responses > 0
    }

    /// Returns whether a handler waits for more bytes of its request's body. Returns false if bytes
    /// have arrived that the handler has not read yet.
    pub(crate) fn awaits_body(&self) -> bool {
        self.state().awaits_body
    }

    pub(crate) fn is_body_finished(&self) -> bool {
        self.state().body_finished
    }

    pub(crate) fn may_take_over(&self) -> bool {
        self.state().may_take_over
    }

    /// Returns whether the client has named itself, as HTTP libraries do, unlike `printf … | nc -N`.
    pub(crate) fn names_agent(&self) -> bool {
        self.state().names_agent
    }

    /// Records that hyper now receives the head of a request. `in_turn`: whether the client had
    /// received the previous response when it sent this head.
    pub(crate) fn pass_head(&self, in_turn: bool) {
        self.state().head_in_turn = in_turn;
    }

    /// Returns the body length of the request that hyper has read since the last call, if any.
    pub(crate) fn take_new_request(&self) -> Option<BodyLength> {
        self.state().new_request.take()
    }

    /// Returns whether a handler has taken the connection over, so that hyper's output must not be
    /// sent.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.state().take_over.is_some()
    }

    pub(crate) fn take_over(&self) -> Option<TakeOver> {
        self.state().take_over.take()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Returns whether dockerd answers this request with a raw stream even if the client sent no
/// `Upgrade` header.
fn is_raw_stream(method: &Method, path: &str) -> bool {
    let is_attach = path.ends_with("/attach") && path.contains("/containers/");
    let is_exec = path.ends_with("/start") && path.contains("/exec/");
    method == Method::POST && (is_attach || is_exec)
}

/// Returns the response's head as dockerd sends it before a raw stream: in HTTP/1.1 and without a
/// length. HTTP/1.0 clients get the same head.
fn head_text(response: &Response) -> Bytes {
    let status = response.status();
    let reason = match response.extensions().get::<ReasonPhrase>() {
        Some(reason) => reason.as_bytes(),
        None => status.canonical_reason().unwrap_or_default().as_bytes(),
    };

    let mut head = format!("HTTP/1.1 {} ", status.as_str()).into_bytes();
    head.extend_from_slice(reason);
    head.extend_from_slice(b"\r\n");
    for (name, value) in response.headers() {
        // Simple clients know only dockerd's spelling, as in `Content-Type`.
        for word in name.as_str().split_inclusive('-') {
            let mut letters = word.bytes();
            head.extend(letters.next().map(|first| first.to_ascii_uppercase()));
            head.extend(letters);
        }
        head.extend_from_slice(b": ");
        head.extend_from_slice(value.as_bytes());
        head.extend_from_slice(b"\r\n");
    }
    head.extend_from_slice(b"\r\n");
    Bytes::from(head)
}

impl Upgrade {
    /// Takes the connection over. After the handler's response has been sent, `session` runs on the
    /// connection.
    pub(crate) fn take_over<F: Future<Output = ()> + Send + 'static>(
        self,
        session: impl FnOnce(ConnectionIo) -> F + Send + 'static,
    ) {
        self.activity.state().session = Some(Box::new(|io| Box::pin(session(io))));
    }
}

impl BodyWatch {
    /// Returns whether the request's handler has taken the connection over.
    pub(crate) fn is_taken_over(&self) -> bool {
        let state = self.activity.state();
        state.request == self.request && (state.session.is_some() || state.take_over.is_some())
    }

    /// Records the result of a read from the request's body.
    pub(crate) fn polled<T>(&self, polled: &Poll<Option<T>>) {
        let mut state = self.activity.state();
        if state.request == self.request {
            state.awaits_body = polled.is_pending();
            state.body_finished |= matches!(polled, Poll::Ready(None));
        }
    }
}

impl Drop for BodyWatch {
    fn drop(&mut self) {
        let mut state = self.activity.state();
        if state.request == self.request {
            state.awaits_body = false;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.responses -= 1;
        let is_last = state.responses == 0;
        drop(state);
        if is_last {
            self.0.reader.wake();
        }
    }
}

/// A response's body. The response counts as incomplete until its body is dropped.
pub(crate) struct GuardedBody {
    pub(crate) body: Body,
    pub(crate) _guard: Guard,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        Pin::new(&mut self.body).poll_frame(task)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
