//! Carries messages between a stream and the threads that work on files.
//!
//! A frame holds many messages. An empty frame is a sign of life, which tells a busy disk from a cut cable.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::codec::LengthDelimitedCodec;

use crate::control::Control;
use crate::error::{Error, UNEXPECTED};
use crate::message::{Body, Envelope};

/// A frame leaves once it has so many bytes, or so many messages.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_MESSAGES: usize = 512;
/// Holds a batch and the largest entry.
const MAX_FRAME_BYTES: usize = 2 << 20;
const QUEUED_FRAMES: usize = 8;

const SIGN_OF_LIFE: Duration = Duration::from_secs(2);
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// A side whose queue is full reads no signs of life, so writes need a limit, too. It must outlast a slow flush.
const MAX_STALL: Duration = Duration::from_secs(900);
/// Unused bandwidth is kept this long, which makes up for late timers.
const BURST: Duration = Duration::from_millis(20);

pub(crate) struct Inbox {
    frames: mpsc::Receiver<Bytes>,
    frame: Bytes,
}

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.frame.is_empty() && self.frames.is_empty()
    }

    pub(crate) fn take(&mut self) -> Result<Body, Error> {
        if self.frame.is_empty() {
            self.frame = self.frames.blocking_recv().ok_or_else(closed)?;
        }

        let envelope = Envelope::decode_length_delimited(&mut self.frame)
            .map_err(|_| Error::Protocol("a damaged message"))?;
        match envelope.body.ok_or(UNEXPECTED)? {
            Body::Failed(reason) => {
                let printable = reason.chars().filter(|letter| !letter.is_control());
                Err(Error::Sender(printable.take(2000).collect()))
            }
            body => Ok(body),
        }
    }
}

pub(crate) struct Outbox {
    frames: mpsc::Sender<Bytes>,
    batch: Vec<u8>,
    messages: usize,
}

impl Outbox {
    pub(crate) fn put(&mut self, body: Body) -> Result<(), Error> {
        Envelope { body: Some(body) }
            .encode_length_delimited(&mut self.batch)
            .expect("a vector grows");
        self.messages += 1;
        if self.batch.len() >= BATCH_BYTES || self.messages >= BATCH_MESSAGES {
            self.flush()?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.messages) == 0 {
            return Ok(());
        }

        let next = Vec::with_capacity(self.batch.capacity());
        let frame = std::mem::replace(&mut self.batch, next);
        self.frames
            .blocking_send(frame.into())
            .map_err(|_| closed())
    }
}

fn closed() -> Error {
    let reason = "the other side has closed it";
    Error::Connection(io::Error::new(io::ErrorKind::UnexpectedEof, reason))
}

/// Runs `work` on a thread. Serves the stream until both sides have ended, or until `work` cancels its control.
pub(crate) async fn run<T: Send + 'static>(
    stream: impl AsyncRead + AsyncWrite,
    control: &Control,
    work: impl FnOnce(Inbox, Outbox, Control) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    control.check()?;
    let pass = control.child();
    let _cancels_on_drop = pass.token.clone().drop_guard();

    let (incoming, frames) = mpsc::channel(QUEUED_FRAMES);
    let inbox = Inbox {
        frames,
        frame: Bytes::new(),
    };
    let (frames, outgoing) = mpsc::channel(QUEUED_FRAMES);
    let outbox = Outbox {
        frames,
        batch: Vec::new(),
        messages: 0,
    };
    let for_work = pass.clone();
    let worker = tokio::task::spawn_blocking(move || work(inbox, outbox, for_work));

    let (reader, writer) = tokio::io::split(stream);
    let both = futures::future::try_join(read(reader, incoming), write(writer, outgoing, control));
    let served = pass.token.run_until_cancelled(both).await;
    let failure = served.and_then(Result::err);
    if failure.is_some() {
        pass.cancel();
    }

    match worker.await {
        Ok(Err(error)) if error.is_consequence() => {
            control.check()?;
            Err(failure.map_or_else(closed, Error::Connection))
        }
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(Error::Cancelled),
    }
}

async fn read(reader: impl AsyncRead + Unpin, incoming: mpsc::Sender<Bytes>) -> io::Result<()> {
    let mut frames = LengthDelimitedCodec::builder()
        .max_frame_length(MAX_FRAME_BYTES)
        .new_read(reader);
    while let Some(frame) = within(MAX_SILENCE, frames.next()).await?.transpose()? {
        if !frame.is_empty() {
            // Read on after the work has ended. A close with unread bytes could discard the last message.
            let _ = incoming.send(frame.freeze()).await;
        }
    }
    Ok(())
}

async fn write(
    writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::Receiver<Bytes>,
    control: &Control,
) -> io::Result<()> {
    let mut frames = LengthDelimitedCodec::builder().new_write(writer);
    let mut paid_until = Instant::now();
    let mut last_bytes = 0;
    loop {
        let due = paid_until + control.time_for(last_bytes);
        let next = async {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            outgoing.recv().await
        };
        let frame = match timeout(SIGN_OF_LIFE, next).await {
            Ok(Some(frame)) => {
                paid_until = due + due.elapsed().saturating_sub(BURST);
                last_bytes = frame.len();
                frame
            }
            Ok(None) => return within(MAX_STALL, SinkExt::<Bytes>::close(&mut frames)).await?,
            Err(_) => Bytes::new(),
        };

        within(MAX_STALL, frames.send(frame)).await??;
        // The stream may encrypt, and heartbeats share this thread.
        tokio::task::yield_now().await;
    }
}

async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> io::Result<T> {
    timeout(limit, future).await.map_err(|_| {
        let reason = format!("no sign of life for {} seconds", limit.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, reason)
    })
}
