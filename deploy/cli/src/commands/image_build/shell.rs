//! `--invoke`: a shell or a command in the state of a failed step.

use futures::future::BoxFuture;
use shoal_build_client::connection::Gateway;
use shoal_build_client::debug::{Console, Debugger, FailedStep};
use shoal_build_client::progress::Display;
use shoal_render::output;
use shoal_render::terminal::{self, RawMode};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tonic::Status;

/// Value of `--invoke` that stands for a shell, as in `docker buildx`.
const ON_ERROR: &str = "on-error";

/// Enters the failed step of a build while the display waits.
#[derive(Debug)]
pub(super) struct Shell {
    display: Display,
    /// Command for the shell of the step; empty for a shell with a prompt.
    command: String,
}

impl Shell {
    /// `invoke` is the value of the flag.
    pub(super) fn new(invoke: &str, display: &Display) -> Self {
        let command = match invoke {
            ON_ERROR => "",
            command => command,
        };
        Self {
            display: display.clone(),
            command: command.to_owned(),
        }
    }

    async fn run(&self, step: &FailedStep, gateway: Gateway) -> anyhow::Result<u32> {
        let is_terminal = terminal::stdin_is_terminal() && terminal::stdout_is_terminal();
        if self.command.is_empty() {
            output::note(format!(
                "The step has failed in this shell: {}\nLeave the shell to end the build.",
                step.command().join(" ")
            ));
        }
        let raw = if is_terminal { RawMode::enter()? } else { None };
        let console = Console {
            input: terminal::stdin_chunks(),
            sizes: sizes(),
            is_terminal,
        };
        let code = step.enter(gateway, &self.command, console).await;
        drop(raw);
        code.map_err(|status| anyhow::Error::msg(status.message().to_owned()))
    }
}

impl Debugger for Shell {
    fn enter<'a>(&'a self, gateway: Gateway, error: &'a Status) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.display.failure().await;
            let _pause = self.display.pause();
            let Some(step) = FailedStep::of(error) else {
                output::note("--invoke: only a failed RUN can be entered");
                return;
            };
            match self.run(&step, gateway).await {
                Ok(0) => {}
                Ok(code) => output::note(format!("--invoke: exit code {code}")),
                Err(error) => output::note(format!("--invoke: {error:#}")),
            }
        })
    }
}

/// Returns the size of the terminal, now and after each change.
fn sizes() -> mpsc::Receiver<(u16, u16)> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let Ok(mut changed) = signal(SignalKind::window_change()) else {
            return;
        };
        loop {
            if let Some(size) = terminal::size()
                && sender.send(size).await.is_err()
            {
                return;
            }
            tokio::select! {
                _ = changed.recv() => {}
                () = sender.closed() => return,
            }
        }
    });
    receiver
}
