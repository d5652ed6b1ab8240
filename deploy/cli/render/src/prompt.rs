//! Questions to the user.

use std::io::BufRead as _;

use anyhow::Context as _;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

use crate::output;
use crate::terminal::{stdin_chunks, stdin_is_terminal};

/// Turns off the echo of typed keys until the value is dropped.
struct Hidden {
    before: Termios,
}

impl Hidden {
    fn enter() -> anyhow::Result<Self> {
        let stdin = std::io::stdin();
        let before = tcgetattr(&stdin).context("cannot read the terminal's settings")?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Now, &hidden)
            .context("cannot turn off the terminal's echo")?;
        Ok(Self { before })
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        // Ignore errors, because restoring fails only if the terminal was closed.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Asks questions on the terminal. Dropping a pending question restores the terminal.
#[derive(Default)]
pub struct Prompt {
    /// Typed lines. A terminal returns one line for each read.
    lines: Option<mpsc::Receiver<bytes::Bytes>>,
}

impl Prompt {
    /// Prints a question and returns the answer without the line end. The end of the input is an
    /// empty answer.
    pub async fn ask(&mut self, question: &str) -> anyhow::Result<String> {
        output::text(question)?;
        let lines = self.lines.get_or_insert_with(stdin_chunks);
        let line = lines.recv().await.unwrap_or_default();
        let line = std::str::from_utf8(&line).context("the answer is not UTF-8")?;
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Like [`Prompt::ask`], but the terminal does not show the answer.
    pub async fn ask_hidden(&mut self, question: &str) -> anyhow::Result<String> {
        let hidden = Hidden::enter()?;
        let answer = self.ask(question).await;
        drop(hidden);
        // The terminal has not shown the user's line end either.
        output::line("")?;
        answer
    }
}

/// Reads one line, which a terminal asks for and does not show. Unlike a [`Prompt`], it leaves later lines to others.
pub fn read_secret(question: &str) -> anyhow::Result<String> {
    let hidden = stdin_is_terminal().then(Hidden::enter).transpose()?;
    if hidden.is_some() {
        output::text(question)?;
    }
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .context("cannot read standard input")?;
    if hidden.is_some() {
        output::line("")?;
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Prints `warning` and asks for confirmation. Returns whether the user answered `y`.
pub fn confirm(warning: &str) -> anyhow::Result<bool> {
    confirm_text(&format!("WARNING! {warning}\n"))
}

/// Prints `warning` without the prefix `WARNING!` and asks for confirmation. Returns whether the
/// user answered `y`.
pub fn confirm_text(warning: &str) -> anyhow::Result<bool> {
    output::text(format!(
        "{warning}Are you sure you want to continue? [y/N] "
    ))?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim().eq_ignore_ascii_case("y"))
}
