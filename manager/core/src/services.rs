//! Turns services into tasks: checks of specs, revisions, orchestration, updates, jobs and stacks.
//!
//! ## Where to begin
//! - A service is updated or scaled: `services/rollout.rs` chooses the slots, and `slot/source.rs` the spec of a task
//!   that no update creates.
//! - The load promotes a canary, or scales a service: `services/decisions.rs`, driven by
//!   `manager/src/duty/decisions.rs`.
//! - A job runs, at once or by its schedule: `services/job.rs` and `services/job/overlap.rs`.
//! - A stack is deployed: `services/stack.rs`. It is removed or pruned: `services/stack/removal.rs` and
//!   `slot/reaper.rs`.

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
