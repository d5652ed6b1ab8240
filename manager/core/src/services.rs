//! Turns services into tasks: checks of specs, revisions, orchestration, updates, jobs and stacks.

pub mod crowding;
pub mod decisions;
pub(crate) mod job;
pub(crate) mod orchestrator;
pub mod revision;
pub(crate) mod rollout;
pub mod stack;
pub mod timeline;
pub(crate) mod update;
pub mod validate;
