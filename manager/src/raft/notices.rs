//! Saves the messages that only tell a follower of a commit.
//!
//! Such a notice follows each entry and costs nearly as much. The next entry would carry the same news, so the notice
//! waits a moment for it, unless a follower may have a client that waits for the commit.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

const DELAY: Duration = Duration::from_millis(1);
/// Time after the request of a follower in which no notice is delayed.
const URGENT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Notices {
    requested_at: Mutex<Option<Instant>>,
}

impl Notices {
    /// Records that a follower has forwarded a write or a read.
    pub(crate) fn hurry(&self) {
        *self.requested_at.lock() = Some(Instant::now());
    }

    fn may_wait(&self) -> bool {
        self.requested_at
            .lock()
            .is_none_or(|at| at.elapsed() >= URGENT)
    }

    /// Leaves out each notice that another message follows in time.
    pub(super) fn thin<T>(
        self: Arc<Self>,
        messages: impl Stream<Item = T> + Unpin,
        is_notice: fn(&T) -> bool,
    ) -> impl Stream<Item = T> {
        stream::unfold(
            (self, messages.fuse()),
            move |(this, mut messages)| async move {
                let mut message = messages.next().await?;
                if is_notice(&message)
                    && this.may_wait()
                    && let Ok(Some(next)) = timeout(DELAY, messages.next()).await
                {
                    message = next;
                }
                Some((message, (this, messages)))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends each word after its pause in milliseconds.
    async fn sent(notices: Notices) -> Vec<&'static str> {
        let words = [
            (0, "a"),
            (0, "notice"),
            (0, "b"),
            (0, "notice"),
            (5, "c"),
            (0, "notice"),
        ];
        let words = stream::iter(words).then(|(pause, word)| async move {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            word
        });
        Arc::new(notices)
            .thin(Box::pin(words), |word| *word == "notice")
            .collect()
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_notice_with_a_successor_is_saved() {
        assert_eq!(
            sent(Notices::default()).await,
            ["a", "b", "notice", "c", "notice"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_follower_gets_every_notice() {
        let notices = Notices::default();
        notices.hurry();
        assert_eq!(sent(notices).await.len(), 6);
    }
}
