//! The findings about a whole service: its update, its run, its nodes, its volumes and its ports.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, Service, Task, UpdateState, UpdateStatus, Volume};
use shoal_proto::spec::{Availability, ServiceMode};

use super::{Case, Finding, Kind, failure};
use crate::network::hosts::problems;
use crate::report::health::{self, BackupTrouble, Condition, DataTrouble, JobFault, JobTrouble};
use crate::scheduler::exclusions;
use crate::services::revision::beyond_previous;
use crate::slot::Eligible;
use crate::store::fate::has_ended_by_itself;

/// Returns the nodes on which a global service has or should have a task. Other services have none.
pub(super) fn global_nodes(case: Case<'_>) -> BTreeSet<NodeId> {
    if !case.service.spec.mode.is_global() {
        return BTreeSet::new();
    }

    let eligible = Eligible::new(case.service);
    let is_open =
        |node: &Node| node.status.is_responsive() && node.spec.availability == Availability::Active;
    let open = case
        .store
        .nodes()
        .filter(|node| is_open(node) && eligible.matches(node));
    let alive = case
        .store
        .tasks_of_service(case.service.id)
        .filter(|task| task.is_alive());
    open.map(|node| node.id)
        .chain(alive.filter_map(|task| task.node_id))
        .collect()
}

pub(super) fn findings(case: Case<'_>, global_nodes: &BTreeSet<NodeId>) -> Vec<Finding> {
    let service = case.service;
    let mut findings = of_ports(case);
    findings.extend(DataTrouble::of_service(case.store, service).map(Finding::from));
    findings.extend(
        BackupTrouble::of_service(case.store, service)
            .into_iter()
            .map(Finding::from),
    );
    findings.extend(
        case.store
            .volumes_of_service(&service.spec.name)
            .filter_map(|volume| of_move(case, volume)),
    );

    let is_stopped = service.spec.mode == ServiceMode::Replicated { replicas: 0 };
    if let Some(status) = service.update_status.as_ref().filter(|_| !is_stopped) {
        findings.extend(of_update(service, status));
        findings.extend(culprit(case, status).map(failure::describe));
    }
    for trouble in JobTrouble::of_runs(case.store, service) {
        findings.push(of_job(service, trouble));
    }

    let needs_nodes = !service.spec.mode.is_job() || service.job.is_running();
    if service.spec.mode.is_global() && needs_nodes {
        findings.extend(of_skipped_nodes(case, global_nodes));
    }
    findings
}

fn of_job(service: &Service, trouble: JobTrouble) -> Finding {
    match trouble.fault {
        JobFault::Failed => Finding::problem(Kind::JobFailed, trouble.message).advise(format!(
            "the problem ends when a run completes; `shoal service logs {}` shows the output",
            service.spec.name
        )),
        JobFault::Stuck => Finding::problem(Kind::JobStuck, trouble.message).advise(format!(
            "`{}` stops it and begins another; --job-timeout limits each run",
            trouble.command
        )),
    }
}

fn of_move(case: Case<'_>, volume: &Volume) -> Option<Finding> {
    let target = case.store.node_name(volume.moving.as_ref()?.to);
    let message = format!(
        "the volume {} is moving from {} to {target}",
        volume.name, volume.node_name
    );
    Some(
        Finding::note(Kind::VolumeMove, message)
            .advise("`shoal volume ls --cluster` shows the progress"),
    )
}

fn of_update(service: &Service, status: &UpdateStatus) -> Option<Finding> {
    let name = &service.spec.name;
    // After several failed updates, the previous spec is broken, too.
    let target = beyond_previous(service)
        .and(service.last_good())
        .map_or("", |_| "--to last-good ");
    let message = &status.message;
    Some(match (health::of_update(status)?.0, status.state) {
        (Condition::Canary, _) => Finding::waiting(Kind::Canary, message),
        (Condition::UpdateHeld, _) => {
            Finding::waiting(Kind::UpdatePaused, "a user has paused the update")
                .advise(format!("`shoal service resume {name}` continues it"))
        }
        (Condition::UpdateFailed, UpdateState::Paused) => {
            Finding::problem(Kind::UpdatePaused, message).advise(format!(
                "update the service again, or run `shoal service rollback {target}{name}`"
            ))
        }
        (Condition::UpdateFailed, _) => Finding::problem(Kind::UpdatePaused, message).advise(
            format!("`shoal service history {name}` shows the specs that have worked"),
        ),
        _ if !status.rollback_reason.is_empty() => Finding::problem(Kind::RolledBack, message)
            .advise(format!(
                "`shoal service history {name}` shows the change that failed"
            )),
        _ => Finding::waiting(Kind::Updating, message),
    })
}

/// Returns the last failed task of a failed update. Its slot may look well, because an old task runs there.
fn culprit<'a>(case: Case<'a>, status: &UpdateStatus) -> Option<&'a Arc<Task>> {
    let failed_version = if health::of_update(status)?.0 == Condition::UpdateFailed {
        case.service.spec_version
    } else if status.rollback_reason.is_empty() {
        return None;
    } else {
        case.service.spec_version.checked_sub(1)?
    };

    case.store
        .tasks_of_service(case.service.id)
        .filter(|task| task.spec_version == failed_version && has_ended_by_itself(task))
        .max_by_key(|task| task.ended_at)
}

/// A global service creates no task for a node that it skips, so the scheduler is asked about imagined tasks.
fn of_skipped_nodes(case: Case<'_>, global_nodes: &BTreeSet<NodeId>) -> Option<Finding> {
    let mut skipped = Vec::from_iter(
        case.store
            .nodes()
            .filter(|node| !global_nodes.contains(&node.id)),
    );
    let mut finding = if global_nodes.is_empty() {
        Finding::problem(Kind::NoNode, "no node suits the service")
    } else {
        let eligible = Eligible::new(case.service);
        skipped.retain(|node| eligible.matches(node));
        Finding::note(
            Kind::NoNode,
            "some nodes that match the service have no task",
        )
    };

    let tasks = Vec::from_iter(skipped.iter().map(|node| imagined_task(case, node.id)));
    finding.exclusions = exclusions(case.store, &tasks, case.now);
    (!skipped.is_empty()).then_some(finding)
}

fn imagined_task(case: Case<'_>, node: NodeId) -> Arc<Task> {
    Arc::new(Task {
        service_id: case.service.id,
        spec: Arc::clone(&case.service.spec.task),
        spec_version: case.service.spec_version,
        node_id: Some(node),
        ..Task::default()
    })
}

/// Returns the problems that nodes have with the published ports of the service.
fn of_ports(case: Case<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in case.store.nodes() {
        for problem in problems(case.store, node) {
            if problem.service == Some(case.service.id) {
                let name = case.store.node_name(node.id);
                findings.push(Finding::problem(
                    Kind::Port,
                    format!("node {name}: {}", problem.message),
                ));
            }
        }
    }
    findings
}
