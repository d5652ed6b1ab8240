//! A registry: the server of the OCI distribution specification 1.1.
//!
//! - [`Server`] in `server.rs` is the entry point. It answers the requests on a connection.
//! - `route.rs` reads what a request asks for, and `access.rs` decides who may do it.
//! - `blobs.rs`, `upload.rs`, `manifests.rs` and `lists.rs` answer the requests.
//! - `quota.rs` limits the size of all content, and `pushes.rs` knows which content belongs to a push that
//!   has not ended.
//! - `body.rs` reads what a refused client still sends, so that the client sees the answer.
//! - `cache.rs` serves copies of images of other registries.
//! - `index.rs` is the database of repositories, and `collect.rs` deletes what none of them needs.
//!   `evict.rs` chooses the copies that make room for others.
//!
//! ## Design notes
//! - Content is stored once for all repositories, in the same content store as the images of a node.
//!   The database says which repository has which content, and a client can read only the content of
//!   repositories that it may read.
//! - A push is answered when it is on disk. A manifest is accepted only if the repository has all
//!   content that it names.
//! - Links to other pages are relative, so they also work behind a proxy that adds TLS.

mod access;
mod blobs;
mod body;
mod cache;
mod collect;
mod digest;
mod evict;
mod index;
mod lists;
mod manifests;
mod pushes;
mod quota;
mod reply;
mod route;
mod server;
mod upload;

pub use access::{AccessError, AccessFiles};
pub use cache::CacheOptions;
pub use server::{OpenError, Server, ServerOptions};
