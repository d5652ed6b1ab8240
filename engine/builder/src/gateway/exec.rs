//! `ExecProcess`: the processes of a client's containers, with their streams in messages. A process ends with
//! `Exit` and `Done`, after all of its output.

use std::collections::{HashMap, HashSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use shoal_buildkit::gateway::exec_message::Input;
use shoal_buildkit::gateway::{
    DoneMessage, ExecMessage, ExitMessage, FdMessage, InitMessage, StartedMessage,
};
use shoal_buildkit::rpc;
use tokio::io::{AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::PollSender;
use tonic::{Code, Status, Streaming};
use tracing::debug;

use super::Bridge;
use super::container::Streams;
use crate::BuildError;
use crate::error::to_rpc;
use crate::worker::WorkerProcess;

/// Messages that wait for a slow client. Its processes wait, too.
const WAITING_MESSAGES: usize = 32;
/// Bytes of input that wait for a process.
const INPUT: usize = 64 << 10;
/// Exit status of a process that could not start, as BuildKit's clients know it.
const UNKNOWN_STATUS: u32 = 255;

type Sender = mpsc::Sender<Result<ExecMessage, Status>>;

/// A process that a client has started.
#[derive(Debug)]
struct Process {
    stdin: Option<DuplexStream>,
    running: Arc<dyn WorkerProcess>,
}

/// Serves the processes of one client. Returns the messages for it.
pub(super) fn serve(
    bridge: Arc<Bridge>,
    messages: Streaming<ExecMessage>,
) -> impl Stream<Item = Result<ExecMessage, Status>> + Send + 'static {
    let (sender, receiver) = mpsc::channel(WAITING_MESSAGES);
    tokio::spawn(async move {
        let cancel = bridge.job.cancel.clone();
        let mut processes = HashMap::new();
        let result = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(BuildError::cancelled()),
            () = sender.closed() => Ok(()),
            result = receive(&bridge, messages, &sender, &mut processes) => result,
        };
        if let Err(error) = result {
            // The client may have gone.
            let _ = sender.send(Err(error.into())).await;
        }
        // A client that still reads has seen the end of all processes.
        for process in processes.into_values() {
            if let Err(error) = process.running.signal("KILL").await {
                debug!(%error, "cannot end a process of a build client; it may have ended");
            }
        }
    });
    ReceiverStream::new(receiver)
}

/// Follows the messages of the client until it ends, and then waits for its processes.
async fn receive(
    bridge: &Bridge,
    mut messages: Streaming<ExecMessage>,
    sender: &Sender,
    processes: &mut HashMap<String, Process>,
) -> Result<(), BuildError> {
    let mut waiting = JoinSet::new();
    // A client can send input before it learns that the start has failed.
    let mut failed = HashSet::new();
    loop {
        let message = match messages.message().await {
            Ok(Some(message)) => message,
            Ok(None) => break,
            Err(_) => return Err(BuildError::cancelled()),
        };
        let id = message.process_id;
        match message.input {
            Some(Input::Init(init)) => {
                if processes.contains_key(&id) {
                    let text = format!("a process with the id {id:?} has started already");
                    return Err(BuildError::invalid(text));
                }
                let mut outputs = init.fds.clone();
                outputs.retain(|fd| [1, 2].contains(fd));
                // Clients expect this message before all output. They show the cause of a failed start only if they
                // have got it.
                send(sender, &id, Input::Started(StartedMessage {})).await;
                match start(bridge, &id, init, sender).await {
                    Ok(process) => {
                        let running = Arc::clone(&process.running);
                        waiting.spawn(wait(id.clone(), outputs, running, sender.clone()));
                        processes.insert(id, process);
                    }
                    Err(error) => {
                        let error = Some(to_rpc(&error));
                        end(sender, &id, &outputs, UNKNOWN_STATUS, error).await;
                        failed.insert(id);
                    }
                }
            }
            Some(_) if failed.contains(&id) => {}
            Some(input) => {
                let process = processes
                    .get_mut(&id)
                    .ok_or_else(|| BuildError::invalid(format!("no process has the id {id:?}")))?;
                process.handle(input).await;
            }
            None => {}
        }
    }
    while waiting.join_next().await.is_some() {}
    Ok(())
}

async fn start(
    bridge: &Bridge,
    id: &str,
    init: InitMessage,
    sender: &Sender,
) -> Result<Process, BuildError> {
    let container = bridge.container(&init.container_id)?;
    let has_input = init.fds.contains(&0);
    let (own_end, stdin) = duplex(INPUT);
    let output = |fd: u32| {
        Box::new(Output {
            process: id.to_owned(),
            // The client closes its end of streams that it has not listed.
            fd: init.fds.contains(&fd).then_some(fd),
            sender: PollSender::new(sender.clone()),
        })
    };
    let streams = Streams {
        stdin: has_input.then(|| Box::new(stdin) as _),
        stdout: output(1),
        stderr: output(2),
    };
    let running = bridge.start_process(&container, init, streams).await?;
    Ok(Process {
        stdin: has_input.then_some(own_end),
        running,
    })
}

impl Process {
    async fn handle(&mut self, input: Input) {
        let result = match input {
            Input::File(file) => {
                let written = match &mut self.stdin {
                    Some(stdin) if !file.data.is_empty() => stdin.write_all(&file.data).await,
                    _ => Ok(()),
                };
                if file.eof || written.is_err() {
                    self.stdin = None;
                }
                Ok(())
            }
            Input::Resize(size) => self.running.resize(size.rows, size.cols).await,
            Input::Signal(signal) => {
                let name = signal.name.trim_start_matches("SIG");
                self.running.signal(name).await
            }
            // Only the daemon sends the other messages.
            _ => Ok(()),
        };
        if let Err(error) = result {
            debug!(%error, "cannot control a process of a build client; it may have ended");
        }
    }
}

/// Tells the client how a process ends.
async fn wait(id: String, outputs: Vec<u32>, process: Arc<dyn WorkerProcess>, sender: Sender) {
    match process.wait().await {
        Ok(code) => {
            let error = (code != 0).then(|| rpc::Status {
                code: Code::Unknown as i32,
                message: format!("exit code: {code}"),
                ..rpc::Status::default()
            });
            let code = u32::try_from(code).unwrap_or(UNKNOWN_STATUS);
            end(&sender, &id, &outputs, code, error).await;
        }
        Err(failure) => {
            let error = to_rpc(&failure.into());
            end(&sender, &id, &outputs, UNKNOWN_STATUS, Some(error)).await;
        }
    }
}

async fn end(sender: &Sender, id: &str, outputs: &[u32], code: u32, error: Option<rpc::Status>) {
    for fd in outputs {
        let file = FdMessage {
            fd: *fd,
            eof: true,
            data: Bytes::new(),
        };
        send(sender, id, Input::File(file)).await;
    }
    send(sender, id, Input::Exit(ExitMessage { code, error })).await;
    send(sender, id, Input::Done(DoneMessage {})).await;
}

async fn send(sender: &Sender, id: &str, input: Input) {
    // The task that reads from the client notices if it has gone.
    let _ = sender.send(Ok(message(id, input))).await;
}

fn message(id: &str, input: Input) -> ExecMessage {
    ExecMessage {
        process_id: id.to_owned(),
        input: Some(input),
    }
}

/// An output stream of a process. Bytes are on their way to the client when a write returns.
struct Output {
    process: String,
    /// `None` for a stream that nobody reads.
    fd: Option<u32>,
    sender: PollSender<Result<ExecMessage, Status>>,
}

impl AsyncWrite for Output {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Some(fd) = self.fd else {
            return Poll::Ready(Ok(data.len()));
        };
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.sender.poll_reserve(context)).map_err(gone)?;
        let file = FdMessage {
            fd,
            eof: false,
            data: Bytes::copy_from_slice(data),
        };
        let message = message(&self.process, Input::File(file));
        self.sender.send_item(Ok(message)).map_err(gone)?;
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
