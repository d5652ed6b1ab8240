//! Other machines, reached through the system's `ssh` program.

pub mod login;
pub mod remote;
pub mod shell;
