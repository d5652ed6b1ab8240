//! Creates and runs the containers of one machine.
//!
//! The daemon uses this crate in three steps:
//!
//! 1. [`spec::build`] turns the description of a container ([`spec::SpecInput`]) into an OCI
//!    runtime specification and a compiled system call filter.
//! 2. [`shim::client::Shim::spawn`] starts a shim: one small process per container, which outlives
//!    the daemon. The shim creates the container, holds its standard streams, writes its log and
//!    records its exit status.
//! 3. The methods of [`shim::client::Shim`] start the container, attach to it, send signals to it
//!    and wait for its exit. `Shim::spawn_exec` runs one more process in a running container.
//!
//! In the shim, an implementation of the trait `Runtime` makes the container's processes:
//!
//! | type | module | used for |
//! |---|---|---|
//! | `Builtin` | `builtin` | containers of the built-in runtime |
//! | `BuiltinExec` | `exec` | execs in containers of the built-in runtime |
//! | `Restored` | `restored` | containers of the built-in runtime that start from a checkpoint |
//! | `Binary`, `BinaryExec` | `binary` | containers and execs of an OCI runtime binary such as runc |
//!
//! To learn how a container is created, read `runtime` first, then `builtin` and `builtin::child`.
//! The tests in `tests/runtime` create real containers with the built-in runtime and with runc and
//! expect the same behaviour of both.

// Translation of a container's options to an OCI specification.
pub mod capabilities;
pub mod seccomp;
pub mod spec;
pub mod user;

// The shim, which is a process beside each container, and the logs that it writes.
pub mod logs;
pub mod shim;

// The trait `Runtime` and its implementations.
mod binary;
mod builtin;
mod exec;
mod restored;
mod runtime;

// Code that several runtimes share.
mod bundle;
mod cancellation;
pub mod cgroup;
mod confine;
mod creator;
pub mod criu;
mod hooks;
mod launch;
mod rootfs;

pub(crate) use binary::STATE_DIRECTORY;
pub(crate) use cancellation::Cancellation;
pub(crate) use hooks::LastHook;
pub(crate) use runtime::{ChildStreams, Runtime, for_container, for_exec};
