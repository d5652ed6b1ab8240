//! Carries a two-way byte stream in a gRPC call.
//!
//! ## Design notes
//! The stream behaves like TCP: each direction closes on its own, a writer waits for a slow reader, and
//! writing fails once the reader is gone. A chunk with `end` closes a direction. The end of the call means
//! that the other side reads no more. If the call ends before that chunk, the reader gets an error.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use shoal_proto::wire::StreamChunk;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, ReadHalf,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Size of a chunk, and of the buffer of each direction.
const CHUNK_BYTES: usize = 64 << 10;
/// Number of chunks that wait for the connection.
const QUEUE: usize = 2;
/// Time limit for the first chunk of a call.
const TARGET_TIMEOUT: Duration = Duration::from_secs(5);

/// One end of a stream.
#[derive(Debug)]
pub struct ByteStream {
    pipe: DuplexStream,
    /// Cancelled when either end is dropped.
    dropped: CancellationToken,
    /// Whether a carrier at the other end still waits for more input.
    input_is_incomplete: Arc<AtomicBool>,
    /// The other end's `input_is_incomplete`.
    output_is_incomplete: Arc<AtomicBool>,
}

impl ByteStream {
    /// Returns whether the other end has closed both directions. Its last bytes can still be read.
    pub fn is_abandoned(&self) -> bool {
        self.dropped.is_cancelled()
    }
}

impl Drop for ByteStream {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut self.pipe).poll_read(task, buffer))?;

        let has_ended = room > 0 && buffer.remaining() == room;
        if has_ended && self.input_is_incomplete.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(task, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(task)
    }
}

/// The answer of a gRPC method that carries a byte stream.
pub type Answer = BoxStream<'static, Result<StreamChunk, Status>>;

/// Returns two connected ends.
pub fn pair() -> (ByteStream, ByteStream) {
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    let near = ByteStream {
        pipe: near,
        dropped: CancellationToken::new(),
        input_is_incomplete: Arc::default(),
        output_is_incomplete: Arc::default(),
    };
    let far = ByteStream {
        pipe: far,
        dropped: near.dropped.clone(),
        input_is_incomplete: Arc::clone(&near.output_is_incomplete),
        output_is_incomplete: Arc::clone(&near.input_is_incomplete),
    };
    (near, far)
}

/// Reads the target that the caller has passed to [`Carrier::calling`].
pub async fn target_of(
    incoming: &mut (impl Stream<Item = Result<StreamChunk, Status>> + Unpin),
) -> Result<String, Status> {
    match tokio::time::timeout(TARGET_TIMEOUT, incoming.next()).await {
        Ok(Some(first)) => Ok(first?.target),
        Ok(None) | Err(_) => Err(Status::invalid_argument("the stream names no target")),
    }
}

/// One side of a call.
#[derive(Debug)]
pub struct Carrier(mpsc::Sender<StreamChunk>);

impl Carrier {
    fn new() -> (Self, impl Stream<Item = StreamChunk>) {
        let (sender, mut receiver) = mpsc::channel(QUEUE);
        let chunks = stream::poll_fn(move |task| receiver.poll_recv(task));
        (Self(sender), chunks)
    }

    /// Returns the caller's side, and its request.
    pub fn calling(target: String) -> (Self, impl Stream<Item = StreamChunk> + Send) {
        let (carrier, chunks) = Self::new();
        let first = StreamChunk {
            target,
            ..StreamChunk::default()
        };
        (carrier, stream::iter([first]).chain(chunks))
    }

    /// Returns the called side, and its answer.
    pub fn answering() -> (Self, Answer) {
        let (carrier, chunks) = Self::new();
        (carrier, chunks.map(Ok).boxed())
    }

    /// Copies between `local` and the call until the other side ends the call. An earlier return would reset
    /// the call, and lose the bytes that are on their way.
    pub async fn carry(
        self,
        local: ByteStream,
        mut incoming: impl Stream<Item = Result<StreamChunk, Status>> + Unpin,
    ) {
        let dropped = local.dropped.clone();
        let is_incomplete = Arc::clone(&local.output_is_incomplete);
        is_incomplete.store(true, Ordering::Release);

        let (reader, mut writer) = tokio::io::split(local);
        let outward = async move {
            self.send(reader).await;
            dropped.cancelled().await;
            drop(self);
            std::future::pending().await
        };
        let inward = async {
            while let Some(Ok(chunk)) = incoming.next().await {
                // Without a local reader, the bytes are discarded until the other side has learned of that.
                let _ = writer.write_all(&chunk.data).await;
                if chunk.end {
                    is_incomplete.store(false, Ordering::Release);
                    let _ = writer.shutdown().await;
                }
            }
        };

        tokio::select! {
            () = outward => {}
            () = inward => {}
        }
    }

    async fn send(&self, mut reader: ReadHalf<ByteStream>) {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count) = reader.read(&mut buffer).await {
            let chunk = StreamChunk {
                data: buffer[..count].to_vec().into(),
                end: count == 0,
                ..StreamChunk::default()
            };
            if self.0.send(chunk).await.is_err() || count == 0 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    /// Returns the ends of the caller and of the called side, and their carriers.
    async fn call() -> (ByteStream, ByteStream, JoinSet<()>) {
        let (caller, request) = Carrier::calling("node".into());
        let (called, answer) = Carrier::answering();
        let mut request = request.map(Ok).boxed();
        assert_eq!(target_of(&mut request).await.unwrap(), "node");

        let (near, near_inside) = pair();
        let (far, far_inside) = pair();
        let mut carriers = JoinSet::new();
        carriers.spawn(caller.carry(near_inside, answer));
        carriers.spawn(called.carry(far_inside, request));
        (near, far, carriers)
    }

    #[tokio::test]
    async fn an_answer_arrives_whole_after_the_question_is_closed() {
        let (mut near, mut far, carriers) = call().await;
        tokio::spawn(async move {
            let mut question = Vec::new();
            far.read_to_end(&mut question).await.unwrap();
            far.write_all(&question).await.unwrap();
        });

        let question: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        near.write_all(&question).await.unwrap();
        near.shutdown().await.unwrap();
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        assert!(answer == question);
        carriers.join_all().await;
    }

    #[tokio::test]
    async fn a_broken_call_is_no_end_of_the_stream() {
        let (mut near, mut far, carriers) = call().await;
        far.write_u8(7).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 7);

        drop(carriers);
        assert!(near.read_to_end(&mut Vec::new()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_waits_for_its_reader_and_fails_without_one() {
        let (mut near, far, carriers) = call().await;
        let much = vec![0; 16 * CHUNK_BYTES];
        let writing = tokio::time::timeout(Duration::from_secs(60), near.write_all(&much));
        assert!(writing.await.is_err(), "the buffers have no bound");

        drop(far);
        carriers.join_all().await;
        assert!(near.is_abandoned());
        assert!(near.write_all(&much).await.is_err());
    }
}
