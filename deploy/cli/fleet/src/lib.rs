//! Work on several machines through ssh: [`add`], [`remove`], [`upgrade`] and [`import`]. The crate `shoal-provision`
//! makes the plans; this crate observes the machines, and carries the plans out. The flags belong to the command line.
//!
//! Each entry point returns a boxed future, so that its code is compiled here, beside the command line.
//!
//! ## Where to begin
//! - A machine is added, or the cluster is upgraded: `add.rs` or `upgrade.rs`, and on the machine
//!   `deploy/src/machine_step.rs`.
//! - A Docker swarm is imported: `deploy/provision/src/import.rs` plans, `import.rs` acts, and
//!   `manager/core/src/control/import.rs` creates the services.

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
