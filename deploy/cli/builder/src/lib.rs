//! The client side of builds: `shoal build`.
//!
//! A build is a conversation in two directions. [`connection`] opens gRPC to the daemon, and [`session`] a second
//! connection on which the daemon asks this client for files, secrets and credentials.
//!
//! - [`request`] is one build, as the protocol describes it. It is made without side effects.
//! - [`run`] sends the build and waits for the result.
//! - [`history`] reads the daemon's record of a finished build.
//! - [`failure`] explains why a build has failed.
//! - [`progress`] shows the steps of a build, and [`debug`] enters a failed one.
//!
//! The flags of the command line are read elsewhere.

pub mod connection;
pub mod debug;
pub mod failure;
pub mod history;
pub mod progress;
pub mod request;
pub mod run;
pub mod session;
pub mod special_file;

pub use shoal_buildkit::control::StatusResponse;

pub use shoal_syntax::ignore::Ignore;
pub use shoal_syntax::is_archive;
