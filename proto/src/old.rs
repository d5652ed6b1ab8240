//! The formats and rules that only older releases need.

pub mod packed;
pub mod settings;
