//! The output of a process as messages to the clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::AsyncWrite;

use crate::Job;
use crate::operation::StepContext;

/// Number of bytes that the log of a step can have. All messages of a build are on the disk, which an endless
/// output would fill.
const LIMIT: u64 = 64 << 20;

/// Ends the log of a step that has written more.
const CUT: &str = "\n[output cut: the log of a step has at most 64 MiB; write more to a file]\n";

/// Shows what is written to it as output of a step.
#[derive(Debug)]
pub(super) struct Output {
    job: Arc<Job>,
    vertex: String,
    stream: i64,
    budget: Arc<Budget>,
}

impl Output {
    /// Returns the standard output and the error output of a step.
    pub(super) fn both(context: &StepContext) -> [Self; 2] {
        let budget = Arc::new(Budget(AtomicU64::new(0)));
        [1, 2].map(|stream| Self {
            job: Arc::clone(&context.job),
            vertex: context.vertex.to_string(),
            stream,
            budget: Arc::clone(&budget),
        })
    }
}

impl AsyncWrite for Output {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (shown, is_cut) = self.budget.spend(buffer);
        let progress = &self.job.progress;
        if !shown.is_empty() {
            progress.log(&self.vertex, self.stream, Bytes::copy_from_slice(shown));
        }
        if is_cut {
            progress.log(&self.vertex, self.stream, CUT);
        }
        Poll::Ready(Ok(buffer.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Number of bytes that a step has written so far.
#[derive(Debug)]
struct Budget(AtomicU64);

impl Budget {
    /// Returns the part of an output that the log still takes, and whether the log is cut after it.
    fn spend<'a>(&self, output: &'a [u8]) -> (&'a [u8], bool) {
        let length = output.len() as u64;
        let before = self.0.fetch_add(length, Ordering::Relaxed);
        let left = LIMIT.saturating_sub(before).min(length);
        let shown = &output[..usize::try_from(left).unwrap_or(output.len())];
        (shown, before <= LIMIT && before + length > LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_output_is_cut_once() {
        let budget = Budget(AtomicU64::new(LIMIT - 3));
        assert_eq!(budget.spend(b"ab"), (b"ab".as_slice(), false));
        assert_eq!(budget.spend(b"c"), (b"c".as_slice(), false));
        assert_eq!(budget.spend(b"d"), (b"".as_slice(), true));
        assert_eq!(budget.spend(b"e"), (b"".as_slice(), false));

        let budget = Budget(AtomicU64::new(LIMIT - 3));
        assert_eq!(budget.spend(b"abcd"), (b"abc".as_slice(), true));
        assert_eq!(budget.spend(b"e"), (b"".as_slice(), false));
    }
}
