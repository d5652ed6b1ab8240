//! The shared types of a Shoal cluster: ids, specs, objects, task states, and the messages between
//! managers and agents.
//!
//! This crate contains only types. It reads no clock, generates no random numbers and performs no
//! I/O.

pub mod ailment;
pub mod alone;
pub mod assignment;
pub mod autoscale;
pub mod backup;
pub mod bandwidth;
pub mod boolean;
pub mod cause;
pub mod certificate;
pub mod cluster_network;
pub mod codec;
pub mod compact;
pub mod control;
pub mod csv;
pub mod dashboard;
pub mod duration;
pub mod encryption;
pub mod error;
pub mod extension;
pub mod flaw;
pub mod go_template;
pub mod host_network;
pub mod id;
pub mod image;
pub mod job;
pub mod level;
pub mod note;
pub mod object;
pub mod parts;
pub mod platform;
pub mod problem;
pub mod receiver;
pub mod requests;
pub mod rollout;
pub mod route;
pub mod size;
pub mod sparse;
pub mod spec;
pub mod stack;
pub mod subnets;
pub mod task_state;
pub mod template;
pub mod text;
pub mod time;
pub mod volume;
pub mod vulnerability;
mod wire_codec;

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
    assignment::AssignmentItem, backup::Protection, certificate::Certificate,
    control::ControlRequest, control::ControlResponse, image::KeptImage, image::Tag,
    object::Attachment, object::Cluster, object::Config, object::Endpoint, object::Network,
    object::Node, object::NodeDescription, object::NodeStatus, object::Secret, object::Service,
    object::Task, object::TaskStatus, object::UpdateStatus, object::Volume, problem::ProblemRecord,
    receiver::Receiver, rollout::FormerSpec, spec::ImagePolicy, spec::NodeSpec, spec::ServiceSpec,
    spec::TaskSpec, stack::Stack, stack::StackSpec, volume::VolumeReport,
}
