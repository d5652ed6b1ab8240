//! Compose files: from their text to a typed [`Project`], and from a project to containers or a
//! stack. The crate does no I/O; the caller provides the files and the variables.
//!
//! Where to begin:
//! - `model/` declares every key of the Compose specification, with its type and its short form.
//! - `load.rs` lists the steps from the files to the project.
//! - `support.rs` reports the keys that a machine or a stack does not apply.
//!
//! ## Design notes
//! - The authority is `docker compose config` 2.40. Where the specification and that program
//!   disagree, the reader follows the program, because people have tested their files with it.
//! - Every value keeps its file, line and column through all steps. An error about a merged
//!   project therefore points into the file that caused it.
//! - One declaration of a key gives its field, its validation, its rule for merging and its form
//!   in the output (`shape.rs`), so these cannot drift apart.

mod budget;
mod canonical;
mod diagnostic;
mod dotenv;
mod interpolate;
mod load;
pub mod machine;
mod merge;
pub mod model;
mod node;
mod options;
mod paths;
mod project;
mod render;
mod report;
mod shape;
mod short;
pub mod stack;
mod support;
mod text;
mod units;
mod yaml;

pub use diagnostic::{Diagnostic, Position};
pub use dotenv::env_value;
pub use load::load;
pub use options::{Files, Options, Skip};
pub use project::{Project, VariableUse};
pub use support::{Support, Target};
pub use units::nanoseconds;
