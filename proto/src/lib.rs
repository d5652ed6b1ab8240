//! The shared types of a Shoal cluster: ids, specs, objects, task states, and the messages between
//! managers and agents.
//!
//! This crate contains only types. It reads no clock, generates no random numbers and performs no
//! I/O.

pub mod assignment;
pub mod codec;
pub mod control;
pub mod error;
pub mod extension;
pub mod flaw;
pub mod id;
pub mod level;
pub mod network;
pub mod object;
pub mod spec;
pub mod syntax;
pub mod time;
pub mod volume;

/// Messages and services of the cluster port, generated from `proto/shoal.proto`.
#[allow(
    missing_docs,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated; the .proto file carries the documentation"
)]
pub mod wire {
    tonic::include_proto!("shoal.v1");
}

// The large types, whose codec is compiled once; see `codec/shared.rs`.
shared_codec! {
    assignment::AssignmentItem, object::backup::Protection, object::certificate::Certificate,
    control::ControlRequest, control::ControlResponse, object::image::KeptImage, object::image::Tag,
    object::Attachment, object::Cluster, object::Config, object::Endpoint, object::Network,
    object::Node, object::NodeDescription, object::NodeStatus, object::Secret, object::Service,
    object::Task, object::TaskStatus, object::UpdateStatus, object::Volume,
    object::problem::ProblemRecord, object::problem::receiver::Receiver,
    object::rollout::FormerSpec, spec::ImagePolicy, spec::NodeSpec, spec::ServiceSpec,
    spec::TaskSpec, object::stack::Stack, object::stack::StackSpec, volume::VolumeReport,
}
