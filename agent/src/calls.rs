//! The calls that the rest of the node makes through the handle of the agent.

mod alone;
mod attachments;
pub(crate) mod images;
pub(crate) mod leaving;
mod questions;
pub(crate) mod roots;
mod volumes;
