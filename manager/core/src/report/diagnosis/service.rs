//! The findings about a whole service: its update, its run, its nodes, its volumes, its ports and its certificates.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::rollout::Hold;
use shoal_proto::object::{Node, Service, Task, UpdateState, UpdateStatus, Volume};
use shoal_proto::spec::Availability;

use super::{Case, Finding, Kind, failure};
use crate::network::certificates::{State, Statuses, of_spec};
use crate::report::trouble::{self, Trouble, hosts, jobs, services, sites};
use crate::scheduler::exclusions;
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

pub(super) fn findings(
    case: Case<'_>,
    hosts: &Statuses,
    global_nodes: &BTreeSet<NodeId>,
) -> Vec<Finding> {
    let Case {
        store,
        service,
        now,
    } = case;
    let mut troubles = of_ports(case);
    troubles.extend(trouble::around(store, service, hosts, now));
    troubles.extend(sites::of(store, service));
    troubles.extend(jobs::of_runs(store, service));
    let mut findings = Vec::from_iter(troubles.into_iter().filter_map(Finding::of));

    let volumes = store.volumes_of_service(&service.spec.name);
    findings.extend(volumes.filter_map(|volume| of_move(case, volume)));
    let update = service.update_status.as_ref();
    if let Some(status) = update.filter(|_| !service.spec.mode.is_stopped()) {
        findings.extend(of_update(service, status));
        findings.extend(culprit(case, status).map(failure::describe));
    }

    let needs_nodes = !service.spec.mode.is_job() || service.job.is_running();
    if service.spec.mode.is_global() && needs_nodes {
        findings.extend(of_skipped_nodes(case, global_nodes));
    }
    findings
}

/// Returns the news of certificates that need no person.
pub(super) fn of_certificates<'a>(
    case: Case<'a>,
    hosts: &'a Statuses,
) -> impl Iterator<Item = Finding> {
    of_spec(hosts, &case.service.spec).filter_map(|(_, status)| match status.state {
        _ if status.message.is_empty() => None,
        State::Valid => Some(Finding::note(Kind::Certificate, &status.message)),
        State::Pending => Some(Finding::waiting(Kind::Certificate, &status.message)),
        _ => None,
    })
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
    let message = &status.message;
    if let Some(mut trouble) = services::of_update(service) {
        // The message also tells how far the rollback has come.
        trouble.detail.clone_from(message);
        return Finding::of(trouble);
    }

    Some(match (status.hold, status.state) {
        (Some(Hold::Canary), _) => Finding::waiting(Kind::Canary, message),
        (Some(Hold::User), _) => {
            let advice = format!("`shoal service resume {}` continues it", service.spec.name);
            Finding::waiting(Kind::UpdatePaused, "a user has paused the update").advise(advice)
        }
        (_, UpdateState::Updating | UpdateState::RollbackStarted) => {
            Finding::waiting(Kind::Updating, message)
        }
        _ => return None,
    })
}

/// Returns the last failed task of a failed update. Its slot may look well, because an old task runs there.
fn culprit<'a>(case: Case<'a>, status: &UpdateStatus) -> Option<&'a Arc<Task>> {
    let trouble = services::of_update(case.service);
    let failed_version = if trouble.is_some_and(|one| one.kind == trouble::Kind::UpdateFailed) {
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

/// Returns the troubles that nodes have with the published ports of the service.
fn of_ports(case: Case<'_>) -> Vec<Trouble> {
    let mut all = Vec::new();
    for node in case.store.nodes() {
        for mut trouble in hosts::of(case.store, node) {
            if trouble.service == Some(case.service.id) {
                trouble.detail =
                    format!("node {}: {}", case.store.node_name(node.id), trouble.detail);
                all.push(trouble);
            }
        }
    }
    all
}
