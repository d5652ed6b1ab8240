//! The client of image registries, which speaks the protocol of the OCI distribution
//! specification.
//!
//! - [`Registry`] in `registry.rs` is the entry point: it pulls and pushes images for the engine.
//! - `pull.rs` and `push.rs` are the two main operations. `find.rs` asks the servers what they have
//!   for a reference. `layers.rs` shares the downloads of
//!   layers, `download.rs` unpacks them, and
//!   `receive.rs` transfers their bytes.
//!   `remote.rs` gets images for builds, which do not add them to the node's list.
//!   `artifact.rs` transfers contents that are no images, such as caches of builds.
//!   `platform_list.rs` pushes lists of images for several platforms, and `web.rs` imports archives.
//!   `search.rs` searches for images, `verify.rs` repairs damaged ones, `scrub.rs` looks for them in
//!   the background, and `restore.rs` loads packed layers again.
//! - `client.rs` sends single requests to one repository. `auth.rs` obtains tokens for them,
//!   `helper.rs` asks other programs for credentials,
//!   `endpoint.rs` selects the servers, and `tls.rs` reads their certificates.
//! - `signatures.rs` reads and writes the signatures of images.
//! - [`upstream`] reads other registries for a registry that caches their images.
//! - [`peers`] exchanges images between the nodes of a cluster.
//!
//! ## Design notes
//! - No library for this protocol offers what users of Docker expect: mirrors, certificates for each
//!   registry, interrupted downloads that continue, and waiting when a registry asks for it. The
//!   HTTP client is reqwest. It follows no redirects, because `client.rs` must remove the
//!   credentials first.
//! - Credentials go only to the registry that they were saved for, and to the token service that it
//!   names. Mirrors never get them, and the target of a redirect only if `/v2/` leads there, too.
//! - Errors before the first message of a pull become errors of the request. Later errors are the
//!   last message of the stream.

pub mod artifact;
mod auth;
mod body;
mod challenge;
mod client;
pub mod credentials;
mod describe;
mod download;
mod endpoint;
mod error;
mod find;
mod helper;
mod hosts;
mod layers;
mod operation;
pub mod options;
mod own;
pub mod peers;
pub mod platform_list;
mod progress;
mod proof;
mod proxy;
mod pull;
mod push;
mod receive;
pub mod registry;
pub mod remote;
mod restore;
mod scope;
mod scrub;
pub mod search;
mod signatures;
mod tls;
mod upload;
pub mod upstream;
pub mod verify;
mod web;

pub use artifact::{Artifact, ArtifactUpload};
pub use credentials::Credentials;
pub use find::best as image_for;
pub use options::RegistryOptions;
pub use peers::{FindPeers, Peer, PeerGuard};
pub use platform_list::{ListRequest, ListedImage};
pub use registry::{Distribution, Login, PullRequest, PushRequest, Registry};
pub use remote::{FindRequest, Located, RemoteImage};
pub use restore::Restored;
pub use search::{SearchRequest, SearchResult};
pub use verify::VerifyRequest;
