//! Notations that users write: booleans, sizes, durations, lists, templates and text files.

pub mod boolean;
pub mod csv;
pub mod duration;
pub mod go_template;
pub mod platform;
pub mod size;
pub mod text;
