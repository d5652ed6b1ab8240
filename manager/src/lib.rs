//! A Shoal manager: the replicated store, the certificate authority, and the service for agents.
//!
//! ## Where to begin
//! - A lost cluster is recovered: `revive.rs` and `backup.rs`.
//! - A node loads an image from other nodes: `spread.rs`, and on the node `engine/registry/src/peers.rs`.
//! - A service names a tag that no registry knows: `tags.rs`. `manager/core/src/cluster/images.rs` plans copies of the
//!   image.
//!
//! ## Design notes
//! The store and the planners are in the crate `shoal-manager-core`, which performs no I/O. This
//! crate contains everything that waits, communicates or writes to disk.
//!
//! The parts of one manager share [`inner::Inner`]: the raft node ([`raft::node`]), the service for
//! other managers ([`peer_service`]), requests ([`control`]), the CA ([`ca`]), sessions with agents
//! ([`dispatcher`]), and the loops of the leader ([`leader`], [`membership`]) with its [`duty`]s.
//! Agents do not import this crate; they connect to the cluster port.

mod advisories;
mod agreement;
mod announce;
mod autolock;
pub mod backup;
pub mod ca;
mod confirm;
mod control;
mod copies;
mod dispatcher;
mod docker_swarm;
pub mod duty;
mod handle;
mod incidents;
mod inner;
mod leader;
mod level;
mod log_relay;
mod logins;
mod lost_nodes;
mod manager;
mod member_file;
mod membership;
mod memory;
mod peer_service;
mod peers;
pub mod raft;
mod revive;
pub mod seal;
mod spread;
mod stream_relay;
mod tags;
mod watch;
mod work_thread;

pub use advisories::MatchSoftware;
pub use handle::JoinInfo;
pub use inner::{Health, ManagerHandle, ManagerOptions};
pub use level::RewriteFiles;
pub use log_relay::NodeLogs;
pub use logins::FindLogin;
pub use manager::{BootstrapSpec, Manager};
pub use membership::MemberStatus;
pub use raft::pace::Timing;
pub use tags::LocalTags;
pub use watch::{Watch, Watched};
