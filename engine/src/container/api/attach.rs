//! Standard input from an attached client to a container or an exec.

use bytes::Bytes;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::detach::DetachScanner;

/// Capacity, in messages, of the queue between a client and the shim.
const QUEUE: usize = 16;

/// Result of a write to the input of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputState {
    /// The input accepts more data.
    Open,
    /// The client typed the detach keys. The client's session ends, and the container's input stays
    /// open.
    Detached,
    /// The process has exited or its input was closed.
    Closed,
}

/// A client's connection to the standard input of a process. What was written reaches the process, even if
/// the client drops this value and its output stream right afterwards.
#[derive(Debug)]
pub struct AttachInput {
    to_process: mpsc::Sender<Input>,
    /// Detects the detach keys. `None` for a process without a terminal: as in dockerd, detach keys
    /// work only with a terminal.
    scanner: Option<DetachScanner>,
    /// Cancelled when the client detaches, which ends the client's output stream.
    detached: CancellationToken,
}

/// Message to the background task that sends a client's input to the shim.
#[derive(Debug)]
pub(crate) enum Input {
    Data(Bytes),
    Close,
}

impl AttachInput {
    pub(crate) fn new(
        scanner: Option<DetachScanner>,
        detached: CancellationToken,
    ) -> (Self, mpsc::Receiver<Input>) {
        let (to_process, from_client) = mpsc::channel(QUEUE);
        (
            Self {
                to_process,
                scanner,
                detached,
            },
            from_client,
        )
    }

    /// Sends bytes to the process. Waits while the process does not read its input.
    ///
    /// # Errors
    /// Never fails at present. If the process has exited, the result is [`InputState::Closed`].
    pub async fn write(&mut self, data: Bytes) -> Result<InputState, Failure> {
        let (data, detached) = match &mut self.scanner {
            Some(scanner) => {
                let (passed, detached) = scanner.scan(&data);
                (Bytes::from(passed), detached)
            }
            None => (data, false),
        };

        if !data.is_empty() && self.to_process.send(Input::Data(data)).await.is_err() {
            return Ok(InputState::Closed);
        }
        if detached {
            self.detached.cancel();
            return Ok(InputState::Detached);
        }

        Ok(InputState::Open)
    }

    /// Ends the client's input. The process then reads an end of file, unless it has a terminal or
    /// its container keeps the input open (`StdinOnce` is not set).
    pub async fn close(self) {
        let _process_ended = self.to_process.send(Input::Close).await;
    }
}
