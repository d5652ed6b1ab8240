//! The messages and services of BuildKit's protocol, which build clients speak with the daemon.
//!
//! [`pb`] is the build graph (LLB). [`control`] and [`gateway`] are services of the daemon, and the other
//! modules with services are those of a client's session, which the daemon calls.

mod json;

// Generated code has no documentation, and large enums.
#[allow(
    missing_docs,
    clippy::all,
    clippy::too_many_lines,
    clippy::pedantic,
    unreachable_pub
)]
mod messages {
    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

pub use messages::containerd::services::content::v1 as content;
pub use messages::errdefs;
pub use messages::fsutil::types as fsutil;
pub use messages::google::rpc;
pub use messages::moby::buildkit::secrets::v1 as secrets;
pub use messages::moby::buildkit::v1 as control;
pub use messages::moby::buildkit::v1::{apicaps, frontend as gateway, sourcepolicy, types};
pub use messages::moby::exporter::v1 as exporter;
pub use messages::moby::filesync::v1 as filesync;
pub use messages::moby::sshforward::v1 as ssh;
pub use messages::moby::upload::v1 as upload;
pub use messages::pb;
pub use messages::stack;

/// Key of the ID of a built image in the answer of an exporter.
pub const IMAGE_ID: &str = "containerimage.config.digest";
/// Key of the digest of the image's manifest or index in the answer of an exporter.
pub const IMAGE_DIGEST: &str = "containerimage.digest";
