//! Buffers output for an attached client that reads more slowly than the process writes.
//!
//! ## Design notes
//! - A slow client must not block the container, and must not lose output. Output that the client
//!   has not read is buffered, first in memory and then in a file without a name, which the kernel
//!   deletes when the file is closed.
//! - The buffer has a limit. If a client that is attached to a container exceeds the limit for two
//!   seconds, the shim disconnects the client with an error.
//! - A client that is nearly as fast as the process sets the pace, because the way over the disk would slow both.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use rustix::fs::{FallocateFlags, fallocate};
use shoal_engine_sys::fs::free_bytes;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::container::api::{OutputFrame, OutputKind, OutputStream};

/// Maximum size of the output that is buffered in memory.
const MEMORY_BYTES: usize = 1 << 20;
/// Maximum size of the output that is buffered in the file.
const FILE_BYTES: u64 = 1 << 30;
/// Longest wait for a client whose buffer in memory is full, before output goes to the file.
const PATIENCE: Duration = Duration::from_millis(20);
/// Size of the queue between the buffer and the client, in frames.
const AHEAD: usize = 4;
/// Interval in bytes. The writer checks the free disk space each time it has written this many
/// bytes. The reader frees the disk space of read data each time it has read this many bytes.
const LOOK_BYTES: u64 = 8 << 20;
/// Disk space that must stay free. On a small disk, a sixteenth of the disk must stay free instead.
const LEAST_FREE_BYTES: u64 = 1 << 30;
const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);
/// Size of the header before each frame in the file: output kind and length.
const HEADER_BYTES: usize = 5;

/// Returns a stream with the same output as `source`. A background task reads `source` without
/// waiting for the client and buffers the output. The buffer file is created in `folder`.
pub(crate) fn spool(source: OutputStream, folder: PathBuf) -> OutputStream {
    bounded(source, Queue::new(folder, MEMORY_BYTES, FILE_BYTES))
}

fn bounded(source: OutputStream, queue: Queue) -> OutputStream {
    let (sender, receiver) = mpsc::channel(AHEAD);
    tokio::spawn(carry(source, queue, sender));
    futures::stream::unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    })
    .boxed()
}

async fn carry(
    mut source: OutputStream,
    mut queue: Queue,
    client: mpsc::Sender<Result<OutputFrame, Failure>>,
) {
    let mut is_open = true;
    let mut failure = None;
    let mut taken_at = Instant::now();
    loop {
        let is_patient = queue.is_about_to_overflow() && taken_at.elapsed() < PATIENCE;
        tokio::select! {
            () = async { sleep_until(taken_at + PATIENCE).await }, if is_patient => {}
            frame = source.next(), if is_open && queue.takes_more() && !is_patient => match frame {
                Some(Ok(frame)) => queue.push(frame).await,
                Some(Err(error)) => {
                    failure = Some(error);
                    is_open = false;
                }
                None => is_open = false,
            },
            permit = client.reserve(), if !queue.is_empty() => {
                let Ok(permit) = permit else { return };
                taken_at = Instant::now();
                match queue.pop().await {
                    Ok(Some(frame)) => permit.send(Ok(frame)),
                    Ok(None) => {}
                    Err(error) => return permit.send(Err(Failure::internal(&error))),
                }
            }
            // Stop reading when the client disconnects, even if the process still writes output.
            () = client.closed() => return,
        }
        if !is_open && queue.is_empty() {
            if let Some(failure) = failure {
                let _left = client.send(Err(failure)).await;
            }
            return;
        }
    }
}

/// Buffered frames in order. The frames in memory are older than those in the file.
struct Queue {
    memory: VecDeque<OutputFrame>,
    memory_bytes: usize,
    most_in_memory: usize,
    file: Option<Overflow>,
    most_in_file: u64,
    folder: PathBuf,
    /// Whether writing to the disk has failed. The source is then not read until the client has
    /// received the buffered output.
    is_stuck: bool,
}

impl Queue {
    fn new(folder: PathBuf, most_in_memory: usize, most_in_file: u64) -> Self {
        Self {
            memory: VecDeque::new(),
            memory_bytes: 0,
            most_in_memory,
            file: None,
            most_in_file,
            folder,
            is_stuck: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.file.is_none()
    }

    fn takes_more(&self) -> bool {
        !self.is_stuck
            && self
                .file
                .as_ref()
                .is_none_or(|file| file.behind() < self.most_in_file)
    }

    /// False once the file is in use: the shim would not wait until the client has read all of it.
    fn is_about_to_overflow(&self) -> bool {
        self.file.is_none() && self.memory_bytes >= self.most_in_memory
    }

    async fn push(&mut self, frame: OutputFrame) {
        if self.file.is_none() && self.memory_bytes < self.most_in_memory {
            return self.keep(frame);
        }
        if let Err(error) = self.write(&frame).await {
            tracing::warn!(
                %error,
                folder = %self.folder.display(),
                "cannot write output for a slow client to the disk; the source waits for the client"
            );
            // Keep the frame that could not be written. The client receives it after the frames in
            // the file.
            self.is_stuck = true;
            match self.file.as_mut() {
                Some(file) => file.last = Some(frame),
                None => self.keep(frame),
            }
        }
    }

    fn keep(&mut self, frame: OutputFrame) {
        self.memory_bytes += frame.data.len();
        self.memory.push_back(frame);
    }

    async fn write(&mut self, frame: &OutputFrame) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(Overflow::make(self.folder.clone()).await?),
        };
        file.push(frame).await
    }

    async fn pop(&mut self) -> io::Result<Option<OutputFrame>> {
        if let Some(frame) = self.memory.pop_front() {
            self.memory_bytes -= frame.data.len();
            self.is_stuck &= self.file.is_some() || !self.memory.is_empty();
            return Ok(Some(frame));
        }

        let Some(file) = &mut self.file else {
            return Ok(None);
        };
        let frame = file.pop().await?;
        if file.is_empty() {
            self.file = None;
            self.is_stuck = false;
        }

        Ok(frame)
    }
}

/// Buffer file, which has no name in the file system.
struct Overflow {
    file: Arc<File>,
    read: u64,
    written: u64,
    /// Offset up to which the file's disk space was freed.
    given_back: u64,
    /// Write offset at which the free disk space is checked next.
    look_at: u64,
    /// The newest frame, if it could not be written to the file.
    last: Option<OutputFrame>,
}

impl Overflow {
    async fn make(folder: PathBuf) -> io::Result<Self> {
        let file = blocking(move || tempfile::tempfile_in(folder)).await?;
        Ok(Self {
            file: Arc::new(file),
            read: 0,
            written: 0,
            given_back: 0,
            look_at: 0,
            last: None,
        })
    }

    fn is_empty(&self) -> bool {
        self.read == self.written && self.last.is_none()
    }

    fn behind(&self) -> u64 {
        self.written - self.read
    }

    async fn push(&mut self, frame: &OutputFrame) -> io::Result<()> {
        if self.written >= self.look_at {
            self.look_at = self.written + LOOK_BYTES;
            let file = Arc::clone(&self.file);
            let (free, disk) = blocking(move || free_bytes(&file)).await?;
            // Do not buffer more output on a nearly full disk. The containers need the remaining
            // space.
            if free < LEAST_FREE_BYTES.min(disk / 16) {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }

        let length = u32::try_from(frame.data.len()).map_err(io::Error::other)?;
        let mut bytes = Vec::with_capacity(HEADER_BYTES + frame.data.len());
        bytes.push(frame.output as u8);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&frame.data);
        let file = Arc::clone(&self.file);
        let at = self.written;
        let length = bytes.len() as u64;
        blocking(move || file.write_all_at(&bytes, at)).await?;
        self.written += length;
        Ok(())
    }

    async fn pop(&mut self) -> io::Result<Option<OutputFrame>> {
        if self.read == self.written {
            return Ok(self.last.take());
        }
        let file = Arc::clone(&self.file);
        let at = self.read;
        let (kind, data) = blocking(move || {
            let mut header = [0; HEADER_BYTES];
            file.read_exact_at(&mut header, at)?;
            let [kind, length @ ..] = header;
            let mut data = vec![0; u32::from_le_bytes(length) as usize];
            file.read_exact_at(&mut data, at + HEADER_BYTES as u64)?;
            Ok((kind, data))
        })
        .await?;

        self.read += (HEADER_BYTES + data.len()) as u64;
        if self.read >= self.given_back + LOOK_BYTES {
            let file = Arc::clone(&self.file);
            let from = self.given_back;
            let to = self.read;
            self.given_back = to;
            // Ignore a failure. If the file system cannot free a part of a file, the space stays in
            // use until the file is closed.
            let _kept = blocking(move || Ok(fallocate(&*file, PUNCH, from, to - from)?)).await;
        }

        let output = if kind == OutputKind::Stderr as u8 {
            OutputKind::Stderr
        } else {
            OutputKind::Stdout
        };

        Ok(Some(OutputFrame {
            output,
            data: Bytes::from(data),
        }))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn piece(number: usize) -> OutputFrame {
        let output = if number.is_multiple_of(3) {
            OutputKind::Stderr
        } else {
            OutputKind::Stdout
        };
        OutputFrame {
            output,
            data: Bytes::from(format!("{number:08}")),
        }
    }

    /// Returns a source of `pieces` frames that counts in `taken` how many were read.
    fn source(pieces: usize, taken: &Arc<AtomicUsize>) -> OutputStream {
        let taken = Arc::clone(taken);
        futures::stream::iter(0..pieces)
            .map(move |number| {
                taken.fetch_add(1, Ordering::SeqCst);
                Ok(piece(number))
            })
            .boxed()
    }

    async fn within(what: &str, reached: impl Fn() -> bool) {
        for _ in 0..3_000 {
            if reached() {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("not reached within 30 seconds: {what}");
    }

    async fn until_still(taken: &AtomicUsize) -> usize {
        let mut before = usize::MAX;
        loop {
            let now = taken.load(Ordering::SeqCst);
            if now == before {
                return now;
            }
            before = now;
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
    }

    #[tokio::test]
    async fn source_is_read_at_once_and_no_output_is_lost() {
        let folder = tempfile::tempdir().unwrap();
        let taken = Arc::new(AtomicUsize::new(0));
        // The queue holds ten frames in memory and the rest in the file.
        let queue = Queue::new(folder.path().to_owned(), 80, 1 << 20);
        let mut output = bounded(source(2_000, &taken), queue);
        within("the whole source is read before the client reads", || {
            taken.load(Ordering::SeqCst) == 2_000
        })
        .await;
        assert_eq!(
            std::fs::read_dir(folder.path()).unwrap().count(),
            0,
            "no file has a name"
        );

        for number in 0..2_000 {
            assert_eq!(output.next().await.unwrap().unwrap(), piece(number));
        }
        assert!(output.next().await.is_none());
    }

    #[tokio::test]
    async fn source_is_read_while_the_client_catches_up() {
        let folder = tempfile::tempdir().unwrap();
        let (sender, frames) = mpsc::channel(1);
        let source = tokio_stream::wrappers::ReceiverStream::new(frames).boxed();
        let mut output = bounded(source, Queue::new(folder.path().to_owned(), 80, 1 << 20));
        for number in 0..1_000 {
            sender.send(Ok(piece(number))).await.unwrap();
        }

        sender.send(Ok(piece(1_000))).await.unwrap();
        for _ in 0..500 {
            output.next().await.unwrap().unwrap();
            let _full = sender.try_send(Ok(piece(0)));
        }
        drop(sender);
        assert!(output.count().await > 520);
    }

    #[tokio::test]
    async fn reading_frees_space_in_the_buffer() {
        let folder = tempfile::tempdir().unwrap();
        // Each frame is larger than the amount after which disk space is freed.
        let piece = || {
            Ok(OutputFrame {
                output: OutputKind::Stdout,
                data: Bytes::from(vec![7; 9 << 20]),
            })
        };
        let source = futures::stream::iter((0..12).map(move |_| piece())).boxed();
        let mut output = bounded(source, Queue::new(folder.path().to_owned(), 1, 20 << 20));
        let mut pieces = 0;
        while let Some(frame) = output.next().await {
            assert!(frame.unwrap().data.iter().all(|byte| *byte == 7));
            pieces += 1;
        }
        assert_eq!(pieces, 12);
    }

    #[tokio::test]
    async fn source_waits_when_the_buffer_is_full() {
        let folder = tempfile::tempdir().unwrap();
        let taken = Arc::new(AtomicUsize::new(0));
        let queue = Queue::new(folder.path().to_owned(), 80, 13 * 100);
        let mut output = bounded(source(2_000, &taken), queue);
        let at_first = until_still(&taken).await;
        assert!((110..=110 + AHEAD + 2).contains(&at_first), "{at_first}");
        for number in 0..2_000 {
            assert_eq!(output.next().await.unwrap().unwrap(), piece(number));
        }
        assert!(output.next().await.is_none());
    }

    #[tokio::test]
    async fn source_waits_if_the_disk_cannot_be_written() {
        let taken = Arc::new(AtomicUsize::new(0));
        let queue = Queue::new(PathBuf::from("/nonexistent"), 80, 1 << 20);
        let mut output = bounded(source(200, &taken), queue);
        assert!(until_still(&taken).await < 20);
        for number in 0..200 {
            assert_eq!(output.next().await.unwrap().unwrap(), piece(number));
        }
        assert!(output.next().await.is_none());
    }

    #[tokio::test]
    async fn failure_follows_the_output_before_it() {
        let taken = Arc::new(AtomicUsize::new(0));
        let failing = source(3, &taken)
            .chain(futures::stream::iter([Err(Failure::unavailable("gone"))]))
            .boxed();
        let frames: Vec<_> = spool(failing, std::env::temp_dir()).collect().await;
        assert_eq!(frames.len(), 4);
        assert!(frames[..3].iter().all(Result::is_ok) && frames[3].is_err());
    }

    #[tokio::test]
    async fn source_is_dropped_when_the_client_disconnects() {
        struct Flag(Arc<AtomicUsize>);
        impl Drop for Flag {
            fn drop(&mut self) {
                self.0.store(1, Ordering::SeqCst);
            }
        }
        let dropped = Arc::new(AtomicUsize::new(0));
        let flag = Flag(Arc::clone(&dropped));
        let silent = futures::stream::pending()
            .inspect(move |_: &Result<OutputFrame, Failure>| {
                assert_eq!(flag.0.load(Ordering::SeqCst), 0)
            })
            .boxed();
        drop(spool(silent, std::env::temp_dir()));
        within("the source is dropped", || {
            dropped.load(Ordering::SeqCst) == 1
        })
        .await;
    }
}
