//! The state that all steps of one load share.

use std::collections::BTreeSet;

use crate::budget::Budget;
use crate::{Diagnostic, VariableUse};

#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) budget: Budget,
    pub(crate) warnings: BTreeSet<Diagnostic>,
    pub(crate) variables: Vec<VariableUse>,
    /// The variables that have had their warning.
    pub(crate) unset: BTreeSet<String>,
}
