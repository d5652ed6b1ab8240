//! Adapters between async byte streams and the blocking threads that read and write archives.

use std::io::{self, BufRead, Read, Write};
use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::mpsc::{Receiver, Sender};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::types::ByteStream;

/// Maximum number of messages in the channel between a blocking thread and an async stream.
pub const QUEUE: usize = 16;

/// Maximum size of one message in bytes. The allocator gives larger buffers back to the kernel each time,
/// and they do not fit into the cache of a processor core.
const CHUNK: usize = 64 * 1024;

/// Number of pieces of a stream for which its reader wakes up, and the longest wait for them.
const BATCH: usize = 8;
const BATCH_TIME: Duration = Duration::from_millis(1);

/// Reader that gives a blocking thread the bytes of an async stream.
pub struct Source {
    /// `None` marks the end.
    batches: Receiver<Option<Vec<io::Result<Bytes>>>>,
    batch: std::vec::IntoIter<io::Result<Bytes>>,
    current: Bytes,
    ended: bool,
}

impl Source {
    /// Creates a reader of `stream`. Must be called within a Tokio runtime.
    pub fn new(stream: ByteStream) -> Self {
        // A task reads ahead. Otherwise the reader and the connection would wake each other for every piece.
        let (sender, batches) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            let mut stream = pin!(stream.chunks_timeout(BATCH, BATCH_TIME));
            loop {
                let batch = tokio::select! {
                    batch = stream.next() => batch,
                    () = sender.closed() => return,
                };
                let is_last = batch.is_none();
                if sender.send(batch).await.is_err() || is_last {
                    return;
                }
            }
        });
        Self {
            batches,
            batch: std::vec::IntoIter::default(),
            current: Bytes::new(),
            ended: false,
        }
    }
}

impl BufRead for Source {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.is_empty() && !self.ended {
            if let Some(piece) = self.batch.next() {
                self.current = piece?;
                continue;
            }
            let batch = self.batches.blocking_recv();
            match batch.ok_or(io::ErrorKind::UnexpectedEof)? {
                Some(batch) => self.batch = batch.into_iter(),
                None => self.ended = true,
            }
        }
        Ok(&self.current)
    }

    fn consume(&mut self, length: usize) {
        self.current.advance(length);
    }
}

impl Read for Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}

/// Implements [`Read::read`] for a reader that has its own buffer.
pub(crate) fn copy_out(source: &mut impl BufRead, buffer: &mut [u8]) -> io::Result<usize> {
    let length = source.fill_buf()?.read(buffer)?;
    source.consume(length);
    Ok(length)
}

/// Writer that sends the bytes of a blocking thread to an async stream. Writing fails with a broken
/// pipe if the receiver was dropped.
pub struct Sink {
    sender: Sender<io::Result<Bytes>>,
    buffer: BytesMut,
}

impl Sink {
    pub fn new(sender: Sender<io::Result<Bytes>>) -> Self {
        Self {
            sender,
            buffer: BytesMut::with_capacity(CHUNK),
        }
    }

    /// Returns whether the reader of the stream has left.
    pub fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    /// Ends the stream with an error.
    pub fn fail(self, error: io::Error) {
        drop(self.sender.blocking_send(Err(error)));
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= CHUNK {
            self.flush()?;
        }
        let length = bytes.len().min(CHUNK - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.buffer, BytesMut::with_capacity(CHUNK));
        self.sender
            .blocking_send(Ok(full.freeze()))
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Runs a function on a blocking thread, and returns the bytes that it writes.
pub fn stream(write: impl FnOnce(&mut Sink) -> io::Result<()> + Send + 'static) -> ByteStream {
    let (sender, receiver) = tokio::sync::mpsc::channel(QUEUE);
    tokio::task::spawn_blocking(move || {
        let mut output = Sink::new(sender);
        let written = write(&mut output).and_then(|()| output.flush());
        if let Err(error) = written {
            output.fail(error);
        }
    });
    Box::pin(ReceiverStream::new(receiver))
}

/// Copies all bytes of a reader, each part as soon as it can be read.
pub fn copy(mut source: impl Read, output: &mut Sink) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = source.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        output.write_all(&buffer[..length])?;
        output.flush()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(stream: ByteStream) -> (Vec<u8>, io::Result<usize>) {
        let mut source = Source::new(stream);
        let mut bytes = Vec::new();
        let read = tokio::task::spawn_blocking(move || {
            let result = source.read_to_end(&mut bytes);
            (bytes, result)
        });
        read.await.unwrap()
    }

    #[tokio::test]
    async fn a_source_ends_as_its_stream_does() {
        let pieces = || tokio_stream::iter((0..100).map(|byte| Ok(Bytes::from(vec![byte]))));
        let all = Vec::from_iter(0..100);

        let (bytes, result) = read(Box::pin(pieces())).await;
        assert_eq!((&bytes, result.unwrap()), (&all, 100));

        let failure = tokio_stream::once(Err(io::Error::other("cut")));
        let (bytes, result) = read(Box::pin(pieces().chain(failure))).await;
        assert_eq!(bytes, all);
        assert_eq!(result.unwrap_err().to_string(), "cut");
    }

    #[tokio::test]
    async fn a_silent_stream_is_dropped_with_its_source() {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        drop(Source::new(Box::pin(ReceiverStream::new(receiver))));
        let closed = tokio::time::timeout(Duration::from_secs(60), sender.closed());
        assert!(closed.await.is_ok());
    }
}
