//! Explains why a service is not as wanted, for `shoal service why`.
//!
//! ## Design notes
//! The diagnosis only reads the store, so every manager can make it. It asks the planners' own functions, such as the
//! scheduler's filters and the restart policy, and therefore cannot contradict them. It shows the service's
//! [troubles](super::trouble), and adds the state of each slot and the reasons for waiting.
//!
//! Slots in the same state share one finding. Logs and the output of health checks are not in the store: a finding
//! only names the task whose node has them.

mod failure;
mod finding;
mod service;
mod slot;

use std::collections::BTreeSet;

use shoal_proto::object::Service;
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

pub use self::finding::{Finding, Kind, Severity};
use crate::network::certificates::Statuses;
use crate::report::health::{TaskFault, TaskHealth};
pub use crate::scheduler::Exclusion;
use crate::scheduler::exclusions;
use crate::services::job::Progress;
use crate::slot::{Slots, newest};
use crate::store::Store;

#[derive(Debug)]
pub struct Diagnosis {
    /// The state in one line, such as `2 of 3 tasks running`.
    pub summary: String,
    /// The most severe finding comes first.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    pub fn of(store: &Store, service: &Service, hosts: &Statuses, now: Timestamp) -> Self {
        let case = Case {
            store,
            service,
            now,
        };
        let global_nodes = service::global_nodes(case);
        let stored = store.service(service.id);
        let health = stored
            .map(|stored| TaskHealth::of(store, stored, now))
            .unwrap_or_default();

        let mut findings = service::findings(case, hosts, &global_nodes);
        for (key, tasks) in Slots::read(store, service.id).iter() {
            // A global service has no slot any more on a node that it has left. The result of a job stays.
            let has_left = key
                .slot
                .node()
                .is_some_and(|node| !global_nodes.contains(&node));
            if health.done.contains(&key.slot) {
                let done = Finding::note(
                    Kind::Exited,
                    "the container has exited with code 0, and is not restarted now",
                );
                findings.extend(newest(tasks).map(|task| done.about(task)));
            } else if !has_left || service.spec.mode.is_job() {
                findings.extend(slot::findings(case, tasks));
            }
        }

        let done = health.done.len() as u64;
        let summary = match service.spec.mode {
            ServiceMode::Replicated { replicas } => {
                count_tasks(case, replicas, done, &mut findings)
            }
            ServiceMode::Global => {
                count_tasks(case, global_nodes.len() as u64, done, &mut findings)
            }
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => job_summary(case),
        };

        findings.extend(service::of_certificates(case, hosts));
        if health.fault == Some(TaskFault::Looping) && findings.iter().all(Finding::is_note) {
            let message = "tasks keep crashing, although all of them run at the moment";
            findings.push(Finding::problem(Kind::Crashed, message));
        }
        let mut findings = finding::merge(findings);
        for finding in &mut findings {
            if finding.kind == Kind::NoNode && finding.exclusions.is_empty() {
                finding.exclusions = exclusions(store, &finding.tasks, now);
            }
        }
        Self { summary, findings }
    }

    pub fn is_as_wanted(&self) -> bool {
        self.findings.iter().all(Finding::is_note)
    }
}

/// The service that is diagnosed, in its cluster.
#[derive(Clone, Copy)]
struct Case<'a> {
    store: &'a Store,
    service: &'a Service,
    now: Timestamp,
}

/// Returns the summary of a service that is no job. Adds a finding if no other explains missing tasks.
fn count_tasks(case: Case<'_>, wanted: u64, done: u64, findings: &mut Vec<Finding>) -> String {
    let tasks = case.store.tasks_of_service(case.service.id);
    let serving = tasks.filter(|task| task.is_serving() && task.status.can_serve());
    let running = BTreeSet::from_iter(serving.map(|task| task.slot())).len() as u64;

    if running + done < wanted && findings.iter().all(Finding::is_note) {
        findings.push(Finding::waiting(
            Kind::Starting,
            "the leader has not created all tasks yet",
        ));
    }
    format!("{running} of {wanted} tasks running")
}

fn job_summary(case: Case<'_>) -> String {
    let job = &case.service.job;
    let state = if job.run().is_some() {
        let progress = Progress::of(case.store, case.service);
        format!(
            "{} of {} tasks completed",
            progress.completed,
            progress.total()
        )
    } else {
        "no run yet".to_owned()
    };

    match job.schedule.next_at {
        _ if job.is_running() => format!("{state} so far"),
        Some(next) => format!("{state}, next run at {next}"),
        None => state,
    }
}
