//! The language of Dockerfiles and ignore files. The crate only computes.
//!
//! - `parse` reads a file into the instructions of [`ast`]. `text` decodes what editors save.
//! - `expand` replaces variables, and `values` reads ports, durations and signals.
//! - `ignore` applies `.dockerignore`. `glob` matches its wildcards and those of `COPY`.

mod archive;
pub mod ast;
pub mod expand;
pub mod glob;
pub mod ignore;
pub mod parse;
pub mod text;
pub mod values;

use shoal_buildkit::pb;

/// Error in a Dockerfile, or in what it needs.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub message: String,
    /// Lines that caused it; empty if none did.
    pub ranges: Vec<pb::Range>,
}

impl Error {
    /// An error without a place in the file.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ranges: Vec::new(),
        }
    }

    /// Names the lines that caused the error, if no inner error has done so.
    #[must_use]
    pub fn at(mut self, (first, last): (u32, u32)) -> Self {
        if self.ranges.is_empty() {
            self.ranges.push(range(first, last));
        }
        self
    }
}

/// Whole lines, counted from 1.
#[must_use]
pub fn range(first: u32, last: u32) -> pb::Range {
    let position = |line: u32| pb::Position {
        line: line.try_into().unwrap_or(i32::MAX),
        character: 0,
    };
    pb::Range {
        start: Some(position(first)),
        end: Some(position(last)),
    }
}

/// Settings of property tests: the same cases in every run.
#[cfg(test)]
fn quick() -> proptest::test_runner::Config {
    proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(7),
        failure_persistence: None,
        ..Default::default()
    }
}
pub use archive::is_archive;
