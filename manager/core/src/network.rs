//! Addresses, ports, encryption, routes and their certificates.

pub mod allocator;
pub mod certificates;
pub mod encryption;
pub mod hosts;
pub(crate) mod old;
pub mod routes;
