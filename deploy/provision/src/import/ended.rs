//! Finds the tasks that Docker would not start again, so that Shoal does not start them either.

use std::collections::BTreeMap;

use shoal_api_types::{EndedTask, Service, ServiceSpec, Task};

use super::{Group, Survey};

/// The slots of a service that is no job.
#[derive(Debug, Default)]
pub(super) struct Slots<'a> {
    /// The last task of each slot that is over, in the order of the slots.
    pub(super) ended: Vec<&'a Task>,
    /// Number of slots whose task runs, or will.
    live: usize,
}

pub(super) fn is_terminal(task: &Task) -> bool {
    let ends = ["complete", "shutdown", "failed", "rejected", "orphaned"];
    ends.contains(&task.status.state.as_str())
}

fn is_wanted(task: &Task) -> bool {
    !matches!(task.desired_state.as_str(), "shutdown" | "remove")
}

/// Returns whether a slot with this last task stays empty.
fn is_final(spec: &ServiceSpec, task: &Task) -> bool {
    let policy = spec.task_template.restart_policy.clone();
    let policy = policy.unwrap_or_default();
    let state = task.status.state.as_str();
    // Docker gives a task up and creates its replacement in one step, so a lack of one shows used-up attempts.
    let is_given_up = policy.max_attempts.is_some_and(|limit| limit > 0)
        && !is_wanted(task)
        && matches!(state, "complete" | "failed" | "rejected");
    match policy.condition.as_str() {
        "none" => is_terminal(task) || !is_wanted(task),
        "on-failure" => state == "complete" || is_given_up,
        _ => is_given_up,
    }
}

impl<'a> Slots<'a> {
    pub(super) fn of(survey: &'a Survey, service: &Service) -> Self {
        let spec = &service.spec;
        let is_own = |task: &&Task| {
            task.service_id == service.id && task.desired_state != "remove" && !spec.mode.is_job()
        };
        let mut tasks = Vec::from_iter(survey.docker.tasks.iter().filter(is_own));
        tasks.sort_by_key(|task| (is_wanted(task), !is_terminal(task), &task.meta.created_at));
        let mut last_tasks = BTreeMap::new();
        for task in tasks {
            let node = spec.mode.global.as_ref().map(|_| &task.node_id);
            last_tasks.insert((task.slot, node), task);
        }

        let mut slots = Self::default();
        for task in last_tasks.into_values() {
            if is_final(spec, task) {
                slots.ended.push(task);
            } else if is_wanted(task) {
                slots.live += 1;
            }
        }
        // Docker keeps the history of a slot that was removed while none of its tasks ran.
        if let Some(replicas) = spec.mode.replicas().and_then(|n| usize::try_from(n).ok()) {
            slots.ended.truncate(replicas.saturating_sub(slots.live));
        }
        slots
    }

    pub(super) fn have_all_ended(&self) -> bool {
        self.live == 0 && !self.ended.is_empty()
    }

    pub(super) fn has_ended(&self, task: &Task) -> bool {
        let is_global = task.slot == 0;
        let mut ended = self.ended.iter();
        ended.any(|last| last.slot == task.slot && (!is_global || last.node_id == task.node_id))
    }

    /// Returns the ended tasks for Shoal, and names them in the plan. `with_homes` has the tasks whose slots get a
    /// home, and are therefore numbered anew.
    pub(super) fn plan(
        &self,
        survey: &Survey,
        spec: &ServiceSpec,
        with_homes: &[&Task],
        group: &mut Group,
    ) -> Vec<EndedTask> {
        let name = &spec.name;
        let until = "until its task template changes, or by `shoal service update --force`";
        match self.ended.len() {
            0 => {}
            _ if self.live == 0 => {
                group.note(format!("{name} has ended, and does not run again {until}"));
            }
            count => group.note(format!(
                "{name} has ended in {count} of {} slots, and does not run there again {until}",
                count + self.live
            )),
        }

        let mut count = with_homes.len() as u64;
        let mut ended = Vec::new();
        for task in &self.ended {
            let machine = survey.machine(&task.node_id);
            // The slot of a global service needs its node. Without the task, that node would run the service.
            if task.slot == 0 && machine.is_none() {
                if let Some(node) = survey.docker.node(&task.node_id) {
                    group.refuse(format!(
                        "{name} has ended on {}, which is not a ready node of both clusters: run \
                         `shoal machine add` for that machine, or `docker node rm`",
                        node.description.hostname
                    ));
                }
                continue;
            }

            let slot = match with_homes.iter().position(|one| one.slot == task.slot) {
                Some(index) => index as u64 + 1,
                None if with_homes.is_empty() => task.slot,
                None => {
                    count += 1;
                    count
                }
            };
            let node_id = machine.map(|machine| machine.node.shoal_id.clone());
            ended.push(EndedTask {
                slot,
                node_id: node_id.unwrap_or_default(),
                err: error_of(task),
            });
        }
        ended
    }
}

fn error_of(task: &Task) -> String {
    match (task.status.state.as_str(), task.status.err.as_str()) {
        ("complete", _) => String::new(),
        (_, "") => "Docker has stopped the task".to_owned(),
        (_, error) => error.to_owned(),
    }
}
