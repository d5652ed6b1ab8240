//! Opens a shell in a step that has failed, with the files, mounts and variables that the step had.

use std::io::Write;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::gateway::exec_message::Input;
use shoal_buildkit::gateway::{
    ExecMessage, ExitMessage, FdMessage, InitMessage, NewContainerRequest, ReleaseContainerRequest,
    ResizeMessage,
};
use shoal_buildkit::{pb, rpc};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::connection::Gateway;

mod step;
#[cfg(test)]
mod tests;

/// Detail of an error that names the step, and the results that have the files of its mounts.
const SOLVE: &str = "github.com/moby/buildkit/errdefs.Solve+json";
/// Name of the container and of its process, of which a build has one at a time.
const NAME: &str = "shell";
const SHELL: &str = "/bin/sh";
/// Messages that wait for the daemon. The input waits, too.
const WAITING_MESSAGES: usize = 16;
/// Exit status of a process that could not start.
const UNKNOWN_STATUS: u32 = 255;

/// Looks at a failure before the build ends.
pub trait Debugger: Send + Sync {
    fn enter<'a>(&'a self, gateway: Gateway, error: &'a Status) -> BoxFuture<'a, ()>;
}

/// A step that has failed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FailedStep {
    container: NewContainerRequest,
    process: InitMessage,
}

/// The user's terminal, or the streams of a script.
#[derive(Debug)]
pub struct Console {
    /// The input in the order in which it is typed. The process sees the end when the sender is dropped.
    pub input: mpsc::Receiver<Bytes>,
    /// Rows and columns of the terminal, now and after each change.
    pub sizes: mpsc::Receiver<(u16, u16)>,
    pub is_terminal: bool,
}

impl FailedStep {
    /// Returns the step that an error names. Returns `None` if no step has failed, or one that runs no process.
    pub fn of(error: &Status) -> Option<Self> {
        let status = rpc::Status::decode(error.details()).ok()?;
        let mut details = status.details.iter();
        let detail = details.find(|detail| detail.type_url == SOLVE)?;
        step::parse(&detail.value)
    }

    /// Returns the command that has failed.
    pub fn command(&self) -> &[String] {
        self.process.meta.as_ref().map_or(&[], |meta| &meta.args)
    }

    /// Returns the shell that has run the command of the step, or the usual one.
    fn shell(&self) -> &str {
        match self.command() {
            [shell, option, _] if option.starts_with('-') && option.ends_with('c') => shell,
            _ => SHELL,
        }
    }

    /// Runs a command in the state of the step, and returns its exit status. An empty command is a shell.
    ///
    /// # Errors
    /// Fails if the process cannot start, or if the connection to the daemon breaks.
    pub async fn enter(
        &self,
        mut gateway: Gateway,
        command: &str,
        console: Console,
    ) -> Result<u32, Status> {
        gateway.new_container(self.container.clone()).await?;
        let (sender, receiver) = mpsc::channel(WAITING_MESSAGES);
        let start = Input::Init(self.process(command, console.is_terminal));
        // The channel is empty and has a receiver.
        let _ = sender.try_send(message(start));
        let messages = ReceiverStream::new(receiver);
        let answers = gateway.exec_process(messages).await?.into_inner();
        let code = tokio::select! {
            code = follow(answers) => code,
            () = forward(console, sender) => Err(Status::unavailable("the connection has ended")),
        };
        // The end of the build removes the container, too.
        let release = ReleaseContainerRequest {
            container_id: NAME.to_owned(),
        };
        let _ = gateway.release_container(release).await;
        code
    }

    fn process(&self, command: &str, is_terminal: bool) -> InitMessage {
        let shell = self.shell().to_owned();
        let args = match command {
            "" => vec![shell],
            command => vec![shell, "-c".to_owned(), command.to_owned()],
        };
        let meta = self.process.meta.clone().unwrap_or_default();
        InitMessage {
            meta: Some(pb::Meta { args, ..meta }),
            tty: is_terminal,
            ..self.process.clone()
        }
    }
}

fn message(input: Input) -> ExecMessage {
    ExecMessage {
        process_id: NAME.to_owned(),
        input: Some(input),
    }
}

/// Sends the input and the sizes of the terminal. Returns only if the daemon does not listen any more.
async fn forward(mut console: Console, sender: mpsc::Sender<ExecMessage>) {
    let mut has_input = true;
    loop {
        let input = tokio::select! {
            Some((rows, columns)) = console.sizes.recv() => Input::Resize(ResizeMessage {
                rows: u32::from(rows),
                cols: u32::from(columns),
            }),
            data = console.input.recv(), if has_input => {
                has_input = data.is_some();
                Input::File(FdMessage {
                    fd: 0,
                    eof: data.is_none(),
                    data: data.unwrap_or_default(),
                })
            }
            else => return sender.closed().await,
        };
        if sender.send(message(input)).await.is_err() {
            return;
        }
    }
}

/// Prints the output of the process until the end. Returns the exit status.
async fn follow(mut answers: Streaming<ExecMessage>) -> Result<u32, Status> {
    let mut exit = ExitMessage::default();
    while let Some(answer) = answers.message().await? {
        match answer.input {
            Some(Input::File(file)) => print(&file)?,
            Some(Input::Exit(status)) => exit = status,
            Some(Input::Done(_)) => return code(exit),
            _ => {}
        }
    }
    Err(Status::unavailable(
        "the connection ended before the process",
    ))
}

/// Returns the exit status of a process. Fails if the process did not start.
fn code(exit: ExitMessage) -> Result<u32, Status> {
    let own_text = format!("exit code: {UNKNOWN_STATUS}");
    match exit.error {
        Some(error) if exit.code == UNKNOWN_STATUS && error.message != own_text => {
            Err(Status::unknown(error.message))
        }
        _ => Ok(exit.code),
    }
}

fn print(file: &FdMessage) -> Result<(), Status> {
    let written = if file.fd == 2 {
        std::io::stderr().lock().write_all(&file.data)
    } else {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(&file.data).and_then(|()| stdout.flush())
    };
    written.map_err(|error| Status::aborted(format!("cannot print the output: {error}")))
}
