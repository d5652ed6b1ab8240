//! The routes about the software and the vulnerabilities of running tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_operations::exposure::{self, Selection};

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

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
    let ids = request.query.all("id");
    context.operations.advisories.check_ids(ids.clone()).await?;
    let selection = Selection::new(ids, &request.query.all("package"));
    let mut named = BTreeSet::new();
    for name in request.query.all("service") {
        named.insert(find::service(&cluster, &name)?.id);
    }

    let monitor = &context.operations.exposure;
    json(&exposure::scan(monitor, cluster.manager(), named, &selection).await?)
}
