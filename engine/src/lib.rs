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
//! `shoal_image`, `shoal_network` and `shoal_runtime` do not import each other, so they compile side by side.
//! `shoal_registry` builds on `shoal_image`, and `shoal_build` on both. `tests/src/manifests.rs` checks this.
//!
//! # Where to begin reading
//!
//! Follow a container from its creation to its exit:
//!
//! 1. `container/operations/create.rs` checks the request, and stores the container as a record on disk.
//! 2. `container/operations/start.rs` prepares the network and the root file system, and starts the container.
//! 3. `container/launch.rs` turns the record into the configuration of a shim.
//! 4. `container/lifecycle.rs` is the state machine that decides what follows an event, for example
//!    whether an exited container restarts.
//! 5. `container/operations/end.rs` handles the exit.
//!
//! `container/operations/restore.rs` finds the running containers again after a restart of the daemon.
//!
//! Other topics begin in these files:
//!
//! - A plain container starts again, or Compose replaces it: `container/network/former.rs`,
//!   `container/operations/sidecars.rs` and `container/launch/own_files.rs`.
//! - A container mounts the volume of a plugin: `volume/drivers.rs` and `volume/plugin_volume.rs`.
//! - A container mounts Docker's socket or data folder: `container/mounts/docker_paths.rs` and
//!   `container/archive/file_access/socket_mounts.rs`.
//! - A build, which needs no manager, runs its steps: `builder.rs`.
//!
//! # The types on the way to a process
//!
//! 1. `CreateRequest` (`engine/model/src/container.rs`) is the API's JSON for a container.
//! 2. `Record` (`container/record.rs`) is the stored container: the request merged with the image's configuration and
//!    the defaults. That of a build step is never stored.
//! 3. `RootfsMount` (`engine/host/src/rootfs.rs`) has the layers and folders of the root file system.
//! 4. `SpecInput` (`engine/runtime/src/spec.rs`) is the container with users, volumes and namespaces resolved. At each
//!    start, it is built and turned into a `BuiltSpec`: the OCI specification and the compiled seccomp filter.
//! 5. `ShimConfig` (`engine/runtime/src/shim/config.rs`) is the shim's other input: runtime, streams, log and cgroup.
//! 6. The trait `Runtime` (`engine/runtime/src/runtime.rs`) starts the process, with the built-in runtime or a binary
//!    such as runc.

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
