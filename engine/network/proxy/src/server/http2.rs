//! Serves a client's connection of HTTP/2.
//!
//! ## Design notes
//! hyper's server does not fit, because it opens a stream's window for each frame that is read. A
//! stream of small messages for a slow task must therefore stay in h2, which needs 256 bytes for
//! each frame, and closes the connection when they are too many. Here, [`Inflow`] takes each frame at
//! once, and opens the window only when the task has taken the bytes.
//!
//! A window limits the speed of an upload, and also the memory that a client can fill. So each
//! connection begins with small windows, and a limited number get wide ones for a fast upload.

mod inflow;
mod paced;

use std::convert::Infallible;
use std::error::Error as _;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{pending, poll};
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::DATE;
use http::{HeaderValue, Response};
use hyper::body::Body;

pub(crate) use self::inflow::Inflow;
use self::paced::Paced;
use super::connection::Connection;
use super::quota::Permit;
use super::{Stream, is_trusted};
use crate::limits;
use crate::request::handle;
use crate::request::upload::Received;

/// Bytes that a connection reads before its streams get their turn.
const TURN_BYTES: usize = 64 * 1024;
/// Memory for the frames that h2 has read. It suffices for three turns of the smallest ones.
const FRAME_BUDGET_BYTES: usize = 6 * 1024 * 1024;

type Session = h2::server::Connection<Paced, Bytes>;

/// Ends with the connection.
pub(super) struct Http2 {
    serving: Pin<Box<dyn Future<Output = Option<()>> + Send>>,
    signals: Arc<Signals>,
}

#[derive(Default)]
struct Signals {
    /// The bytes that the connection may still read in this turn.
    allowance: AtomicUsize,
    has_fast_upload: AtomicBool,
    must_close: AtomicBool,
}

impl Http2 {
    pub(super) fn new(client: Arc<Connection>, stream: Box<dyn Stream>) -> Self {
        let signals = Arc::<Signals>::default();
        let stream = Paced::new(stream, Arc::clone(&signals));
        Self {
            serving: Box::pin(serve(client, stream, Arc::clone(&signals))),
            signals,
        }
    }

    /// Sends GOAWAY at the next poll. Open streams go on.
    pub(super) fn graceful_shutdown(&self) {
        self.signals.must_close.store(true, Relaxed);
    }
}

impl Future for Http2 {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.signals.allowance.store(TURN_BYTES, Relaxed);
        self.serving.as_mut().poll(context).map(drop)
    }
}

/// h2 tells the client of its errors, and they are not worth a line in a log.
async fn serve(client: Arc<Connection>, stream: Paced, signals: Arc<Signals>) -> Option<()> {
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(limits::STREAMS)
        .max_header_list_size(limits::HEAD_BYTES as u32)
        .max_send_buffer_size(limits::BUFFER_BYTES)
        .initial_window_size(limits::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .data_frame_budget(FRAME_BUDGET_BYTES)
        .handshake(stream);
    // Boxed, so that the connection does not keep room for it.
    let mut session: Session = Box::pin(handshake).await.ok()?;

    // A window cannot be taken back, so the permit stays until the connection ends.
    let mut wide = None;
    loop {
        if signals.must_close.swap(false, Relaxed) {
            session.graceful_shutdown();
        }
        if wide.is_none() && signals.has_fast_upload.swap(false, Relaxed) {
            wide = widen(&mut session, &client);
        }

        while let Poll::Ready(accepted) = poll!(poll_fn(|context| session.poll_accept(context))) {
            let (request, responder) = accepted?.ok()?;
            let (head, body) = request.into_parts();
            let body = Received::Http2(Inflow::new(body, &head.headers, &signals));
            let answer = handle(Arc::clone(&client), http::Request::from_parts(head, body));
            tokio::spawn(respond(answer, responder));
        }

        // h2 has the waker now.
        pending!();
        if client.activity.open_requests() > 1 {
            let_answers_gather().await;
        }
    }
}

/// A write costs more than the rest of a small answer. So the answers that have just arrived get
/// their turns first, and share one write. Nothing waits for an answer that has not arrived.
async fn let_answers_gather() {
    // The worker looks at its sockets.
    tokio::task::yield_now().await;
    // The connections to the tasks pass the answers to their streams, and those to h2.
    for _ in 0..2 {
        poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Ready(())
        })
        .await;
        pending!();
    }
}

fn widen(session: &mut Session, client: &Connection) -> Option<Permit> {
    let server = &client.server;
    let is_trusted = is_trusted(&server.routing.load().settings, client.address);
    let permit = server
        .wide
        .take((!is_trusted).then_some(client.address))
        .ok()?;
    session
        .set_initial_window_size(limits::WIDE_STREAM_WINDOW_BYTES)
        .ok()?;
    session.set_target_window_size(limits::WIDE_CONNECTION_WINDOW_BYTES);
    Some(permit)
}

/// Returns `None` if the stream has ended early. A reset drops the work for the request.
async fn respond<B: Body<Data = Bytes, Error = hyper::Error> + Unpin>(
    answer: impl Future<Output = Result<Response<B>, Infallible>>,
    mut responder: SendResponse<Bytes>,
) -> Option<()> {
    let mut answer = pin!(answer);
    let Ok(response) = poll_fn(|context| match answer.as_mut().poll(context) {
        Poll::Ready(response) => Poll::Ready(Some(response)),
        Poll::Pending => responder.poll_reset(context).map(|_| None),
    })
    .await?;

    let (mut head, body) = response.into_parts();
    if !head.headers.contains_key(DATE) {
        let now = jiff::Timestamp::now()
            .strftime("%a, %d %b %Y %H:%M:%S GMT")
            .to_string();
        head.headers.insert(DATE, HeaderValue::try_from(now).ok()?);
    }

    let is_empty = body.is_end_stream();
    let stream = responder
        .send_response(Response::from_parts(head, ()), is_empty)
        .ok()?;
    match is_empty {
        true => Some(()),
        false => send_body(body, stream).await,
    }
}

async fn send_body(
    mut body: impl Body<Data = Bytes, Error = hyper::Error> + Unpin,
    mut stream: SendStream<Bytes>,
) -> Option<()> {
    loop {
        let next = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Some),
        });
        let data = match next
            .await?
            .map(|frame| frame.map(|frame| frame.into_data()))
        {
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(frame))) => return stream.send_trailers(frame.into_trailers().ok()?).ok(),
            Some(Err(error)) => {
                let reason = error
                    .source()
                    .and_then(|one| one.downcast_ref::<h2::Error>()?.reason());
                stream.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR));
                return None;
            }
            None => return stream.send_data(Bytes::new(), true).ok(),
        };

        // h2 takes any amount, so only this wait holds the task back for a slow client.
        if !data.is_empty() {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|context| stream.poll_capacity(context))
                    .await?
                    .ok()?;
            }
        }

        let is_last = body.is_end_stream();
        stream.send_data(data, is_last).ok()?;
        if is_last {
            return Some(());
        }
    }
}
