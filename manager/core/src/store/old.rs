//! The parts of the store that only older releases need. [`requests`] and [`specs`] refuse what the level of the
//! cluster lacks, so that no handler has to ask.

pub(super) mod fields;
pub(super) mod first_release;
pub(super) mod former_homes;
pub(super) mod homes;
pub(super) mod inert;
mod migrate;
pub mod requests;
pub mod specs;
