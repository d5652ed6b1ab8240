//! The container engine of one node: containers, exec, health checks, volumes, events and
//! checkpoints.
//!
//! [`Engine`] is the entry point. The daemon opens one engine and shares it between the HTTP API
//! and the agent, which runs the cluster's tasks.
//!
//! # The crates below
//!
//! The engine joins five crates:
//!
//! - [`shoal_image`](image) stores images, and provides the root file systems of containers as
//!   [snapshots](snapshot) of their layers.
//! - [`shoal_registry`](registry) pulls images from registries and pushes them.
//! - [`shoal_build`](builder) builds images, and runs the steps in containers of the engine.
//! - [`shoal_network`](network) creates a network namespace for each container, and connects the
//!   namespace to bridge and overlay networks.
//! - [`shoal_runtime`](runtime) builds the OCI specification, and runs each container below a
//!   [`shim`]: a small process that creates the container, writes its log, and keeps running when
//!   the daemon stops.
//!
//! All crates share [`shoal_model`](model), with Docker's JSON types, and `shoal_host`, with the engine's options.
//!
//! # Where to begin reading
//!
//! Follow a container from its creation to its exit:
//!
//! 1. `container/create.rs` checks the request, and stores the container as a record on disk.
//! 2. `container/start.rs` prepares the network and the root file system, and starts the container.
//! 3. `container/launch.rs` turns the record into the configuration of a shim.
//! 4. `container/lifecycle.rs` is the state machine that decides what follows an event, for example
//!    whether an exited container restarts.
//! 5. `container/end.rs` handles the exit.
//!
//! `container/restore.rs` finds the running containers again after a restart of the daemon.

pub(crate) mod apparmor;
pub mod builder;
pub mod cdi;
pub mod checkpoint;
pub mod cluster;
pub mod container;
pub mod engine;
pub mod events;
pub(crate) mod exec;
pub mod health;
pub(crate) mod hold;
pub mod metrics;
pub(crate) mod oom;
pub mod oom_score;
pub mod reserve;
pub mod shortage;
pub mod stats;
pub mod task_logs;
pub mod usage;
pub mod volume;

pub use engine::Engine;
pub use shoal_host::options::{self, EngineOptions};
pub use shoal_host::remap;
pub use shoal_image::{self as image, snapshot};
pub use shoal_model as model;
pub use shoal_network::{self as network, companion};
pub use shoal_registry as registry;
pub use shoal_runtime::{self as runtime, cgroup, logs, shim};
pub use shoal_sbom as sbom;
