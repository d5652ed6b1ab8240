//! Routes of stacks. Docker has none; `deploy/api-types/src/stack.rs` lists them.

pub(crate) mod images;
mod plan;
mod request;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_manager_core::control::stack::{not_found, preview};
use shoal_manager_core::store::Store;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use tokio_util::sync::CancellationToken;

use super::access::{Cluster, unexpected};
use super::model;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};

/// Longest time that a request waits for news of a stack.
const LONGEST_WAIT: Duration = Duration::from_secs(20);

fn accepted(response: ControlResponse) -> Answer {
    match response {
        ControlResponse::Stack { revision, warnings } => {
            json(&model::StackAccepted { revision, warnings })
        }
        other => Err(unexpected(&other)),
    }
}

pub(crate) async fn deploy(context: Arc<Context>, mut request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let note = request.note()?;
    let admitted = request::read(&context, &cluster, &mut request).await?;
    accepted(admitted.with_note(note).send().await?)
}

pub(crate) async fn plan(context: Arc<Context>, mut request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let admitted = request::read(&context, &cluster, &mut request).await?;
    let (wanted, warnings) = admitted.into_stack()?;

    let store = cluster.manager().local();
    let now = cluster.manager().now();
    let mut ids = context.entropy.clone();
    let client = CancellationToken::new();
    let _leaves = client.clone().drop_guard();
    let author = request.caller.name();
    let work = move || {
        let found = preview(&store, &wanted, &mut ids, now, &|| client.is_cancelled());
        let found = found.and_then(|found| found.with_guards(&store, wanted, &author));
        found.map(|found| plan::shown(&store, found))
    };
    let mut shown = blocking::run(work)
        .await
        .map_err(|error| Failure::internal(&error))??;
    shown.warnings.extend(warnings);
    json(&shown)
}

pub(crate) async fn roll_back(context: Arc<Context>, request: Request) -> Answer {
    let parse = |text: &str| {
        text.parse::<u64>()
            .map_err(|_| ApiError::invalid(format!("invalid revision {text:?}: expected a number")))
    };
    let to = request.query.get("to").map(parse).transpose()?;
    let name = request.id().to_owned();
    let cluster = Cluster::open(&context).await?;
    let with_secrets = request.query.flag("with-secrets");
    let change = ControlRequest::RollbackStack {
        name,
        to,
        with_secrets,
    };
    accepted(cluster.revise(&request, change).await?)
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let name = request.id().to_owned();
    let cluster = Cluster::open(&context).await?;
    let change = ControlRequest::RemoveStack(name);
    accepted(cluster.submit(&request.caller, change).await?)
}

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let labelled = cluster
        .services()
        .filter_map(|service| service.spec.labels.get(NAMESPACE_LABEL));
    let names = BTreeSet::from_iter(cluster.stacks().map(|stack| &stack.name).chain(labelled));
    let now = cluster.manager().now();
    let stacks = names
        .into_iter()
        .filter_map(|name| status::stack(&cluster, name, now));
    json(&Vec::from_iter(stacks))
}

pub(crate) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let manager = cluster.manager();
    let name = request.id();
    let seen = request.query.text("seen");
    let shown = |store: &Store| status::stack(store, name, manager.now());
    if !seen.is_empty() {
        let is_known = |store: &Store| shown(store).is_some_and(|stack| stack.cursor == seen);
        manager.wait_while(LONGEST_WAIT, is_known).await;
    }
    json(&shown(&manager.local()).ok_or_else(|| not_found(name))?)
}

pub(crate) async fn history(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id();
    let has_services = cluster.stack_services(name).next().is_some();
    match cluster.stack_by_name(name) {
        Some(stack) => json(&status::history(&request.caller, stack)),
        None if has_services => Err(ApiError::not_found(format!(
            "stack {name} has no revisions until 'shoal stack deploy' takes it over"
        ))),
        None => Err(not_found(name).into()),
    }
}
