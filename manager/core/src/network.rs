//! Addresses, ports, encryption, routes and their certificates.

pub mod allocator;
pub mod certificates;
pub mod encryption;
pub mod hosts;
pub mod routes;
