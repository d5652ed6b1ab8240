//! The agent: keeps a session with one of the managers, runs the assigned tasks, and reports their
//! states.
//!
//! The agent uses the engine only through the [`executor::Executor`] trait. So the same agent can
//! run real containers, or simulated ones in a test with a thousand nodes.
//!
//! ```text
//!  manager ==stream==> session --set--> worker --desired--> task actor --> Controller (engine)
//!     ^                   |                                     |
//!     +----statuses-------+<------------- reporter <------------+
//! ```
//!
//! ## Where to begin
//! - A task runs: `task/life.rs` is the state machine that chooses the operations of its actor.
//! - The node restarts or boots tasks without a manager: `alone.rs` and `proto/src/object/task/alone.rs`.
//! - A volume is opened, closed or moved: `volumes.rs`.

pub mod agent;
pub mod alone;
pub mod assignments;
mod calls;
pub mod executor;
pub mod logins;
pub mod options;
pub mod reporter;
mod session;
pub mod session_info;
pub mod task;
pub mod volumes;
mod worker;

pub use agent::{Agent, AgentHandle};
pub use calls::images::ImageSender;
pub use calls::leaving::Wave;
pub use calls::roots::RootFollower;
pub use options::AgentOptions;
pub use session_info::SessionInfo;
