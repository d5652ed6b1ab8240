//! Results of steps that lie outside of this node: in registries, in folders of the client, and in images.
//!
//! A build reads them (`--cache-from`) through [`ImportedCaches`], and writes them (`--cache-to`) with
//! [`export`]. [`options`] reads what the client wants, [`format`] is the form of the lists, and
//! [`crate::content_provider`] transfers the contents.
//!
//! ## Design notes
//! - The lists have BuildKit's format, so that BuildKit reads them without an error. Their keys are those of this
//!   builder (`cache/key.rs`), because BuildKit computes its own from the bytes of its internal messages, which
//!   change between its versions. Keys of one builder never match those of the other: a cache of BuildKit
//!   spares no step here, and the other way round.
//! - What BuildKit has no fields for lies in the field `shoal` of a record: further keys of the result, and empty
//!   layers, which images leave out.
//! - A result is known by the digests and times of its layers. Steps behind it are therefore found
//!   without its files, which are only loaded if a step runs that reads them, or if they belong to
//!   the result of the build.
//! - A list contains digests only: no commands, arguments or secrets.

mod assemble;
mod export;
pub(crate) mod format;
mod import;
pub mod options;
#[cfg(test)]
mod tests;

pub(crate) use export::{export, inline};
pub(crate) use import::Hit;
pub use import::ImportedCaches;
