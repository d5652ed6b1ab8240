//! The failures of a pass.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the copy was cancelled")]
    Cancelled,
    #[error("lost the connection of the copy")]
    Connection(#[source] io::Error),
    #[error("the other side of the copy sent {0}")]
    Protocol(&'static str),
    #[error("the source failed: {0}")]
    Sender(String),
    #[error("cannot {action} {path:?}")]
    File {
        action: &'static str,
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("cannot keep the lists of the copy on the target's disk")]
    State(#[source] io::Error),
    #[error("cannot flush the disk")]
    Flush(#[source] io::Error),
    #[error(
        "not enough space on the target: the copy needs at least {needed} {unit}, and of {free} free {unit}, \
         {reserve} stay in reserve; free some space there"
    )]
    Space {
        unit: &'static str,
        needed: u64,
        free: u64,
        reserve: u64,
    },
    #[error("{0:?} changed during the last pass: stop the program that writes to it")]
    Changed(String),
    #[error(
        "the copy differs from its source after the last pass: check that no program writes to the copy, and \
         that its file system keeps modes, links and attributes"
    )]
    Differs,
    #[error("the cryptographic library cannot hash blocks")]
    Hash(#[from] aws_lc_rs::error::Unspecified),
}

impl Error {
    /// Returns whether another pass may succeed without the help of a user.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Connection(_))
    }

    /// Returns whether a thread may have got this error only because another part of the pass had failed.
    pub(crate) fn is_consequence(&self) -> bool {
        matches!(self, Self::Cancelled | Self::Connection(_))
    }
}

pub(crate) const UNEXPECTED: Error = Error::Protocol("an unexpected message");

/// Returns a path for messages. Only the end of a long path remains.
pub(crate) fn shown(path: &[u8]) -> String {
    match path.len().checked_sub(300) {
        Some(start) => format!("...{}", String::from_utf8_lossy(&path[start..])),
        None if path.is_empty() => ".".to_owned(),
        None => String::from_utf8_lossy(path).into_owned(),
    }
}

pub(crate) trait Context<T> {
    /// Adds the failed action and its file to an error.
    fn cannot(self, action: &'static str, path: &[u8]) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn cannot(self, action: &'static str, path: &[u8]) -> Result<T, Error> {
        self.map_err(|source| Error::File {
            action,
            path: shown(path),
            source: source.into(),
        })
    }
}
