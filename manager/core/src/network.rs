//! Addresses, ports, encryption, routes and their certificates.
//!
//! ## Where to begin
//! - A network is full: `network/allocator/growth.rs` and `scheduler/reclaim.rs`.
//! - A network is encrypted: `network/encryption.rs`, and on the node `engine/network/src/overlay/tunnel.rs`.
//! - A host gets or renews its certificate: `network/certificates.rs`, driven by `manager/src/duty/certificates.rs`.

pub mod allocator;
pub mod certificates;
pub mod encryption;
pub mod hosts;
pub mod routes;
