//! The `exec` command.

use std::path::PathBuf;

use anyhow::bail;
use clap::Args;
use serde_json::json;
use shoal_cli_client::ApiError;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::{Look as _, set_some};
use shoal_render::exit::{fail, silent};
use shoal_render::terminal;

use super::target::Kind;
use crate::commands::attach::{self, Ended, Streams};
use crate::parse::pair;

/// Execute a command in a running container
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal exec [OPTIONS] CONTAINER COMMAND [ARG...]",
    after_help = "Example:
  shoal exec -it web sh"
)]
pub(crate) struct ExecArgs {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Override the key sequence for detaching from a container
    #[arg(long, value_name = "KEYS")]
    pub(crate) detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    pub(crate) privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long)]
    pub(crate) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// Container, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_name = "CONTAINER")]
    pub(crate) command: Vec<String>,
}

impl ExecArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.run_in(context, Kind::Container).await
    }

    pub(crate) async fn run_in(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        let (container, command) = split_target(&self.command);
        let stdin = self.interactive && !self.detach;
        if self.tty && stdin && !terminal::stdin_is_terminal() {
            bail!("the input device is not a TTY");
        }

        let keys = context.logins.detach_keys(self.detach_keys.as_deref());
        let detach_keys = terminal::detach_keys(keys.as_deref()).map_err(anyhow::Error::msg)?;
        let mut body = json!({
            "AttachStdin": stdin,
            "AttachStdout": !self.detach,
            "AttachStderr": !self.detach,
            "Tty": self.tty,
            "Detach": self.detach,
            "Privileged": self.privileged,
            "Env": pair::environment(&self.env, &self.env_file)?,
            "Cmd": command,
        });
        set_some(&mut body, "User", self.user.clone());
        set_some(&mut body, "WorkingDir", self.workdir.clone());
        set_some(&mut body, "DetachKeys", keys);

        let target = kind.resolve(context, container).await?;
        let request = context.client.post(target.path("exec")).body(body);
        let exec = match request.json().await {
            Ok(created) => target.exec_path(created.text("Id")),
            Err(error) => return Err(target.suggest_service_exec(context, error).await),
        };

        let mut start = json!({"Detach": self.detach, "Tty": self.tty});
        if let Some((rows, columns)) = terminal::size().filter(|_| self.tty) {
            start = json!({"Detach": self.detach, "Tty": self.tty, "ConsoleSize": [rows, columns]});
        }

        let request = context.client.post(format!("{exec}/start")).body(start);
        if self.detach {
            return request.done().await.map_err(start_failed);
        }

        let hijacked = request.hijack().await.map_err(start_failed)?;
        let copy = attach::copy(
            hijacked,
            Streams {
                stdin,
                tty: self.tty,
                detach_keys,
            },
        );
        let resize = async {
            match self.tty {
                true => attach::follow_size(&context.client, format!("{exec}/resize")).await,
                false => std::future::pending().await,
            }
        };

        let ended = tokio::select! {
            ended = copy => ended?,
            () = resize => Ended::Closed,
        };
        let may_be_cut = kind == Kind::Task && ended == Ended::Closed;
        exit_as(context, &exec, may_be_cut).await
    }
}

/// Returns the container or task, and the command. Users of kubectl write `--` between them, which the parser keeps.
fn split_target(words: &[String]) -> (&str, &[String]) {
    match words {
        [name, dashes, command @ ..] if dashes == "--" => (name.as_str(), command),
        [name, command @ ..] => (name.as_str(), command),
        [] => ("", words),
    }
}

/// Returns the exit status of an exec. With `may_be_cut`, a command that still runs has lost its connection.
async fn exit_as(context: &Context, exec: &str, may_be_cut: bool) -> anyhow::Result<()> {
    // As with docker, a script can tell this from a failure of its command.
    let unknown = |error| {
        fail(
            255,
            format!("cannot get the exit code; the command may still run: {error:#}"),
        )
    };
    let exec = context
        .client
        .fetch(format!("{exec}/json"))
        .await
        .map_err(unknown)?;
    if may_be_cut && exec["Running"] == true {
        return Err(unknown(anyhow::anyhow!(
            "the connection to its node was lost"
        )));
    }
    match i32::try_from(exec.number("ExitCode")).unwrap_or(1) {
        0 => Ok(()),
        code => Err(silent(code)),
    }
}

/// Sets docker's exit codes: 127 if the command does not exist, 126 if it cannot be executed.
fn start_failed(error: anyhow::Error) -> anyhow::Error {
    let message = error.to_string();
    match error.downcast_ref::<ApiError>() {
        Some(_)
            if message.contains("executable file not found")
                || message.contains("no such file or directory") =>
        {
            fail(127, message)
        }
        Some(_) if message.contains("permission denied") || message.contains("is a directory") => {
            fail(126, message)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_dashes_before_the_command_are_dropped() {
        for line in ["web ls -- -l", "web -- ls -- -l"] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let (name, command) = split_target(&words);
            assert_eq!(name, "web");
            assert_eq!(command.join(" "), "ls -- -l");
        }
    }
}
