//! Errors of network operations inside this crate. [`crate::NetworkController`] converts them to
//! [`Failure`].

use std::io;

use shoal_engine_sys::netlink::NetlinkError;
use shoal_proto::error::{ErrorKind, Failure};

use super::rules::firewalld::FirewalldError;

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The request is invalid or cannot be fulfilled. The message is meant for the user.
    #[error("{0}")]
    Refused(#[from] Failure),
    /// The kernel rejected a netlink request.
    #[error("the kernel refused to {}", .0.what)]
    Kernel(#[from] NetlinkError),
    /// The links of networks could not be put into a zone of firewalld.
    #[error("cannot let containers pass firewalld")]
    Firewalld(#[from] FirewalldError),
    /// An I/O operation failed.
    #[error("cannot {what}")]
    Io {
        /// The attempted operation, with the path or name. Completes the sentence "cannot …".
        what: String,
        #[source]
        source: io::Error,
    },
    /// Some steps of a teardown failed. The remaining steps were completed.
    #[error("{}", .0.join("; "))]
    Several(Vec<String>),
}

pub(super) type Result<T, E = NetworkError> = std::result::Result<T, E>;

impl NetworkError {
    /// Returns a function that adds the attempted operation to an I/O error.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

impl From<NetworkError> for Failure {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::Refused(failure) => failure,
            NetworkError::Kernel(error) => {
                let why = if error.message.is_empty() {
                    String::new()
                } else {
                    format!(" ({})", error.message)
                };

                Self::new(
                    ErrorKind::Internal,
                    format!(
                        "the kernel refused to {}{why}: {}",
                        error.what, error.source
                    ),
                )
            }
            other => Self::internal(&other),
        }
    }
}

/// Collects the errors of a teardown, which continues after each error.
#[derive(Debug, Default)]
pub(super) struct Collected(Vec<String>);

impl Collected {
    /// Stores the error of a failed step.
    pub(super) fn note<T, E: Into<NetworkError>>(&mut self, result: std::result::Result<T, E>) {
        if let Err(error) = result {
            self.0.push(Failure::from(error.into()).message);
        }
    }

    /// Combines all stored errors into a single error. Returns `Ok` if no error was stored.
    pub(super) fn finish(self) -> Result<()> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(NetworkError::Several(self.0))
        }
    }
}

/// Returns the error for a link that disappeared right after its creation.
pub(crate) fn vanished(name: &str) -> NetworkError {
    NetworkError::io(format!("find link {name} right after creating it"))(
        std::io::ErrorKind::NotFound.into(),
    )
}
