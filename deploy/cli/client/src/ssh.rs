//! Other machines, reached through the system's `ssh` program.

mod greeting;
pub mod login;
pub mod remote;
pub mod session;
mod sharing;
pub mod shell;
