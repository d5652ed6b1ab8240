//! Attaches clients to the standard streams of a process, before or after the process starts.

mod spool;

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use shoal_proto::error::Failure;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use self::spool::spool;
use super::api::attach::{AttachInput, Input};
use super::api::detach::DetachScanner;
use super::api::{AttachOptions, AttachStreams, LogOptions, OutputFrame, OutputKind, OutputStream};
use super::instance::Container;
use super::lifecycle::Phase;
use super::logs::log_stream;
use crate::engine::Inner;
use shoal_runtime::shim::client::{self as shim, AttachEvent, AttachOutput, Attachment, Shim};

/// A client that attached before the container started.
#[derive(Debug)]
pub(crate) struct WaitingClient {
    options: shim::AttachOptions,
    output: oneshot::Sender<AttachOutput>,
    input: oneshot::Sender<shim::AttachInput>,
}

/// Attaches a client to the streams of a container.
pub(crate) async fn attach(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: AttachOptions,
) -> Result<AttachStreams, Failure> {
    let (phase, tty, takes_input) = {
        let record = container.record();
        (
            record.state.phase,
            record.config.tty,
            record.config.open_stdin,
        )
    };

    match phase {
        Phase::Paused => {
            return Err(Failure::conflict(format!(
                "container {} is paused, unpause the container before attach",
                container.id
            )));
        }
        Phase::Restarting => {
            return Err(Failure::conflict(format!(
                "container {} is restarting, wait until the container is running",
                container.id
            )));
        }
        _ => {}
    }

    let scanner = DetachScanner::parse(&options.detach_keys)?;
    let wants_input = options.stdin && options.stream && takes_input;
    let live = match options.stream {
        true => {
            let wanted = shim::AttachOptions {
                stdin: wants_input,
                stdout: options.stdout,
                stderr: options.stderr,
            };
            let (output, input, over) = connect(container, wanted).await?;
            let scanner = tty.then_some(scanner);
            let (output, input) = streams(inner, output, input, wants_input, scanner, over);
            Some((spool(output, inner.options.data_root.clone()), input))
        }
        false => None,
    };

    let (output, input) = live.unwrap_or_else(|| (stream::empty().boxed(), None));
    let output = match options.logs {
        true => past(inner, container, &options)
            .await?
            .chain(output)
            .boxed(),
        false => output,
    };

    Ok(AttachStreams { tty, output, input })
}

type Promised = (
    oneshot::Receiver<AttachOutput>,
    oneshot::Receiver<shim::AttachInput>,
    CancellationToken,
);

async fn connect(
    container: &Arc<Container>,
    wanted: shim::AttachOptions,
) -> Result<Promised, Failure> {
    let (output, output_promise) = oneshot::channel();
    let (input, input_promise) = oneshot::channel();
    let client = WaitingClient {
        options: wanted,
        output,
        input,
    };

    let (started, over) = {
        // A start first stores the shim in the container, and then takes the list of waiting
        // clients under this lock. So if this function finds no shim, the start has not taken the
        // list yet, and will find the client in it.
        let mut waiting = container.waiting_clients.lock();
        let run = container.run();
        match run.shim {
            Some(shim) => (Some((shim, client)), run.over),
            None => {
                waiting.push(client);
                (None, run.over)
            }
        }
    };

    if let Some((shim, client)) = started {
        hand_over(&shim, client)
            .await
            .map_err(|error| Failure::internal(&error))?;
    }

    Ok((output_promise, input_promise, over))
}

async fn hand_over(shim: &Shim, client: WaitingClient) -> Result<(), shim::ShimError> {
    let Attachment { output, input } = shim.attach(client.options).await?;
    // Sending fails if the client has disconnected, which needs no further action.
    let _left = client.output.send(output);
    let _left = client.input.send(input);
    Ok(())
}

/// Connects the clients that attached before the container started. Must be called after the shim
/// has created the container and before the program runs, so that the clients miss no output.
pub(crate) async fn connect_waiting(
    container: &Container,
    shim: &Shim,
) -> Result<(), shim::ShimError> {
    let waiting = {
        let mut waiting = container.waiting_clients.lock();
        container.set_shim(Some(shim.clone()));
        std::mem::take(&mut *waiting)
    };
    for client in waiting {
        hand_over(shim, client).await?;
    }
    Ok(())
}

/// Disconnects the clients that wait for the container to start, because the start has failed or
/// the container is removed.
pub(crate) fn drop_waiting(container: &Container) {
    container.waiting_clients.lock().clear();
}

/// Returns the streams of an exec, which waits for its reader as in a pipe. See [`streams`] for `noted`.
pub(crate) fn over(
    inner: &Inner,
    attachment: Attachment,
    tty: bool,
    wants_input: bool,
    detach_keys: &str,
    noted: CancellationToken,
) -> Result<AttachStreams, Failure> {
    let scanner = DetachScanner::parse(detach_keys)?;
    let (output, output_promise) = oneshot::channel();
    let (input, input_promise) = oneshot::channel();
    let _held = (output.send(attachment.output), input.send(attachment.input));
    let (output, input) = streams(
        inner,
        output_promise,
        input_promise,
        wants_input,
        tty.then_some(scanner),
        noted,
    );
    Ok(AttachStreams { tty, output, input })
}

/// After the process has exited, the output stream stays open until the exit status is recorded, because clients
/// ask for the exit status as soon as the stream ends. The token `noted` is cancelled at that time.
fn streams(
    inner: &Inner,
    output: oneshot::Receiver<AttachOutput>,
    input: oneshot::Receiver<shim::AttachInput>,
    wants_input: bool,
    scanner: Option<DetachScanner>,
    noted: CancellationToken,
) -> (OutputStream, Option<AttachInput>) {
    let detached = CancellationToken::new();
    let (pass_on, abandoned) = oneshot::channel();
    let (input, unused) = if wants_input {
        let (handle, from_client) = AttachInput::new(scanner, detached.clone());
        tokio::spawn(pump(input, from_client, abandoned));
        (Some(handle), None)
    } else {
        // Keep the input side as long as the output side, because dropping either side closes the
        // connection.
        (None, Some(input))
    };

    let reading = Reading {
        output: Output::Promised(output),
        pass_on: Some(pass_on),
        _unused: unused,
    };
    let stopping = inner.stopping.clone();
    let output = stream::unfold(reading, move |mut reading| {
        let detached = detached.clone();
        let noted = noted.clone();
        let stopping = stopping.clone();
        async move {
            let next = async {
                let has_process = reading.output.live().await.is_some();
                let frame = reading.output.next().await;
                if frame.is_none() && has_process {
                    // A daemon that stops leaves the exit to its successor.
                    stopping.run_until_cancelled(noted.cancelled()).await;
                }
                frame
            };
            tokio::select! {
                () = detached.cancelled() => None,
                frame = next => frame.map(|frame| (frame, reading)),
            }
        }
    });

    (output.boxed(), input)
}

/// The output side of a connection, while the client reads it. Afterwards it goes to [`pump`].
struct Reading {
    output: Output,
    pass_on: Option<oneshot::Sender<Output>>,
    _unused: Option<oneshot::Receiver<shim::AttachInput>>,
}

impl Drop for Reading {
    fn drop(&mut self) {
        if let Some(pass_on) = self.pass_on.take() {
            let _without_input = pass_on.send(std::mem::replace(&mut self.output, Output::Over));
        }
    }
}

enum Output {
    Promised(oneshot::Receiver<AttachOutput>),
    Live(AttachOutput),
    Over,
}

impl Output {
    /// Waits for the process. Returns `None` if it has ended or does not start.
    async fn live(&mut self) -> Option<&mut AttachOutput> {
        if let Self::Promised(promise) = self {
            *self = promise.await.map_or(Self::Over, Self::Live);
        }
        match self {
            Self::Live(output) => Some(output),
            Self::Promised(_) | Self::Over => None,
        }
    }

    /// Drops all output until the process exits or the shim closes the connection.
    async fn discard(mut self) {
        if let Some(output) = self.live().await {
            while let Ok(Some(AttachEvent::Stdout(_) | AttachEvent::Stderr(_))) =
                output.next().await
            {}
        }
    }

    async fn next(&mut self) -> Option<Result<OutputFrame, Failure>> {
        let output = self.live().await?;
        let frame = |output, data| Some(Ok(OutputFrame { output, data }));
        match output.next().await {
            Ok(Some(AttachEvent::Stdout(data))) => frame(OutputKind::Stdout, data),
            Ok(Some(AttachEvent::Stderr(data))) => frame(OutputKind::Stderr, data),
            Ok(Some(AttachEvent::Exited(_))) => {
                *self = Self::Over;
                None
            }
            Ok(None) => {
                *self = Self::Over;
                tracing::warn!(
                    "attached client lost output: it read too slowly, or the shim was killed"
                );
                Some(Err(Failure::unavailable(
                    "output was lost: it was read too slowly, or the shim was killed",
                )))
            }
            Err(error) => {
                *self = Self::Over;
                Some(Err(Failure::internal(&error)))
            }
        }
    }
}

/// Passes all input of a client to the shim, even if the client has left by then. `abandoned` delivers the
/// output side when the client no longer reads it.
///
/// The shim forgets the input of a connection to which it cannot write. Therefore this task closes only the
/// input side, and reads the output until the shim has used all input and closes the connection.
async fn pump(
    promise: oneshot::Receiver<shim::AttachInput>,
    from_client: mpsc::Receiver<Input>,
    abandoned: oneshot::Receiver<Output>,
) {
    let Ok(mut to_process) = promise.await else {
        return;
    };
    let has_left = CancellationToken::new();
    let input = async {
        carry(&mut to_process, from_client).await;
        // The shim ends the output too when this side closes.
        has_left.cancelled().await;
        drop(to_process);
        std::future::pending().await
    };
    let output = async {
        if let Ok(output) = abandoned.await {
            has_left.cancel();
            output.discard().await;
        }
    };
    tokio::select! {
        () = input => {}
        () = output => {}
    }
}

async fn carry(to_process: &mut shim::AttachInput, mut from_client: mpsc::Receiver<Input>) {
    while let Some(input) = from_client.recv().await {
        let written = match input {
            Input::Data(data) => to_process.write(&data).await,
            Input::Close => to_process.close().await,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "cannot write to the standard input of the process");
            return;
        }
    }
}

async fn past(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: &AttachOptions,
) -> Result<OutputStream, Failure> {
    let wanted = LogOptions {
        stdout: options.stdout,
        stderr: options.stderr,
        ..LogOptions::default()
    };

    let log = log_stream::open(inner, container, wanted).await?;
    Ok(log
        .map(|frame| {
            frame.map(|frame| OutputFrame {
                output: frame.output,
                data: frame.data,
            })
        })
        .boxed())
}
