//! [`BuildError`], the error of a build, which can name its step and the lines of the Dockerfile.

use std::sync::Arc;

use shoal_buildkit::pb;
use shoal_image::Digest;
use shoal_proto::error::{ErrorKind, Failure};

use crate::Tree;

mod status;

pub(crate) use status::detail;
pub use status::{Origin, from_rpc, to_rpc};

/// Lines of a source file that caused an error.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceLocation {
    /// Name and text of the file.
    pub info: pb::SourceInfo,
    pub ranges: Vec<pb::Range>,
}

/// The files of a step that failed, with which a debugger can enter it.
#[derive(Debug, Clone)]
pub struct FailedStep {
    pub op: pb::Op,
    /// The result of each input, in the order of the step.
    pub inputs: Vec<Tree>,
    /// The files of each mount with the changes of the failed process; `None` for mounts that are no tree.
    pub mounts: Vec<Option<Tree>>,
}

/// Error of a build.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{failure}")]
pub struct BuildError {
    pub failure: Failure,
    /// Exit status of the process that failed.
    pub exit_code: Option<i32>,
    /// The error as another frontend has sent it. Clients get it unchanged.
    pub origin: Option<Origin>,
    /// The step that failed.
    pub vertex: Option<Digest>,
    pub locations: Vec<SourceLocation>,
    /// Whether the client ended the build.
    pub is_cancelled: bool,
    pub failed_step: Option<Arc<FailedStep>>,
}

impl BuildError {
    pub fn invalid(message: impl Into<String>) -> Self {
        Failure::invalid(message).into()
    }

    pub fn unsupported(message: impl Into<String>) -> Self {
        Failure::new(ErrorKind::NotImplemented, message).into()
    }

    pub fn cancelled() -> Self {
        Self {
            is_cancelled: true,
            ..Failure::unavailable("the build was cancelled").into()
        }
    }

    /// Names the step that failed, if no inner error has done so.
    #[must_use]
    pub fn at(mut self, vertex: Digest) -> Self {
        self.vertex.get_or_insert(vertex);
        self
    }

    /// Adds text in front of the message.
    #[must_use]
    pub fn context(mut self, what: &str) -> Self {
        self.failure.message = format!("{what}: {}", self.failure.message);
        self
    }
}

impl From<Failure> for BuildError {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            exit_code: None,
            origin: None,
            vertex: None,
            locations: Vec::new(),
            is_cancelled: false,
            failed_step: None,
        }
    }
}

impl From<std::io::Error> for BuildError {
    fn from(error: std::io::Error) -> Self {
        Failure::internal(&error).into()
    }
}
