//! The builder: `docker build`, `docker buildx build` and `docker compose build`.
//!
//! Begin with [`Builder`] in `builder.rs`. A build takes this way:
//!
//! 1. A client calls [`control`], or the route for archives ([`classic`]). Its [`session`] gives the builder
//!    files, secrets and credentials. [`run`] leads the build through the next steps.
//! 2. [`frontend`] turns the Dockerfile into a graph of steps (LLB). Clients and other frontends can also
//!    send graphs through [`gateway`].
//! 3. [`solver`] finds the result of each step in the [`cache`], or performs it ([`operation`]).
//! 4. [`export`] turns the result into an image, an archive or files of the client, with the statements of
//!    [`attest`] about it.
//!
//! ## Design notes
//! - The result of a step is a [`Tree`]: a stack of layers of the image store. Equal files are therefore one
//!   layer, and an image of the result needs no further packing.
//! - Processes run through the trait [`Worker`], which the engine implements.

mod attest;
pub mod builder;
pub mod cache;
pub mod classic;
mod content_provider;
pub mod control;
pub mod error;
pub mod export;
pub mod frontend;
pub mod gateway;
pub mod history;
pub mod job;
pub mod operation;
mod options;
pub mod progress;
mod redact;
pub mod remote_cache;
pub mod run;
pub mod session;
pub mod software;
pub mod solver;
mod statement;
pub mod tree;
pub mod worker;

pub use builder::{Builder, Services};
pub use error::BuildError;
pub use job::Job;
pub use options::BuilderOptions;
pub use tree::{Folder, Tree};
pub use worker::Worker;
