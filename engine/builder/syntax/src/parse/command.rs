//! Commands: a JSON list, or text for the shell.

use super::words;
use crate::ast::Command;

/// Parses the command of `RUN`. A list that is not JSON would be a text for the shell, which cannot run it.
pub(super) fn run(text: &str) -> Result<Command, String> {
    let command = parse(text)?;
    if matches!(&command, Command::Shell(text) if is_broken_list(text)) {
        return Err(words::list_error(text));
    }
    Ok(command)
}

/// Returns whether a text for the shell was meant as a list. `[ "a" = "b" ]` is a command.
#[must_use]
pub fn is_broken_list(text: &str) -> bool {
    text.starts_with("[\"") || text.starts_with("['")
}

/// Parses the command of `CMD`, `ENTRYPOINT` and `HEALTHCHECK`, which a container need not run.
pub(super) fn parse(text: &str) -> Result<Command, String> {
    match words::list(text) {
        Some(words) => words.map(Command::List),
        None => Ok(Command::Shell(text.to_owned())),
    }
}
