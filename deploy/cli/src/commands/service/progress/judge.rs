//! Computes the progress of a service from the API's responses. The functions are pure.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{Node, Service, Task};
use shoal_proto::object::rollout::Hold;
use shoal_render::screen::Line;

/// States of a task in order, up to `running`. A task's progress bar has one step for each state.
const STEPS: [&str; 9] = [
    "new",
    "allocated",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
];

/// Meaning of a service's update status for a command that waits for the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// An update or rollback is running, or the service has never been updated.
    Wait,
    /// The update succeeded.
    Done,
    /// Requests will soon promote the canaries or roll them back.
    Comparing,
    /// The update waits for its promotion, with advice for the user.
    Canaries(String),
    /// The update failed and is being rolled back.
    RollingBack,
    /// The update failed, with the reason.
    Failed(String),
}

/// Interprets the update status of a service.
pub(super) fn status(service: &Service, rolling_back: bool) -> Verdict {
    let update = service.update_status.as_ref();
    let message = update.map_or("", |update| &update.message);
    let hold = update.and_then(|update| update.hold);
    match service.update_state() {
        _ if update.is_some_and(|update| update.is_comparing) => Verdict::Comparing,
        "completed" => Verdict::Done,
        "paused" if hold == Some(Hold::Canary) => Verdict::Canaries(message.to_owned()),
        "paused" => Verdict::Failed(format!("service update paused: {message}")),
        "rollback_paused" => Verdict::Failed(format!("service rollback paused: {message}")),
        "rollback_completed" if rolling_back => Verdict::Done,
        "rollback_completed" => Verdict::Failed(format!("service rolled back: {message}")),
        "rollback_started" if !rolling_back => Verdict::RollingBack,
        _ => Verdict::Wait,
    }
}

/// Progress of one slot of a replicated service, or of one node of a global service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TaskRow {
    /// Text before the progress bar.
    pub(super) label: String,
    /// Number of completed [`STEPS`].
    pub(super) step: usize,
    /// State of the task, or the reason why the task does not progress.
    pub(super) words: String,
}

/// Progress of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct State {
    wanted: usize,
    running: usize,
    job: bool,
    rollback: bool,
    /// Whether an update has not created tasks yet.
    begins: bool,
    task_rows: Vec<TaskRow>,
}

/// Maximum number of slots or nodes that are shown with progress bars. For a service with more,
/// only the total is shown.
const BARS: usize = 20;

impl State {
    /// Computes the progress from a service, its up-to-date tasks and the nodes of the cluster.
    pub(super) fn new(service: &Service, tasks: &[Task], nodes: &[Node]) -> Self {
        let mode = &service.spec.mode;
        let job = mode.is_job();
        let rollback = service.update_state().starts_with("rollback");
        let iteration = service.job_status.as_ref().map(|job| job.job_iteration);
        let current = |task: &&Task| !job || task.job_iteration == iteration;
        let active: BTreeSet<&str> = nodes
            .iter()
            .filter(|node| node.status.state != "down")
            .map(|node| node.id.as_str())
            .collect();
        if mode.global.is_some() || mode.global_job.is_some() {
            let state = Self::global(tasks.iter().filter(current), &active, job, rollback, nodes);
            let is_updating = ["updating", "rollback_started"].contains(&service.update_state());
            // The new tasks come later.
            let begins = state.wanted == 0 && is_updating;
            return Self { begins, ..state };
        }

        let wanted = match &mode.replicated_job {
            Some(job) => job.total_completions.unwrap_or(1),
            None => mode.replicas().unwrap_or(1),
        };

        Self::replicated(
            tasks.iter().filter(current),
            &active,
            usize::try_from(wanted).unwrap_or(usize::MAX),
            job,
            rollback,
        )
    }

    fn replicated<'a>(
        tasks: impl Iterator<Item = &'a Task>,
        active: &BTreeSet<&str>,
        wanted: usize,
        job: bool,
        rollback: bool,
    ) -> Self {
        let mut slots: BTreeMap<u64, &Task> = BTreeMap::new();
        for task in
            tasks.filter(|task| task.node_id.is_empty() || active.contains(task.node_id.as_str()))
        {
            let better = |old: &&Task| newer(task, old);
            let slot = task.slot;
            if slots.get(&slot).is_none_or(better) {
                slots.insert(slot, task);
            }
        }

        slots.retain(|_, task| job || is_present(task));
        let running = slots.values().filter(|task| done(task, job)).count();
        let task_rows = match wanted {
            0..=BARS => (1..=wanted)
                .zip(slots.values().map(Some).chain(std::iter::repeat(None)))
                .map(|(number, task)| task_row(format!("{number}/{wanted}"), task.copied(), job))
                .collect(),
            _ => Vec::new(),
        };

        Self {
            wanted,
            running,
            job,
            rollback,
            begins: false,
            task_rows,
        }
    }

    fn global<'a>(
        tasks: impl Iterator<Item = &'a Task>,
        active: &BTreeSet<&str>,
        job: bool,
        rollback: bool,
        nodes: &[Node],
    ) -> Self {
        let mut by_node: BTreeMap<&str, &Task> = BTreeMap::new();
        for task in tasks.filter(|task| active.contains(task.node_id.as_str())) {
            let node = task.node_id.as_str();
            if by_node.get(node).is_none_or(|old| newer(task, old)) {
                by_node.insert(node, task);
            }
        }

        by_node.retain(|_, task| job || is_present(task));
        let running = by_node.values().filter(|task| done(task, job)).count();
        let label = |id: &str| {
            let node = nodes.iter().find(|node| node.id == id);
            node.map(|node| node.description.hostname.as_str())
                .filter(|name| !name.is_empty())
                .unwrap_or(id)
                .to_owned()
        };

        let task_rows = match by_node.len() {
            0..=BARS => by_node
                .iter()
                .map(|(node, task)| task_row(label(node), Some(task), job))
                .collect(),
            _ => Vec::new(),
        };

        Self {
            wanted: by_node.len(),
            running,
            job,
            rollback,
            begins: false,
            task_rows,
        }
    }

    /// Returns whether all desired tasks are running or, for a job, have completed.
    pub(super) fn converged(&self) -> bool {
        self.running == self.wanted && !self.begins
    }

    /// Returns the lines to display: the total, then one line for each slot or node.
    pub(super) fn lines(&self) -> Vec<Line> {
        let verb = if self.rollback {
            "rolling back update"
        } else if self.job {
            "job progress"
        } else {
            "overall progress"
        };

        let what = if self.job { "complete" } else { "tasks" };
        let overall = Line {
            label: verb.to_owned(),
            words: format!("{} out of {} {what}", self.running, self.wanted),
            bar: None,
        };

        let line = |task_row: &TaskRow| Line {
            label: task_row.label.clone(),
            words: task_row.words.clone(),
            bar: Some((task_row.step, STEPS.len())),
        };

        std::iter::once(overall)
            .chain(self.task_rows.iter().map(line))
            .collect()
    }
}

/// Returns whether `task` replaces `old` in the display of their slot or node. A task that should
/// run takes precedence over a task that should stop; otherwise the newer task is shown.
fn newer(task: &Task, old: &Task) -> bool {
    let wanted =
        |task: &Task| ["running", "ready", "complete"].contains(&task.desired_state.as_str());
    (wanted(task), task.meta.created_at.as_str()) > (wanted(old), old.meta.created_at.as_str())
}

/// Returns whether a task has done its work, and gets no successor.
fn is_finished(task: &Task) -> bool {
    let policy = task.spec.restart_policy.as_ref();
    let condition = policy.map_or("", |policy| &policy.condition);
    task.status.state == "complete" && ["none", "on-failure"].contains(&condition)
}

/// Returns whether a task fills its slot.
fn is_present(task: &Task) -> bool {
    ["running", "ready"].contains(&task.desired_state.as_str()) || is_finished(task)
}

fn done(task: &Task, job: bool) -> bool {
    task.status.state == if job { "complete" } else { "running" } || is_finished(task)
}

fn task_row(label: String, task: Option<&Task>, job: bool) -> TaskRow {
    let Some(task) = task else {
        return TaskRow {
            label,
            step: 0,
            words: String::new(),
        };
    };

    let state = task.status.state.as_str();
    let step = STEPS
        .iter()
        .position(|step| *step == state)
        .map_or(0, |index| index + 1);
    let step = if done(task, job) { STEPS.len() } else { step };

    let error = task.status.err.as_str();
    let words = match (error, state) {
        ("", "pending") if task.node_id.is_empty() => waiting(task).to_owned(),
        ("", state) => state.to_owned(),
        (error, _) => error.to_owned(),
    };

    TaskRow { label, step, words }
}

/// Returns the reason why a task has no node yet.
fn waiting(task: &Task) -> &str {
    match task.status.message.as_str() {
        message if message.starts_with("no suitable node") => message,
        _ => "pending",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    fn service(replicas: u64) -> Service {
        typed(json!({"ID": "s", "Spec": {"Mode": {"Replicated": {"Replicas": replicas}}}}))
    }

    fn task(slot: u64, state: &str, created: &str) -> Task {
        typed(
            json!({"Slot": slot, "NodeID": "n1", "DesiredState": "running", "CreatedAt": created, "Status": {"State": state}}),
        )
    }

    fn nodes() -> Vec<Node> {
        vec![typed(
            json!({"ID": "n1", "Status": {"State": "ready"}, "Description": {"Hostname": "m1"}}),
        )]
    }

    #[test]
    fn replicated_counts_slots_and_draws_bars() {
        let tasks = [
            task(1, "running", "1"),
            task(2, "preparing", "1"),
            task(2, "failed", "0"),
        ];
        let state = State::new(&service(3), &tasks, &nodes());
        assert!(!state.converged());
        let lines = state.lines();
        assert_eq!(lines[0].words, "1 out of 3 tasks");
        assert_eq!(lines[1].bar, Some((9, 9)));
        assert_eq!(lines[2].words, "preparing");
        assert_eq!(lines[3].words, "");
        let running = [
            task(1, "running", "1"),
            task(5, "running", "1"),
            task(3, "running", "1"),
        ];
        assert!(State::new(&service(3), &running, &nodes()).converged());
    }

    #[test]
    fn tasks_on_nodes_that_are_down_do_not_count() {
        let down = [typed(json!({"ID": "n1", "Status": {"State": "down"}}))];
        assert!(!State::new(&service(1), &[task(1, "running", "1")], &down).converged());
    }

    #[test]
    fn many_tasks_are_only_counted() {
        assert_eq!(State::new(&service(21), &[], &nodes()).lines().len(), 1);
    }

    #[test]
    fn why_a_task_waits_is_said() {
        let waiting = typed(
            json!({"Slot": 1, "DesiredState": "running", "Status": {"State": "pending", "Message": "pending task scheduling", "Err": "no suitable node (1 node not available)"}}),
        );
        let state = State::new(&service(1), &[waiting], &nodes());
        assert_eq!(
            state.lines()[1].words,
            "no suitable node (1 node not available)"
        );
    }

    #[test]
    fn global_has_a_bar_for_each_node() {
        let service: Service = typed(json!({"Spec": {"Mode": {"Global": {}}}}));
        let state = State::new(&service, &[task(0, "running", "1")], &nodes());
        assert!(state.converged());
        assert_eq!(state.lines()[1].label, "m1");
    }

    #[test]
    fn jobs_are_done_when_complete() {
        let service: Service = typed(
            json!({"Spec": {"Mode": {"ReplicatedJob": {"TotalCompletions": 1}}}, "JobStatus": {"JobIteration": {"Index": 7}}}),
        );
        let mut done = task(1, "complete", "1");
        done.job_iteration = typed(json!({"Index": 7}));
        done.desired_state = "complete".to_owned();
        assert!(State::new(&service, &[done], &nodes()).converged());
    }

    #[test]
    fn verdicts() {
        let status_of = |state: &str| {
            typed::<Service>(json!({"UpdateStatus": {"State": state, "Message": "why"}}))
        };
        assert_eq!(status(&status_of("updating"), false), Verdict::Wait);
        assert_eq!(status(&status_of("completed"), false), Verdict::Done);
        assert_eq!(
            status(&status_of("paused"), false),
            Verdict::Failed("service update paused: why".to_owned())
        );
        assert_eq!(
            status(&status_of("rollback_completed"), true),
            Verdict::Done
        );
        assert_eq!(
            status(&status_of("rollback_completed"), false),
            Verdict::Failed("service rolled back: why".to_owned())
        );
        assert_eq!(
            status(&status_of("rollback_started"), false),
            Verdict::RollingBack
        );
        assert_eq!(status(&status_of("rollback_started"), true), Verdict::Wait);
    }

    #[test]
    fn a_command_waits_for_canaries_only_while_a_verdict_is_near() {
        for (is_comparing, expected) in [
            (true, Verdict::Comparing),
            (false, Verdict::Canaries("why".to_owned())),
        ] {
            let update = json!({"State": "paused", "Hold": "canary", "Message": "why", "IsComparing": is_comparing});
            assert_eq!(
                status(&typed(json!({"UpdateStatus": update})), false),
                expected
            );
        }
    }

    #[test]
    fn a_service_that_runs_once_converges_when_its_task_is_complete() {
        let service: Service = typed(json!({"Spec": {"Mode": {"Replicated": {"Replicas": 1}}}}));
        for (condition, expected) in [("none", true), ("any", false)] {
            let task = typed(json!({
                "Slot": 1,
                "Spec": {"RestartPolicy": {"Condition": condition}},
                "DesiredState": "shutdown",
                "Status": {"State": "complete"},
            }));
            assert_eq!(State::new(&service, &[task], &[]).converged(), expected);
        }
    }
}
