//! Container routes that answer with a single document. [`super::streams`] has the routes that
//! answer with a stream.

use std::sync::Arc;

use http::StatusCode;
use serde_json::Value;
use shoal_engine::container::{ListOptions, RemoveOptions, StopOptions};
use shoal_engine::model::go_json::Tree;
use shoal_engine::model::{
    ContainerConfig, CreateRequest, HostConfig, NetworkingConfig, OwnFile, UpdateRequest,
};
use shoal_engine::stats::Cgroups;
use shoal_operations::policy;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::host::LIMIT_BANDWIDTH;
use shoal_proto::extension::misplaced;

use super::checkpoints;
use crate::client::Adaptation;
use crate::context::Context;
use crate::error::ApiError;
use crate::gate;
use crate::request::{Request, decode_value};
use crate::response::{Answer, empty, json, json_status, no_content};

pub(super) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let mut filters = query.filters()?;
    for old in ["since", "before"] {
        if let Some(value) = query.non_empty(old) {
            filters = filters.with(old, value);
        }
    }
    let limit = query
        .number::<i64>("limit")?
        .and_then(|limit| usize::try_from(limit).ok())
        .filter(|limit| *limit > 0);
    let options = ListOptions {
        all: query.flag("all"),
        limit,
        size: query.flag("size"),
        filters,
    };
    let mut list = context.engine.containers().list(options).await?;
    gate::shown::containers(&mut list, request.version);
    json(&list)
}

/// Decodes the body of a create request. The body has the members of a
/// [`ContainerConfig`] and a few more, which are decoded separately.
fn create_request(body: impl Into<Tree>) -> Result<CreateRequest, ApiError> {
    let mut body = body.into();
    let host_config = body.take("HostConfig");
    let networking_config = body.take("NetworkingConfig");
    let own_files = decode_value::<Option<Vec<OwnFile>>>(body.take("Files"))?.unwrap_or_default();
    let runtime = decode_value(body.take("Runtime"))?;
    let mut host_config = decode_value::<Option<HostConfig>>(host_config)?.unwrap_or_default();
    // docker-py sends `Runtime` beside `HostConfig` instead of inside it. dockerd ignores this
    // member and starts the container with the default runtime. Shoal uses the runtime that the
    // user asked for.
    match runtime {
        Value::Null => {}
        Value::String(name) if host_config.runtime.is_empty() => host_config.runtime = name,
        Value::String(_) => {}
        _ => {
            return Err(ApiError::invalid(
                "Runtime must be a string: the name of a runtime",
            ));
        }
    }
    let config: ContainerConfig = decode_value(body)?;
    // A tool that creates a container anew sends both, and only the field knows of updates.
    let label = config.labels.get(LIMIT_BANDWIDTH);
    if let Some(text) = label.filter(|_| host_config.limit_bandwidth.is_none()) {
        let invalid = |error| ApiError::invalid(format!("label {LIMIT_BANDWIDTH}: {error}"));
        host_config.limit_bandwidth = Some(text.parse().map_err(invalid)?);
    }
    Ok(CreateRequest {
        config,
        host_config,
        networking_config: decode_value::<Option<NetworkingConfig>>(networking_config)?
            .unwrap_or_default(),
        own_files,
        ..CreateRequest::default()
    })
}

pub(super) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    request.record.name_object(request.query.text("name"));
    let mut body = create_request(request.json::<Tree>().await?)?;
    body.platform = request.query.text("platform").to_owned();
    if body.config.image.is_empty() {
        return Err(ApiError::invalid(
            "no image was given: the member Image is missing or empty",
        ));
    }
    let mut told = gate::create(&mut body, request.version, Cgroups::of_host().is_unified())?;
    let ignored = misplaced(&body.config.labels).filter(|(label, _)| *label != LIMIT_BANDWIDTH);
    told.extend(ignored.map(|(_, warning)| warning));
    let mut created = policy::containers::create(
        &context.operations.policy,
        request.query.non_empty("name"),
        body,
    )
    .await?;
    if let Some(name) = context.engine.containers().name(&created.id) {
        request.record.name_object(&name);
    }
    created.warnings.extend(told);
    json_status(StatusCode::CREATED, &created)
}

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let mut shown = context
        .engine
        .containers()
        .inspect(request.id(), request.query.flag("size"))
        .await?;
    gate::shown::container(&mut shown, request.version);
    json(&shown)
}

pub(crate) async fn top(context: Arc<Context>, request: Request) -> Answer {
    json(
        &context
            .engine
            .containers()
            .top(request.id(), request.query.text("ps_args"))
            .await?,
    )
}

pub(super) async fn start(context: Arc<Context>, request: Request) -> Answer {
    // Up to API 1.23, the body could contain a `HostConfig`. As dockerd does, refuse such a body,
    // but accept short ones such as `null` and `{}`.
    let length = request.header("content-length").parse().unwrap_or(0_u64);
    if length > 7
        || request
            .header("transfer-encoding")
            .eq_ignore_ascii_case("chunked")
    {
        return Err(ApiError::invalid(
            "starting container with non-empty request body was deprecated since API v1.22 and \
             removed in v1.24",
        ));
    }
    if request.wants(Adaptation::ComposeStart) {
        crate::outputs::await_subscription(&context.engine, &context.outputs, request.id()).await;
    }
    if !checkpoints::start_from(&context, &request).await?
        && !resume_slot(&context, request.id()).await?
    {
        let started = context.engine.containers().start(request.id()).await;
        explain_task(&context, request.id(), started).await?;
    }
    Ok(no_content())
}

/// Asks the managers for a new task if a person has stopped this container of a task. Returns `false` for any other
/// container.
async fn resume_slot(context: &Context, container: &str) -> Result<bool, Failure> {
    let found = context.engine.containers().of_task(container);
    let Some(halted) = found.filter(|one| one.is_halted && !one.phase.is_running()) else {
        return Ok(false);
    };
    let Some(agent) = context.node.agent().filter(|one| one.can_resume_slots()) else {
        return Ok(false);
    };
    agent.resume_slot(halted.task).await.map(|()| true)
}

/// Restarts the container of a task as a stop and a start would, because its exit ends the task. Returns `false` for any
/// other container, and on a node without a manager, which restarts the task in place.
async fn restart_task(
    context: &Context,
    container: &str,
    options: StopOptions,
) -> Result<bool, Failure> {
    let containers = context.engine.containers();
    let is_running = containers
        .of_task(container)
        .is_some_and(|one| one.phase.is_running());
    if !is_running {
        return resume_slot(context, container).await;
    }
    let agent = context.node.agent();
    if !agent.is_some_and(|one| one.can_resume_slots() && one.session().borrow().connected) {
        return Ok(false);
    }

    match containers.stop(container, options).await {
        Err(failure) if failure.kind != ErrorKind::NotModified => return Err(failure),
        _ => {}
    }
    match resume_slot(context, container).await {
        // The restart policy may have replaced the task already.
        Err(failure) if failure.kind != ErrorKind::Conflict => Err(failure),
        _ => Ok(true),
    }
}

fn stop_options(request: &Request) -> Result<StopOptions, ApiError> {
    let mut options = StopOptions {
        signal: request.query.non_empty("signal"),
        timeout_s: request.query.number("t")?,
    };
    gate::stop(&mut options, request.version);
    Ok(options)
}

pub(super) async fn stop(context: Arc<Context>, request: Request) -> Answer {
    context
        .engine
        .containers()
        .stop(request.id(), stop_options(&request)?)
        .await?;
    Ok(no_content())
}

pub(super) async fn restart(context: Arc<Context>, request: Request) -> Answer {
    if restart_task(&context, request.id(), stop_options(&request)?).await? {
        return Ok(no_content());
    }

    let containers = context.engine.containers();
    let started = containers
        .restart(request.id(), stop_options(&request)?)
        .await;
    explain_task(&context, request.id(), started).await?;
    Ok(no_content())
}

/// Explains why the container of a task does not start again: its networks and secrets go when the task ends.
async fn explain_task<T>(
    context: &Context,
    container: &str,
    started: Result<T, Failure>,
) -> Result<(), Failure> {
    let Err(mut failure) = started else {
        return Ok(());
    };
    if matches!(failure.kind, ErrorKind::Conflict | ErrorKind::Unavailable)
        && let Ok(found) = context.engine.containers().inspect(container, false).await
        && !found.state.running
        // An image that was committed from a task passes the labels on.
        && let Some(task) = found.config.labels.get("com.docker.swarm.task.id")
        && found.name.ends_with(task)
        && let Some(service) = found.config.labels.get("com.docker.swarm.service.name")
    {
        failure.message = format!(
            "the container is a task of the service {service}, which replaces stopped tasks: restart them with \
             'docker service update --force {service}' ({failure})"
        );
    }
    Err(failure)
}

pub(super) async fn kill(context: Arc<Context>, request: Request) -> Answer {
    let signal = request.query.non_empty("signal");
    context
        .engine
        .containers()
        .kill(request.id(), signal.as_deref())
        .await?;
    Ok(no_content())
}

pub(super) async fn pause(context: Arc<Context>, request: Request) -> Answer {
    context.engine.containers().pause(request.id()).await?;
    Ok(no_content())
}

pub(super) async fn unpause(context: Arc<Context>, request: Request) -> Answer {
    context.engine.containers().unpause(request.id()).await?;
    Ok(no_content())
}

pub(super) async fn rename(context: Arc<Context>, request: Request) -> Answer {
    let name = request.query.text("name");
    if name.is_empty() {
        return Err(ApiError::invalid("Neither old nor new names may be empty"));
    }
    context
        .engine
        .containers()
        .rename(request.id(), name)
        .await?;
    Ok(no_content())
}

pub(super) async fn update(context: Arc<Context>, mut request: Request) -> Answer {
    let body: Option<UpdateRequest> = request.json_or_default().await?;
    let mut body = body.unwrap_or_default();
    gate::update(&mut body, request.version);
    json(
        &context
            .engine
            .containers()
            .update(request.id(), body)
            .await?,
    )
}

/// Returns the height and width of a terminal, in characters, from the query of a `resize` request.
pub(super) fn terminal_size(request: &Request) -> Result<(u16, u16), ApiError> {
    let size = |key: &str, name: &str| {
        let text = request.query.text(key);
        let reason = match text.parse::<i128>().map(u32::try_from) {
            Ok(Ok(size)) => return Ok(u16::try_from(size).unwrap_or(u16::MAX)),
            Ok(Err(_)) => "value out of range",
            Err(_) => "invalid syntax",
        };
        Err(ApiError::invalid(format!(
            "invalid resize {name} {text:?}: {reason}"
        )))
    };
    Ok((size("h", "height")?, size("w", "width")?))
}

pub(super) async fn resize(context: Arc<Context>, request: Request) -> Answer {
    let (height, width) = terminal_size(&request)?;
    context
        .engine
        .containers()
        .resize(request.id(), height, width)
        .await?;
    Ok(empty(StatusCode::OK))
}

pub(super) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let options = RemoveOptions {
        force: query.flag("force"),
        volumes: query.flag("v"),
        link: query.flag("link"),
    };
    context
        .engine
        .containers()
        .remove(request.id(), options)
        .await?;
    Ok(no_content())
}

pub(super) async fn prune(context: Arc<Context>, request: Request) -> Answer {
    json(
        &context
            .engine
            .containers()
            .prune(request.query.filters()?)
            .await?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creation_is_read_whatever_the_case_of_its_members() {
        let body = r#"{"image":"a","Cmd":"sh","Labels":{"Image":"b"},"healthCheck":{"RETRIES":3},
            "hostConfig":{"pidsLimit":5,"restartpolicy":{"name":"always"}},
            "NetworkingConfig":{"endpointsConfig":{"net":{"ipamConfig":{"IPv4Address":"10.0.0.9"}}}}}"#;
        let made =
            create_request(serde_json::from_str::<Tree>(body).expect("json")).expect("request");
        assert_eq!(
            (
                made.config.image.as_str(),
                made.config.labels["Image"].as_str()
            ),
            ("a", "b")
        );
        assert_eq!(
            (
                made.config.cmd,
                made.config.healthcheck.expect("check").retries
            ),
            (Some(vec!["sh".to_owned()]), 3)
        );
        assert_eq!(
            (
                made.host_config.pids_limit,
                made.host_config.restart_policy.name.as_str()
            ),
            (Some(5), "always")
        );
        let endpoints = made.networking_config.endpoints_config.expect("endpoints");
        let endpoint = endpoints["net"].as_ref().expect("settings");
        assert_eq!(
            endpoint
                .ipam_config
                .as_ref()
                .expect("addresses")
                .ipv4_address,
            "10.0.0.9"
        );
        assert!(create_request(serde_json::json!({ "HostConfig": null, "Image": "a" })).is_ok());
        assert!(create_request(serde_json::json!([])).is_err());
        let beside = serde_json::json!({ "Runtime": "runc", "HostConfig": null });
        assert_eq!(
            create_request(beside).expect("request").host_config.runtime,
            "runc"
        );
        assert!(create_request(serde_json::json!({ "Runtime": null })).is_ok());
        let error = create_request(serde_json::json!({ "Runtime": 5 })).expect_err("no text");
        assert!(error.message().contains("Runtime"), "{}", error.message());
        let twice =
            r#"{"hostconfig": {"PidsLimit": 1, "Memory": 9}, "HostConfig": {"PidsLimit": 2}}"#;
        let twice: Tree = serde_json::from_str(twice).expect("json");
        let host = create_request(twice).expect("request").host_config;
        assert_eq!((host.pids_limit, host.memory), (Some(2), 9));
    }
}
