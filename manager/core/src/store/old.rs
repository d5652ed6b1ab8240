//! The parts of the store that only older releases need.

pub(super) mod fields;
pub(super) mod first_release;
pub(super) mod former_homes;
pub(super) mod homes;
pub(super) mod inert;
mod migrate;
