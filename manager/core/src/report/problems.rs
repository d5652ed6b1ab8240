//! The list of problems, which `shoal problems`, the metrics, the dashboard and the messages to receivers show.
//!
//! ## Design notes
//! The list is a view of the [troubles](super::trouble). Only the course of a problem is stored, in the [`ledger`]: its
//! start, its message and its mute.

pub mod ledger;
pub mod receivers;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use shoal_proto::object::problem::Problem;
use shoal_proto::time::Timestamp;

pub use super::trouble::Outside;
use super::trouble::{self, LONGEST_NAME, Trouble, is_name};
use crate::store::Store;

/// Returns the present problems, each once. The bad ones come first.
pub fn find(store: &Store, outside: &Outside, now: Timestamp) -> Vec<Problem> {
    let troubles = trouble::find(store, outside, now);
    let groups = troubles.chunk_by(Trouble::is_same_problem);
    let mut all = Vec::from_iter(groups.map(|group| group[0].problem()));
    all.sort_by_key(|one| Reverse(one.is_bad));
    all
}
