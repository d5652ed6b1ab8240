//! The routes of problems, and of the receivers that hear of them. No answer has the URL of a receiver.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::report::problems::receivers;
use shoal_manager_core::report::trouble::hosts;
use shoal_manager_core::store::Store;
use shoal_operations::problems::{self, delivery};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::ProblemId;
use shoal_proto::object::backup::Hidden;
use shoal_proto::object::problem::receiver::{Receiver, ReceiverRequest};
use shoal_proto::object::problem::{Kind, Problem, ProblemRequest};
use shoal_proto::time::Timestamp;

use super::access::Cluster;
use super::{alone, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json, no_content};

type Answer = Result<Response, ApiError>;

const LONGEST_MUTE_S: u64 = 366 * 24 * 60 * 60;

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    let own = context.alone().await;
    let of_cluster = match Cluster::unconfirmed(&context) {
        Ok(cluster) => {
            let (store, mut found) = problems::list(cluster.manager(), own.is_some()).await?;
            // A manager that cannot write cannot store that, either.
            let error = context.engine.write_error();
            let node = store.node(cluster.manager().node_id());
            if let Some(node) = node.filter(|node| !node.is_unwritable() && !error.is_empty()) {
                found.insert(
                    0,
                    hosts::unwritable(node, &store.node_name(node.id), &error).problem(),
                );
            }
            let now = cluster.manager().now();
            Vec::from_iter(found.iter().map(|problem| listed(&store, problem, now)))
        }
        Err(_) if own.is_some() => Vec::new(),
        Err(error) => return Err(error),
    };
    json(&alone::with_problems(of_cluster, own.as_ref()))
}

fn listed(store: &Store, problem: &Problem, now: Timestamp) -> model::ListedProblem {
    let record = store.problem_record(problem.id());
    model::ListedProblem {
        id: problem.key().to_string(),
        kind: problem.kind.as_str().to_owned(),
        urgency: problem.urgency().to_owned(),
        object: model::ProblemObject {
            kind: problem.object_kind().to_owned(),
            name: problem.name.clone(),
        },
        since: record.and_then(|record| record.since).map(shown),
        cause: problem.cause(),
        next: problem.next.clone(),
        muted_until: record.and_then(|record| record.mute(now)).map(shown),
    }
}

fn shown(time: Timestamp) -> String {
    time.whole_seconds().to_string()
}

pub(crate) async fn mute(context: Arc<Context>, request: Request) -> Answer {
    let seconds = request.query.number::<u64>("seconds")?;
    let seconds = seconds.filter(|seconds| *seconds <= LONGEST_MUTE_S);
    let seconds =
        seconds.ok_or_else(|| ApiError::invalid("a mute needs a time of up to a year"))?;
    let cluster = Cluster::open(&context).await?;

    // A muted problem has a record even while it is absent.
    let key = request.query.text("id");
    let id = ProblemId::of(key);
    let (store, present) = problems::list(cluster.manager(), false).await?;
    let recorded = store
        .problem_record(id)
        .map(|record| record.problem.clone());
    let problem = recorded
        .or_else(|| present.into_iter().find(|one| one.id() == id))
        .or_else(|| expected(&store, key));
    let problem = problem.ok_or_else(|| {
        ApiError::not_found(format!(
            "no problem has the ID {key:?}: see `shoal problems`"
        ))
    })?;

    let until = match seconds {
        0 => Timestamp::ZERO,
        _ => cluster.manager().now().after(Duration::from_secs(seconds)),
    };
    let mute = ControlRequest::Problems(ProblemRequest::Mute { problem, until });
    cluster.submit(&request.caller, mute).await?;
    Ok(no_content())
}

/// Returns a problem that planned work will cause, if its object exists.
fn expected(store: &Store, key: &str) -> Option<Problem> {
    let (kind, name) = key.split_once(':').unwrap_or((key, ""));
    let problem = Problem {
        kind: serde_json::from_value(kind.into()).ok()?,
        name: name.to_owned(),
        ..Problem::default()
    };
    let exists = match problem.object_kind() {
        "service" => store.service_by_name(name).is_some(),
        "node" => store.nodes().any(|node| store.node_name(node.id) == name),
        "volume" => store.volumes_named(name).next().is_some(),
        _ => key == Kind::Majority.as_str(),
    };
    exists.then_some(problem)
}

pub(crate) async fn list_receivers(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let mut all = Vec::from_iter(cluster.receivers().map(|one| listed_receiver(one)));
    all.sort_by(|one, other| one.name.cmp(&other.name));
    json(&all)
}

fn listed_receiver(receiver: &Receiver) -> model::ListedReceiver {
    let outage = receiver.outage.as_ref();
    model::ListedReceiver {
        name: receiver.name.clone(),
        form: receiver.form.into_str().to_owned(),
        waiting: receiver.outbox.len() as u64,
        delivered_at: receiver.delivered_at.map(shown),
        error: outage.map(|one| one.reason.clone()).unwrap_or_default(),
        retry_at: outage.map(|one| shown(one.retry_at)),
    }
}

pub(crate) async fn add_receiver(context: Arc<Context>, mut request: Request) -> Answer {
    let new: model::NewReceiver = request.json().await?;
    let chosen = (!new.form.is_empty()).then(|| new.form.parse());
    let form = delivery::form_of(&new.url, chosen.transpose().map_err(ApiError::invalid)?)?;
    let add = ReceiverRequest::Add {
        name: request.id().to_owned(),
        url: Hidden::new(new.url),
        form,
    };
    submit(&context, &request, add).await
}

pub(crate) async fn remove_receiver(context: Arc<Context>, request: Request) -> Answer {
    let remove = ReceiverRequest::Remove(request.id().to_owned());
    submit(&context, &request, remove).await
}

async fn submit(context: &Context, request: &Request, change: ReceiverRequest) -> Answer {
    let cluster = Cluster::open(context).await?;
    let change = ControlRequest::Receivers(change);
    cluster.submit(&request.caller, change).await?;
    Ok(no_content())
}

pub(crate) async fn test_receiver(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id();
    let receiver = cluster.receiver(name);
    let receiver = receiver.ok_or_else(|| receivers::not_found(name))?;

    let result = delivery::test(&context.engine, &cluster, receiver).await;
    result.map_err(|why| Failure::conflict(format!("cannot tell the receiver {name}: {why}")))?;
    Ok(no_content())
}
