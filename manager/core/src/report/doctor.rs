//! The troubles as findings of `shoal doctor`. The crate `shoal-doctor` adds its checks of hosts and settings.

use std::collections::BTreeSet;

use super::health::Urgency;
use super::trouble::Trouble;

pub(super) const COMMAND: &str = "shoal doctor";

#[derive(Debug, Clone, Copy)]
pub struct Check {
    pub(super) id: &'static str,
    /// Equal for all objects, so that findings can be grouped.
    message: &'static str,
    pub(super) form: Form,
    /// `None` if the check has the urgency of its kind.
    pub(super) urgency: Option<Urgency>,
    restarts_tasks: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// One finding repeats the entry in the list of problems.
    Problem,
    /// Each trouble is a finding, with its detail and its cure.
    Each,
    /// The doctor examines this by itself, and has more facts.
    Own,
}

impl Check {
    pub(super) const fn of_problem(id: &'static str, message: &'static str) -> Self {
        Self {
            id,
            message,
            form: Form::Problem,
            urgency: None,
            restarts_tasks: false,
        }
    }

    pub(super) const fn of_each(id: &'static str, message: &'static str) -> Self {
        let mut check = Self::of_problem(id, message);
        check.form = Form::Each;
        check
    }

    pub(super) const fn own(id: &'static str) -> Self {
        let mut check = Self::of_problem(id, "");
        check.form = Form::Own;
        check
    }

    /// The exit status of the doctor depends on the severity, so a released one stays.
    pub(super) const fn released_as(mut self, urgency: Urgency) -> Self {
        self.urgency = Some(urgency);
        self
    }

    pub(super) const fn restarting(mut self) -> Self {
        self.restarts_tasks = true;
        self
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub check: &'static str,
    pub message: &'static str,
    pub is_error: bool,
    pub object_kind: &'static str,
    pub object: String,
    pub detail: String,
    pub cure: String,
    pub restarts_tasks: bool,
}

/// Takes the result of [`find`](super::trouble::find).
pub fn findings(troubles: &[Trouble]) -> BTreeSet<Finding> {
    let groups = troubles.chunk_by(Trouble::is_same_problem);
    let all = groups.flat_map(|group| group.iter().enumerate());
    all.filter_map(|(index, one)| finding(one, index == 0))
        .collect()
}

fn finding(trouble: &Trouble, leads_problem: bool) -> Option<Finding> {
    let row = trouble.kind.row();
    let check = row.doctor?;
    let problem = trouble.problem();
    let (detail, cure) = match check.form {
        Form::Each => (trouble.detail.clone(), &trouble.cure),
        // The doctor does not send its user to the doctor.
        Form::Problem if leads_problem && trouble.next == COMMAND => {
            (problem.cause(), &trouble.cure)
        }
        Form::Problem if leads_problem => (problem.cause(), &trouble.next),
        Form::Problem | Form::Own => return None,
    };
    Some(Finding {
        check: check.id,
        message: check.message,
        is_error: check.urgency.unwrap_or(row.urgency) == Urgency::Bad,
        object_kind: problem.object_kind(),
        object: problem.name,
        detail,
        cure: cure.clone(),
        restarts_tasks: check.restarts_tasks,
    })
}
