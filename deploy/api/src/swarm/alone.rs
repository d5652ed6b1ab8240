//! Shows a node that works without a manager in `info` and in the list of problems.
//!
//! Every role may read both. They have only names, states and errors of tasks, as `service ps` does.

use serde_json::{Value, json};
use shoal_doctor::alone::{Alone, Fault, Task, TaskState};

use super::model::{ListedProblem, ProblemObject};

const MOST_WARNINGS: usize = 10;

/// Returns the member `Swarm.Alone` of `info`.
pub(super) fn info(alone: &Alone) -> Value {
    json!({
        "Since": alone.since.whole_seconds().to_string(),
        "Assignments": alone.assignments.into_str(),
        "LacksKeys": alone.lacks_keys,
        "Tasks": Vec::from_iter(alone.tasks.iter().map(task)),
    })
}

fn task(task: &Task) -> Value {
    json!({
        "Name": task.name,
        "State": task.state.into_str(),
        "Restarts": task.restarts,
        "Reason": match &task.state {
            TaskState::Down(reason) => reason.as_str(),
            TaskState::Running | TaskState::Starting => "",
        },
    })
}

/// Returns the lines for `Warnings` of `info`, which Docker's client prints.
pub(crate) fn warnings(alone: &Alone) -> Vec<String> {
    let faults = alone.faults();
    let line = |fault: &Fault| format!("WARNING: {}. Run: {}", cause(fault), fault.finding.cure);
    let mut lines = Vec::from_iter(faults.iter().take(MOST_WARNINGS).map(line));
    if faults.len() > MOST_WARNINGS {
        let more = faults.len() - MOST_WARNINGS;
        lines.push(format!("WARNING: `shoal problems` lists {more} more"));
    }
    lines
}

/// Adds the node's own problems to those that its manager knows.
pub(super) fn with_problems(
    mut problems: Vec<ListedProblem>,
    alone: Option<&Alone>,
) -> Vec<ListedProblem> {
    let mut own = Vec::from_iter(alone.into_iter().flat_map(Alone::faults).map(problem));
    own.retain(|one| problems.iter().all(|known| known.id != one.id));
    problems.extend(own);
    problems
}

fn problem(fault: Fault) -> ListedProblem {
    ListedProblem {
        id: format!("{}:{}", fault.kind, fault.subject.name),
        cause: cause(&fault),
        kind: fault.kind,
        urgency: "bad".to_owned(),
        object: ProblemObject {
            kind: fault.subject.kind,
            name: fault.subject.name,
        },
        since: Some(fault.since.whole_seconds().to_string()),
        next: fault.finding.cure,
        muted_until: None,
    }
}

fn cause(fault: &Fault) -> String {
    format!("{}: {}", fault.finding.message, fault.finding.detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alone(down: usize) -> Alone {
        let task = |slot| Task {
            name: format!("db.{slot}"),
            state: TaskState::Down("its image is gone".to_owned()),
            restarts: 2,
        };
        Alone {
            node: "w1".to_owned(),
            tasks: (1..=down).map(task).collect(),
            ..Alone::default()
        }
    }

    #[test]
    fn info_has_all_tasks_and_few_warnings() {
        let alone = alone(30);
        let last =
            json!({"Name": "db.30", "State": "down", "Restarts": 2, "Reason": "its image is gone"});
        assert_eq!(info(&alone)["Tasks"][29], last);

        let lines = warnings(&alone);
        assert!(lines[0].starts_with("WARNING: the node works alone"));
        assert_eq!(lines[10..], ["WARNING: `shoal problems` lists 21 more"]);
    }

    #[test]
    fn a_problem_that_the_manager_knows_is_listed_once() {
        let known = ListedProblem {
            id: "alone-task:db.1".to_owned(),
            ..ListedProblem::default()
        };
        let listed = with_problems(vec![known], Some(&alone(2)));
        let ids = Vec::from_iter(listed.iter().map(|one| one.id.as_str()));
        assert_eq!(ids, ["alone-task:db.1", "alone:w1", "alone-task:db.2"]);
    }
}
