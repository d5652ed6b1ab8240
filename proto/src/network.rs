//! The settings of networks and routes, which specs, objects and assignments share.

pub mod bandwidth;
pub mod encryption;
pub mod requests;
pub mod route;
pub mod subnets;
