//! Routes that steer updates, drains and rebalancing. Docker has no such routes; `docs/reference/api.md` lists them.

use std::sync::Arc;

use http::StatusCode;
use shoal_manager_core::services::revision;
use shoal_manager_core::slot::drain::{Step, awaited_volumes, progress};
use shoal_operations::rights::ownership::stack_of;
use shoal_operations::volumes::drain::is_stuck;
use shoal_operations::volumes::{Measurements, Sizes};
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::object::rollout::{Revision, Steering};
use shoal_proto::object::{Slot, Task};
use shoal_proto::spec::{Availability, ServiceSpec};
use shoal_proto::syntax::duration;

use super::access::Cluster;
use super::{convert, find, model};
use crate::access::hide;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json};

async fn steer(context: &Context, request: Request, steering: Steering) -> Answer {
    let cluster = Cluster::open(context).await?;
    let id = find::service(&cluster, request.id())?.id;
    let change = ControlRequest::SteerService { id, steering };
    match cluster.revise(&request, change).await? {
        ControlResponse::Service(_, warnings) if !warnings.is_empty() => {
            json(&serde_json::json!({ "Warnings": warnings }))
        }
        _ => Ok(empty(StatusCode::OK)),
    }
}

pub(crate) async fn pause(context: Arc<Context>, request: Request) -> Answer {
    steer(&context, request, Steering::Pause).await
}

pub(crate) async fn resume(context: Arc<Context>, request: Request) -> Answer {
    steer(&context, request, Steering::Resume).await
}

pub(crate) async fn promote(context: Arc<Context>, request: Request) -> Answer {
    steer(&context, request, Steering::Promote).await
}

pub(crate) async fn rebalance(context: Arc<Context>, request: Request) -> Answer {
    steer(&context, request, Steering::Rebalance).await
}

pub(crate) async fn roll_back(context: Arc<Context>, request: Request) -> Answer {
    let steering = match request.query.text("to") {
        "last-good" => Steering::RollBackToLastGood,
        text => Steering::RollBackTo(text.parse().map_err(|_| {
            ApiError::invalid(format!(
                "invalid revision {text:?}: expected a number or last-good"
            ))
        })?),
    };
    steer(&context, request, steering).await
}

pub(crate) async fn rebalance_status(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;
    let last = service.rebalance.clone().unwrap_or_default();
    json(&model::RebalanceStatus {
        is_running: last.is_running,
        moved_tasks: last.moved,
        error: last.error,
    })
}

pub(crate) async fn history(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;
    let stack = stack_of(&service.spec.labels);
    let now = cluster.manager().now();
    let target = revision::default_target(&cluster, service, now).map(|one| one.revision.number);
    let shown = |record: &Revision, spec: &ServiceSpec| model::Revision {
        number: record.number,
        created_at: record.created_at.to_string(),
        author: hide::author(&request.caller, stack, &record.author),
        claimed_author: hide::author(&request.caller, stack, &record.note.claim),
        change_message: record.note.message.clone(),
        outcome: record.outcome.into_str().to_owned(),
        message: record.message.clone(),
        spec: convert::service_spec_json(&revision::scaled_like(spec, &service.spec)),
        changes: None,
        is_rollback_target: target == Some(record.number),
        comparison: record.comparison.map(|seen| model::CanaryComparison {
            canary_requests: seen.canary_requests,
            canary_errors: seen.canary_errors,
            old_requests: seen.old_requests,
            old_errors: seen.old_errors,
        }),
    };

    let mut all = Vec::from_iter(
        service
            .history
            .iter()
            .map(|former| shown(&former.revision, &former.spec)),
    );
    let current = revision::current(&cluster, service, now);
    all.push(shown(&current, &service.spec));
    for revision in &mut all {
        hide::service(&request.caller, &mut revision.spec);
    }
    // Only now, so that the changes tell nothing about hidden values.
    model::Revision::add_changes(&mut all);
    json(&all)
}

pub(crate) async fn drain(context: Arc<Context>, request: Request) -> Answer {
    let parse = |text: &str| {
        let nanoseconds = duration::with_days(text)
            .map_err(|error| ApiError::invalid(format!("invalid deadline: {error}")))?;
        convert::duration("deadline", nanoseconds)
    };
    let deadline = request.query.get("deadline").map(parse).transpose()?;
    let keeps_volumes = request.query.flag("keep-volumes");
    let cluster = Cluster::open(&context).await?;

    let id = find::node(&cluster, request.id())?.id;
    cluster
        .submit(
            &request.caller,
            ControlRequest::DrainNode {
                id,
                deadline,
                keeps_volumes,
            },
        )
        .await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn drain_status(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let node = find::node(&cluster, request.id())?;
    if node.spec.availability != Availability::Drain {
        return json(&model::DrainStatus::default());
    }

    let volumes = Vec::from_iter(awaited_volumes(&cluster, node.id).into_iter().cloned());
    let measured = Measurements::take(cluster.manager(), &volumes, Sizes::None).await;
    let remaining = progress(&cluster, node.id);
    json(&model::DrainStatus {
        is_drained: true,
        is_stuck: is_stuck(&cluster, node.drain, &remaining, &volumes),
        volumes: measured.show_all(&cluster, &volumes),
        deadline: node.drain.map(|drain| drain.end().to_string()),
        tasks: remaining
            .iter()
            .map(|(task, step)| drained_task(task, step))
            .collect(),
    })
}

fn drained_task(task: &Task, step: &Step) -> model::DrainedTask {
    model::DrainedTask {
        id: task.id.to_string(),
        name: slot_name(task),
        message: step.to_string(),
    }
}

/// Returns the name of a task's service, with the number of the slot if it has one.
pub(super) fn slot_name(task: &Task) -> String {
    match task.slot() {
        Slot::OnNode(_) => task.service_name.to_string(),
        Slot::Numbered(number) => format!("{}.{number}", task.service_name),
    }
}
