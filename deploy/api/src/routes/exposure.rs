//! The routes about the software and the vulnerabilities of running tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_operations::exposure::{self, Selection};

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

type Answer = Result<Response, ApiError>;

/// Tells a manager the id of each running task's image.
pub(crate) async fn task_images(context: Arc<Context>, _: Request) -> Answer {
    let tasks = context.engine.running_tasks().into_iter();
    json(&Vec::from_iter(tasks.map(|task| (task.task, task.image))))
}

pub(crate) async fn show(context: Arc<Context>, _: Request) -> Answer {
    Cluster::open(&context).await?;
    json(&context.operations.exposure.latest())
}

pub(crate) async fn scan(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    context
        .operations
        .advisories
        .check_ids(request.query.all("id"))
        .await?;
    let selection = Selection::new(request.query.all("id"), &request.query.all("package"));
    let mut named = BTreeSet::new();
    for name in request.query.all("service") {
        named.insert(find::service(&cluster, &name)?.id);
    }

    json(
        &exposure::scan(
            &context.operations.exposure,
            cluster.manager(),
            named,
            &selection,
        )
        .await?,
    )
}
