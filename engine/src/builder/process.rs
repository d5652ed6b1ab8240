//! A process in the container of a build step, and its streams.

use std::convert::Infallible;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_build::worker::{LackOfMemory, ProcessRequest, WorkerProcess};
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_runtime::shim::client::{AttachEvent, AttachInput, AttachOptions, AttachOutput};
use shoal_runtime::shim::client::{Attachment, Shim, ShimError};
use shoal_runtime::shim::config::ExitRecord;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

use crate::container::lifecycle::signal;
use crate::engine::Inner;

/// Size in bytes of the pieces in which a process gets its input.
const INPUT_PIECE: usize = 32 * 1024;

/// Result of a process; `None` while it runs.
type Ending = Option<Result<ExitRecord, Failure>>;

/// A process of a step. Clones are cheap.
#[derive(Debug, Clone)]
pub(super) struct StepProcess {
    shim: Shim,
    ending: watch::Receiver<Ending>,
}

/// Streams of a process that was not started yet.
pub(super) struct Streams {
    attachment: Attachment,
    stdin: Option<Box<dyn AsyncRead + Send + Unpin>>,
    stdout: Box<dyn AsyncWrite + Send + Unpin>,
    stderr: Box<dyn AsyncWrite + Send + Unpin>,
}

impl Streams {
    /// Attaches the streams of a request. This comes before the start, so that no output is missed.
    pub(super) async fn attach(shim: &Shim, request: ProcessRequest) -> Result<Self, ShimError> {
        let options = AttachOptions {
            stdin: request.stdin.is_some(),
            ..AttachOptions::default()
        };
        Ok(Self {
            attachment: shim.attach(options).await?,
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr,
        })
    }
}

impl StepProcess {
    /// Passes the streams of a started process on until it ends, or until `removed` gives the reason
    /// for an early end. `then` runs after the end.
    pub(super) fn watch(
        inner: &Arc<Inner>,
        shim: Shim,
        streams: Streams,
        removed: impl Future<Output = Failure> + Send + 'static,
        then: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let (ended, ending) = watch::channel(None);
        let of_shim = shim.clone();
        let of_task = Arc::clone(inner);
        inner.tasks.spawn(async move {
            let exit = tokio::select! {
                reason = removed => Err(reason),
                exit = forward(&of_shim, streams) => exit,
            };
            if exit.as_ref().is_ok_and(|exit| exit.is_shortage) {
                of_task.shortages.note_kill(of_task.now());
            }
            ended.send_replace(Some(exit));
            then.await;
        });
        Self { shim, ending }
    }

    /// Returns whether the process has ended by itself.
    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.ending.borrow(), Some(Ok(_)))
    }
}

async fn forward(shim: &Shim, streams: Streams) -> Result<ExitRecord, Failure> {
    let Streams {
        attachment,
        stdin,
        stdout,
        stderr,
    } = streams;
    let Attachment { output, input } = attachment;
    let exit = tokio::select! {
        exit = receive(output, stdout, stderr) => exit,
        never = send(stdin, input) => match never {},
    };
    match exit {
        Some(exit) => Ok(exit),
        None => shim.wait().await.map_err(|error| Failure::internal(&error)),
    }
}

/// Passes the input on. Never returns, because dropping `input` would detach the output, too.
async fn send(
    stdin: Option<Box<dyn AsyncRead + Send + Unpin>>,
    mut input: AttachInput,
) -> Infallible {
    if let Some(mut stdin) = stdin {
        let mut buffer = vec![0; INPUT_PIECE];
        while let Ok(length @ 1..) = stdin.read(&mut buffer).await
            && input.write(&buffer[..length]).await.is_ok()
        {}
        // This fails if the process has ended.
        let _closed = input.close().await;
    }
    std::future::pending().await
}

/// Writes all output. Returns the exit status, or `None` if the shim closed the connection before.
async fn receive(
    mut output: AttachOutput,
    mut stdout: Box<dyn AsyncWrite + Send + Unpin>,
    mut stderr: Box<dyn AsyncWrite + Send + Unpin>,
) -> Option<ExitRecord> {
    loop {
        // A process continues although nobody reads its output any more.
        let _written = match output.next().await {
            Ok(Some(AttachEvent::Stdout(data))) => stdout.write_all(&data).await,
            Ok(Some(AttachEvent::Stderr(data))) => stderr.write_all(&data).await,
            Ok(Some(AttachEvent::Exited(exit))) => {
                let _closed = (stdout.shutdown().await, stderr.shutdown().await);
                return Some(exit);
            }
            Ok(None) | Err(_) => return None,
        };
    }
}

/// Turns the error of a process that did not start into a failure.
pub(super) fn start_failure(error: &ShimError) -> Failure {
    let kind = match error.exit_code() {
        126 | 127 => ErrorKind::InvalidArgument,
        _ => ErrorKind::Internal,
    };
    Failure::new(kind, chain(error))
}

impl WorkerProcess for StepProcess {
    fn wait(&self) -> BoxFuture<'_, Result<i32, Failure>> {
        let mut ending = self.ending.clone();
        async move {
            let lost = || Failure::unavailable("the step was ended");
            let ended = ending.wait_for(Option::is_some).await.map_err(|_| lost())?;
            match &*ended {
                Some(Ok(exit)) => Ok(exit.code),
                Some(Err(failure)) => Err(failure.clone()),
                None => Err(lost()),
            }
        }
        .boxed()
    }

    fn lack_of_memory(&self) -> Option<LackOfMemory> {
        match &*self.ending.borrow() {
            Some(Ok(exit)) if exit.is_shortage => Some(LackOfMemory::OfMachine),
            Some(Ok(exit)) if exit.oom_killed => Some(LackOfMemory::OfStep),
            _ => None,
        }
    }

    fn signal<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        async move {
            let number = signal::parse(name)?;
            let sent = self.shim.signal(number, false).await;
            sent.map_err(|error| Failure::conflict(chain(&error)))
        }
        .boxed()
    }

    fn resize(&self, rows: u32, columns: u32) -> BoxFuture<'_, Result<(), Failure>> {
        async move {
            let size = |value: u32| u16::try_from(value).unwrap_or(u16::MAX);
            let resized = self.shim.resize(size(columns), size(rows)).await;
            resized.map_err(|error| Failure::conflict(chain(&error)))
        }
        .boxed()
    }
}
