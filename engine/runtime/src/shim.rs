//! The shim: a small process per container that keeps running when the daemon stops.
//!
//! The daemon starts `<program> shim run --dir <exec-root>/shim/<id>`. The shim creates the
//! container with the built-in runtime, or by running an OCI runtime binary. It holds the
//! container's standard streams, writes the container's log, answers requests on `shim.sock`, and
//! stores the exit status in `exit.json`. An exec gets a shim process of its own, started with
//! `shim exec`.
//!
//! ## Design notes
//! - The shim never starts a thread, because the built-in runtime forks and continues with Rust
//!   code in the child process. This is only sound when no other thread can hold a lock.
//! - The child process that becomes the container's init sets the container up. The memory needed
//!   for parsing and set-up therefore never belongs to the shim.
//! - Each daemon has one zygote: a shim process that is loaded and linked, and waits. New shims are
//!   forked from the zygote. A fork takes a tenth of the time of executing the program, and the
//!   forked shims share the memory pages that linking has changed. The zygote exits with its
//!   daemon.
//! - In `non-blocking` mode, a separate process writes the log file (`logs/writer`), because a
//!   write may wait for a slow disk.
//! - An OCI hook may run forever. While a hook runs, the shim therefore watches for a cancelled
//!   start and for a request to kill the container.
//! - The daemon's first connection to a shim is a socket pair, passed as file descriptor 0. So the
//!   daemon need not poll until `shim.sock` appears.
//! - The shim uses no abstract Unix sockets, because these have no file permissions. `shim.sock`
//!   lies in a directory that only root can enter.
//! - The shim starts before any thread exists, and fails closed: a security setting that cannot be applied is an error.

pub mod client;
pub mod config;
mod entry;
pub mod freezer;
pub(crate) mod init;
pub mod protocol;
mod server;
mod warnings;
mod zygote;

pub use entry::main;
pub use init::init_main;
pub use warnings::Warnings;
pub(crate) use warnings::{say, warn};
