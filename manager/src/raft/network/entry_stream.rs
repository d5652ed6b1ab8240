//! Sends successive `AppendEntries` messages over one stream, which costs much less than a call for each.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_proto::wire::RaftMessage;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use crate::raft::peers::PeerClient;

/// Time for which a stream takes messages. A lasting one would miss new certificates and addresses, and make an idle
/// connection send keep-alives.
const LIFE: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Open {
    /// Holds at most one message, because each waits for the previous answer.
    messages: mpsc::UnboundedSender<RaftMessage>,
    answers: Streaming<RaftMessage>,
    until: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct EntryStream(Mutex<Option<Open>>);

fn ended() -> Status {
    Status::aborted("the stream of entries has ended")
}

impl EntryStream {
    /// A failed or cancelled exchange drops the stream, so no message gets the answer of an earlier one.
    pub(crate) async fn exchange(
        self: Arc<Self>,
        mut client: PeerClient,
        message: RaftMessage,
    ) -> Result<RaftMessage, Status> {
        let kept = self.0.lock().take();
        let mut open = match kept {
            Some(open) => {
                open.messages.send(message).map_err(|_| ended())?;
                open
            }
            None => {
                let until = Instant::now() + LIFE;
                let (messages, queue) = mpsc::unbounded_channel();
                messages.send(message).map_err(|_| ended())?;
                let answers = client
                    .stream_entries(UnboundedReceiverStream::new(queue))
                    .await?
                    .into_inner();

                let this = Arc::clone(&self);
                tokio::spawn(async move {
                    sleep_until(until).await;
                    this.expire();
                });
                Open {
                    messages,
                    answers,
                    until,
                }
            }
        };

        let answer = open.answers.message().await?.ok_or_else(ended)?;
        *self.0.lock() = Some(open);
        self.expire();
        Ok(answer)
    }

    fn expire(&self) {
        self.0.lock().take_if(|open| open.until <= Instant::now());
    }
}
