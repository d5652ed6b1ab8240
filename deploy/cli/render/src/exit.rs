//! Exit codes and error messages of commands.

use std::fmt;

/// Exit code after Ctrl-C, as in a shell.
pub const INTERRUPTED: i32 = 130;

/// Failure of a command with its exit code. The program finds it inside an
/// [`anyhow::Error`].
#[derive(Debug)]
pub struct Exit {
    pub code: i32,
    /// Message for standard error. `None` prints nothing, for example when a container in the
    /// foreground exited with an error.
    pub message: Option<String>,
}

impl fmt::Display for Exit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => formatter.write_str(message),
            None => write!(formatter, "exit status {}", self.code),
        }
    }
}

impl std::error::Error for Exit {}

/// Returns an error that prints `message` and ends the process with `code`.
pub fn fail(code: i32, message: impl Into<String>) -> anyhow::Error {
    Exit {
        code,
        message: Some(message.into()),
    }
    .into()
}

/// Returns an error that ends the process with `code` and prints nothing.
pub fn silent(code: i32) -> anyhow::Error {
    Exit {
        code,
        message: None,
    }
    .into()
}

/// Returns whether an error ends the process without a message.
pub fn is_silent(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Exit>()
        .is_some_and(|exit| exit.message.is_none())
}

/// Collects the failures of a command that continues with its next argument after a failure, such
/// as `docker rm a b c`.
#[derive(Debug, Default)]
pub struct Failures(Vec<String>);

impl Failures {
    /// Returns the value if `result` is a success. Otherwise records the failure and returns
    /// `None`.
    pub fn keep<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.0.push(format!("{error:#}"));
                None
            }
        }
    }

    /// Returns all recorded failures as one error with exit code 1.
    pub fn finish(self) -> anyhow::Result<()> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(fail(1, self.0.join("\n")))
        }
    }
}

/// Adds a line to an error, unless the error ends the process without a message.
pub fn with_remark(error: anyhow::Error, remark: Option<String>) -> anyhow::Error {
    match remark {
        Some(remark) if !is_silent(&error) => fail(1, format!("{error:#}\n{remark}")),
        Some(_) | None => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_with_a_message_gets_a_remark() {
        let remarked = |error| with_remark(error, Some("why".to_owned()));
        assert_eq!(remarked(anyhow::anyhow!("no")).to_string(), "no\nwhy");
        assert!(is_silent(&remarked(silent(INTERRUPTED))));
    }
}
