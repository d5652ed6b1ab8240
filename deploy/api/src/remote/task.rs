//! The node's side of requests about a task. They become requests about the task's container.

use std::num::NonZeroU16;
use std::sync::Arc;

use super::splice;
use crate::context::Context;
use crate::error::ApiError;
use crate::hijack::{self, RAW_STREAM};
use crate::request::Request;
use crate::response::Answer;
use crate::routes::{containers, exec, files};

/// Returns the id of the container that a task has on this node.
pub(crate) fn container_of(context: &Context, task: &str) -> Result<String, ApiError> {
    let id = task.parse().ok();
    let mut containers = context.engine.list_task_containers().into_iter();
    containers
        .find(|container| Some(container.task) == id)
        .map(|container| container.id)
        .ok_or_else(|| ApiError::not_found(format!("task {task} has no container")))
}

fn for_container(context: &Context, mut request: Request) -> Result<Request, ApiError> {
    request.params = vec![container_of(context, request.id())?];
    Ok(request)
}

/// The manager has checked the rights for the task, so the exec of another container must not be found.
async fn for_exec(context: &Context, mut request: Request) -> Result<Request, ApiError> {
    let container = container_of(context, request.id())?;
    let id = request.params.pop().unwrap_or_default();
    let exec = context.engine.containers().exec_inspect(&id).await?;
    if exec.container_id != container {
        return Err(ApiError::not_found(format!("No such exec instance: {id}")));
    }

    request.params = vec![exec.id];
    Ok(request)
}

pub(super) async fn create_exec(context: Arc<Context>, request: Request) -> Answer {
    let request = for_container(&context, request)?;
    exec::create(context, request).await
}

pub(super) async fn stat(context: Arc<Context>, request: Request) -> Answer {
    let request = for_container(&context, request)?;
    files::stat(context, request).await
}

pub(super) async fn archive(context: Arc<Context>, request: Request) -> Answer {
    let request = for_container(&context, request)?;
    files::archive(context, request).await
}

pub(super) async fn extract(context: Arc<Context>, request: Request) -> Answer {
    let request = for_container(&context, request)?;
    files::extract(context, request).await
}

pub(super) async fn top(context: Arc<Context>, request: Request) -> Answer {
    let request = for_container(&context, request)?;
    containers::top(context, request).await
}

pub(super) async fn start_exec(context: Arc<Context>, request: Request) -> Answer {
    let request = for_exec(&context, request).await?;
    exec::start(context, request).await
}

pub(super) async fn resize_exec(context: Arc<Context>, request: Request) -> Answer {
    let request = for_exec(&context, request).await?;
    exec::resize(context, request).await
}

pub(super) async fn inspect_exec(context: Arc<Context>, request: Request) -> Answer {
    let request = for_exec(&context, request).await?;
    exec::inspect(context, request).await
}

/// Turns the connection into one with a TCP port of the task.
pub(super) async fn connect(context: Arc<Context>, request: Request) -> Answer {
    let container = container_of(&context, request.id())?;
    let port = request.query.text("port").parse::<NonZeroU16>();
    let port = port.map_err(|_| ApiError::invalid("port must be a number from 1 to 65535"))?;
    let upgrade = request
        .upgrade
        .ok_or_else(|| ApiError::invalid("the request needs the header `Upgrade: tcp`"))?;

    let stream = context
        .engine
        .containers()
        .dial(&container, port.get())
        .await?;
    Ok(hijack::take_over(RAW_STREAM, upgrade, |manager| {
        splice::bytes(manager, stream)
    }))
}
