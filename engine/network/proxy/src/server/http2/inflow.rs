//! The body of a request of HTTP/2. Its unread frames are joined, and hold the client back.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::{FlowControl, RecvStream};
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use hyper::body::{Frame, SizeHint};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Signals;
use crate::limits;

/// Size up to which frames are joined.
const PIECE_BYTES: usize = 16 * 1024;
const QUEUED_PIECES: usize = 4;
/// An upload is fast if its task takes this much in a second.
const FAST_BYTES: usize = limits::STREAM_WINDOW_BYTES as usize / 2;

/// Contains `None` after the end of the body.
pub(crate) struct Inflow(Option<Box<Open>>);

struct Open {
    /// Closes before the last piece if the client breaks off.
    pieces: mpsc::Receiver<Piece>,
    window: FlowControl,
    /// `None` if the client has named no length.
    remaining_bytes: Option<u64>,
    signals: Arc<Signals>,
    /// The bytes that the task has taken since `recent_from`.
    recent_bytes: usize,
    recent_from: Instant,
}

struct Piece {
    frame: Frame<Bytes>,
    is_last: bool,
}

impl Inflow {
    pub(super) fn new(mut stream: RecvStream, headers: &HeaderMap, signals: &Arc<Signals>) -> Self {
        if stream.is_end_stream() {
            return Self(None);
        }

        // h2 resets a stream whose lengths are invalid, or differ from each other or from the body.
        let length = headers.get(CONTENT_LENGTH);
        let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
        let open = Open {
            pieces,
            window: stream.flow_control().clone(),
            remaining_bytes: length.and_then(|text| text.to_str().ok()?.parse().ok()),
            signals: Arc::clone(signals),
            recent_bytes: 0,
            recent_from: Instant::now(),
        };
        tokio::spawn(gather(stream, sender));
        Self(Some(Box::new(open)))
    }

    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(open) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let Some(piece) = ready!(open.pieces.poll_recv(context)) else {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        };

        open.release(piece.frame.data_ref().map_or(0, Bytes::len));
        if piece.is_last {
            self.0 = None;
        }
        Poll::Ready(Some(Ok(piece.frame)))
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let remaining = self.0.as_ref().map_or(Some(0), |open| open.remaining_bytes);
        remaining.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Open {
    fn release(&mut self, bytes: usize) {
        if let Some(remaining) = &mut self.remaining_bytes {
            *remaining = remaining.saturating_sub(bytes as u64);
        }

        let now = Instant::now();
        if now - self.recent_from > Duration::from_secs(1) {
            self.recent_from = now;
            self.recent_bytes = 0;
        }
        self.recent_bytes += bytes;
        if self.recent_bytes >= FAST_BYTES {
            self.recent_bytes = 0;
            self.signals.has_fast_upload.store(true, Relaxed);
        }

        // This fails only if h2 has released the bytes of a closed stream itself.
        let _ = self.window.release_capacity(bytes);
    }
}

/// Takes all frames from h2 as they arrive. The stream's window bounds them.
async fn gather(mut stream: RecvStream, sender: mpsc::Sender<Piece>) -> Option<()> {
    let mut unread = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            data = stream.data() => match data {
                Some(data) => append(&mut unread, &data.ok()?),
                None => break,
            },
            room = sender.reserve(), if !unread.is_empty() => {
                let frame = Frame::data(unread.pop_front()?.freeze());
                room.ok()?.send(Piece { frame, is_last: false });
            }
            () = sender.closed() => return None,
        }
    }

    let trailers = stream.trailers().await.ok()?.map(Frame::trailers);
    let last =
        trailers.unwrap_or_else(|| Frame::data(unread.pop_back().unwrap_or_default().freeze()));
    for data in unread {
        let frame = Frame::data(data.freeze());
        sender
            .send(Piece {
                frame,
                is_last: false,
            })
            .await
            .ok()?;
    }
    sender
        .send(Piece {
            frame: last,
            is_last: true,
        })
        .await
        .ok()
}

/// Copies the data, because a small part would keep the whole buffer of the connection.
fn append(unread: &mut VecDeque<BytesMut>, data: &[u8]) {
    match unread.back_mut() {
        Some(last) if last.len() + data.len() <= PIECE_BYTES => last.extend_from_slice(data),
        _ if data.is_empty() => {}
        _ => unread.push_back(data.into()),
    }
}
