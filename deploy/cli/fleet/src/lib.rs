//! Work on several machines through ssh: [`add`], [`remove`], [`upgrade`] and [`import`]. The crate `shoal-provision`
//! makes the plans; this crate observes the machines, and carries the plans out. The flags belong to the command line.
//!
//! Each entry point returns a boxed future, so that its code is compiled here, beside the command line.

pub mod add;
mod board;
mod connect;
pub mod daemon;
pub mod import;
mod install;
pub mod members;
pub mod release;
pub mod remove;
pub mod selection;
pub mod upgrade;
