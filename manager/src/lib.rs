//! A Shoal manager: the replicated store, the certificate authority, and the service for agents.
//!
//! ## Where to begin
//! - A lost cluster is recovered: `manager/revive.rs` and `backup.rs`.
//! - A node loads an image from other nodes: `images/spread.rs`, and on the node `engine/registry/src/peers.rs`.
//! - A service names a tag that no registry knows: `images/tags.rs`. `manager/core/src/cluster/images.rs` plans copies
//!   of the image.
//!
//! ## Design notes
//! The store and the planners are in the crate `shoal-manager-core`, which performs no I/O. This
//! crate contains everything that waits, communicates or writes to disk.
//!
//! The parts of one manager share [`inner::Inner`]: the raft node ([`raft::node`]), the service for
//! other managers ([`manager::peer_service`]), requests ([`control`]), the CA ([`ca`]), sessions with agents
//! ([`dispatcher`]), and the loops of the leader ([`leader`], [`membership`]) with its [`duty`]s.
//! Agents do not import this crate; they connect to the cluster port.

pub mod backup;
pub mod ca;
mod control;
mod dispatcher;
pub mod duty;
mod handle;
mod images;
mod inner;
mod leader;
mod manager;
mod membership;
pub mod raft;
pub mod seal;
mod work_thread;

pub use handle::JoinInfo;
pub use handle::log_relay::NodeLogs;
pub use handle::store_watch::{Watch, Watched};
pub use images::advisories::MatchSoftware;
pub use images::logins::FindLogin;
pub use images::tags::LocalTags;
pub use inner::{Health, ManagerHandle, ManagerOptions};
pub use manager::level::RewriteFiles;
pub use manager::{BootstrapSpec, Manager};
pub use membership::MemberStatus;
pub use raft::pace::Timing;
