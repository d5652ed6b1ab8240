//! Compose files: from their text to a typed [`Project`], and from a project to containers or a
//! stack. The crate does no I/O; the caller provides the files and the variables.
//!
//! Where to begin:
//! - `model/` declares every key of the Compose specification, with its type and its short form.
//! - `load.rs` lists the steps from the files to the project.
//! - `support.rs` reports the keys that a machine or a stack does not apply.
//!
//! ## The way of a Compose file
//! 1. The command line (`deploy/cli/src/commands/project.rs`) passes files and variables to `load.rs`, which merges and
//!    checks them. No daemon reads YAML.
//! 2. For one machine, `machine.rs` computes the requests and their difference from the existing containers, and
//!    `deploy/cli/src/commands/compose/converge.rs` sends them. Labels are the only state of a project.
//! 3. For a stack, `stack.rs` makes one `StackRequest` for `/shoal/v1/stacks`. The API converts its specs
//!    (`deploy/api/src/swarm/stacks.rs`).
//! 4. The leader rehearses the request on a copy of the store (`manager/core/src/control/stack.rs`). `stack plan` ends
//!    here. A deployment stores a new revision of the `Stack` (`proto/src/object/stack.rs`).
//! 5. The planner of stacks (`manager/core/src/services/stack.rs`) writes each service when its dependencies are ready.
//!    The client only watches.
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
