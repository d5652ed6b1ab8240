//! Routes of services.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use shoal_engine::container::record::names;
use shoal_engine::model::Filters;
use shoal_manager_core::report::health::TaskCounts;
use shoal_manager_core::services::revision::{self, Logins};
use shoal_manager_core::slot::is_up_to_date;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::newer::specs;
use shoal_operations::admission::Digests;
use shoal_operations::rights::inherits_login;
use shoal_proto::control::{ControlRequest, ControlResponse, Edit, EndedTask};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::{Service, TaskState, UpdateState, UpdateStatus};
use shoal_proto::spec::{RegistryAuth, ServiceSpec};

use super::access::{Cluster, unexpected};
use super::convert::Resolve;
use super::{convert, find, gate, jobs, model};
use crate::access::{Caller, hide};
use crate::client::Adaptation;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json, json_status};

/// Longest time that the answer to an update waits for the leader to begin it.
const UPDATE_START_LIMIT: Duration = Duration::from_secs(1);

fn shown(caller: &Caller, store: &Store, service: &Service) -> model::Service {
    let mut shown = convert::service(service, |id| store.network(id).map(AsRef::as_ref));
    hide::service(caller, &mut shown.spec);
    if let Some(previous) = &mut shown.previous_spec {
        hide::service(caller, previous);
    }
    if let Some(status) = &mut shown.job_status {
        status.trouble = jobs::trouble(store, service);
    }
    shown
}

pub(super) fn status(tasks: TaskCounts) -> model::ServiceStatus {
    model::ServiceStatus {
        running_tasks: tasks.running,
        desired_tasks: tasks.desired,
        completed_tasks: tasks.completed,
    }
}

fn passes(caller: &Caller, service: &Service, filters: &Filters) -> bool {
    !service.pending_delete
        && filters.matches_prefix("id", &service.id.to_string())
        && filters.matches_prefix("name", &service.spec.name)
        && hide::matches_labels(caller, filters, &service.spec.labels)
        && filters.matches_exactly("mode", service.spec.mode.into_str())
        && filters.matches_exactly("runtime", "container")
}

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    filters.check(&["id", "label", "mode", "name", "runtime"])?;
    let with_status = request.query.flag("status") && request.version.at_least(41);
    let cluster = Cluster::open(&context).await?;
    let services = cluster
        .services()
        .filter(|service| passes(&request.caller, service, &filters))
        .map(|service| {
            let mut shown = shown(&request.caller, &cluster, service);
            shown.service_status = with_status.then(|| status(TaskCounts::of(&cluster, service)));
            shown
        });
    json(&services.collect::<Vec<_>>())
}

pub(crate) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;
    let mut shown = shown(&request.caller, &cluster, service);
    if request.query.flag("insertDefaults") {
        convert::insert_defaults(&mut shown.spec);
    } else if request.wants(Adaptation::DockerProgress) {
        tell_failure(service, &mut shown);
        jobs::end_wait(service, &mut shown);
    }
    json(&shown)
}

/// Replaces the state of a failed update that is or was rolled back by `paused`. Docker's CLI polls the
/// service while it waits for an update. It takes a completed rollback for a success, but exits with an error
/// and the message when it reads `paused`. `docker service inspect` asks for the defaults, too, and therefore
/// shows the real state.
fn tell_failure(service: &Service, shown: &mut model::Service) {
    let is_automatic = |status: &&UpdateStatus| !status.rollback_reason.is_empty();
    let is_rolled_back = service
        .update_status
        .as_ref()
        .filter(is_automatic)
        .is_some_and(|status| status.state != UpdateState::RollbackPaused);
    if let Some(status) = shown.update_status.as_mut().filter(|_| is_rolled_back) {
        UpdateState::Paused.into_str().clone_into(&mut status.state);
    }
}

async fn spec(request: &mut Request) -> Result<model::ServiceSpec, ApiError> {
    let mut spec: model::ServiceSpec = request.json_without_nulls().await?;
    gate::service_spec(&mut spec, request.version);
    Ok(spec)
}

/// Converts a spec, and refuses the settings that an older leader would drop. `own` is `None` for a new service.
pub(super) fn converted(
    context: &Context,
    caller: &Caller,
    store: &Store,
    resolve: &dyn Resolve,
    mut spec: model::ServiceSpec,
    own: Option<&Service>,
) -> Result<ServiceSpec, ApiError> {
    let present = own.map(|own| convert::service_spec_json(&own.spec));
    hide::restore_service(caller, &mut spec, present)?;
    name_local_networks(context, resolve, &mut spec)?;
    let mut spec = convert::service_spec(spec, resolve)?;
    specs::admit_service(&mut spec, own, store)?;
    Ok(spec)
}

/// Replaces this node's IDs of the networks `host` and `bridge` by their names, and refuses other local networks.
fn name_local_networks(
    context: &Context,
    resolve: &dyn Resolve,
    spec: &mut model::ServiceSpec,
) -> Result<(), ApiError> {
    let networks = spec.networks.iter_mut();
    for network in networks.chain(&mut spec.task_template.networks) {
        if resolve.network(&network.target).is_ok() {
            continue;
        }
        let local = context.engine.networks().inspect(&network.target);
        let Some(local) = local.ok().filter(|found| found.scope == "local") else {
            continue;
        };
        // The name of a missing overlay network, such as `db`, may be the beginning of an ID.
        if local.name != network.target && network.target.len() < 12 {
            continue;
        }
        // Each node has its own IDs for these networks, and the cluster knows them by name.
        if !matches!(local.name.as_str(), "host" | "bridge") {
            let text = format!(
                "The network {} cannot be used with services. Only networks scoped to the swarm can be \
                 used, such as those created with the overlay driver.",
                local.name
            );
            return Err(Failure::new(ErrorKind::PermissionDenied, text).into());
        }
        network.target = local.name;
    }
    Ok(())
}

/// Header with the credentials for the registry of a service's image.
const AUTH_HEADER: &str = "x-registry-auth";

/// Adds the client's credentials for the image's registry to a spec. An update without credentials
/// keeps those of `known`.
pub(super) fn add_credentials(spec: &mut ServiceSpec, header: &str, known: Option<&ServiceSpec>) {
    let auth = match header {
        "" => known.map(|known| known.task.container.registry_auth.clone()),
        header => Some(RegistryAuth::new(header)),
    };
    if let Some(auth) = auth.filter(|auth| !auth.is_empty()) {
        Arc::make_mut(&mut spec.task).container.registry_auth = auth;
    }
}

/// Returns the client's credentials, or else the newest ones for the repository of the spec's image; empty if there
/// are none.
pub(super) fn or_stored<'a>(header: &'a str, logins: &'a Logins, spec: &ServiceSpec) -> &'a str {
    match logins.get(&spec.task.container.image) {
        Some(login) if header.is_empty() => login.header(),
        _ => header,
    }
}

/// Generates an unused name for a service that was created without one, as dockerd does.
fn free_name(context: &Context, store: &Store) -> String {
    let mut tries = 0;
    loop {
        let name = names::generate(&context.entropy, tries);
        if store.service_by_name(&name).is_none() {
            return name;
        }
        tries += 1;
    }
}

fn digests(request: &Request) -> Digests {
    Digests {
        is_answered: request.wants(Adaptation::ClusterTags),
        ..Digests::default()
    }
}

pub(crate) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let mut spec = spec(&mut request).await?;
    if spec.name.is_empty() {
        spec.name = free_name(&context, &cluster);
    }
    request.record.name_object(&spec.name);
    let mut spec = converted(&context, &request.caller, &cluster, &*cluster, spec, None)?;
    add_credentials(&mut spec, request.header(AUTH_HEADER), None);
    cluster.follow_names(&mut spec);
    let change = ControlRequest::CreateService(Box::new(spec));
    send_new(&cluster, request, change).await
}

/// `POST /shoal/v1/services/import` creates a service without starting the tasks that have ended elsewhere.
pub(crate) async fn import(context: Arc<Context>, mut request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let body: model::ServiceImport = request.json_without_nulls().await?;
    request.record.name_object(&body.spec.name);

    let mut ended = Vec::new();
    for task in body.ended_tasks {
        let node = match task.node_id.as_str() {
            "" => None,
            name => Some(find::node(&cluster, name)?.id),
        };
        ended.push(EndedTask {
            slot: task.slot,
            node,
            error: task.err,
        });
    }
    let mut spec = Box::new(converted(
        &context,
        &request.caller,
        &cluster,
        &*cluster,
        body.spec,
        None,
    )?);
    add_credentials(&mut spec, request.header(AUTH_HEADER), None);
    let change = ControlRequest::ImportService {
        spec,
        ended,
        final_replicas: body.final_replicas,
    };
    send_new(&cluster, request, change).await
}

async fn send_new(cluster: &Cluster, request: Request, change: ControlRequest) -> Answer {
    let admitted = cluster.admit(&request.caller, change, digests(&request));
    match admitted.await?.with_note(request.note()?).send().await? {
        ControlResponse::Service(service, warnings) => {
            let warnings = Some(warnings).filter(|all| !all.is_empty());
            let body = serde_json::json!({ "ID": service.id.to_string(), "Warnings": warnings });
            json_status(StatusCode::CREATED, &body)
        }
        other => Err(unexpected(&other)),
    }
}

pub(crate) async fn update(context: Arc<Context>, mut request: Request) -> Answer {
    let version = request.query.version("service")?;
    if !matches!(
        request.query.text("registryAuthFrom"),
        "" | "spec" | "previous-spec"
    ) {
        let given = request.query.text("registryAuthFrom");
        return Err(ApiError::invalid(format!(
            "unsupported registryAuthFrom {given:?}: use spec or previous-spec"
        )));
    }
    let cluster = Cluster::open(&context).await?;
    let service = Arc::clone(find::service(&cluster, request.id())?);
    let id = service.id;
    let change = match request.query.text("rollback") {
        "" | "none" => {
            let spec = spec(&mut request).await?;
            // An update must contain the service's name. Only `create` generates a name.
            if spec.name.is_empty() {
                return Err(ApiError::invalid("meta: name must be provided"));
            }
            let mut spec = Box::new(converted(
                &context,
                &request.caller,
                &cluster,
                &*cluster,
                spec,
                Some(&service),
            )?);
            let known = match request.query.text("registryAuthFrom") {
                "previous-spec" => service.previous_spec.as_deref(),
                _ => Some(&service.spec),
            };
            let known = known.filter(|known| inherits_login(&request.caller, &spec, known));
            complete(
                &cluster,
                &service,
                &mut spec,
                request.header(AUTH_HEADER),
                known,
            );
            ControlRequest::UpdateService {
                id,
                version,
                spec,
                edit: edit(&request),
            }
        }
        "previous" => ControlRequest::RollbackService { id, version },
        other => {
            return Err(ApiError::invalid(format!(
                "unrecognized rollback option {other}"
            )));
        }
    };
    let admitted = cluster.admit(&request.caller, change, digests(&request));
    match admitted.await?.with_note(request.note()?).send().await? {
        ControlResponse::Service(_, warnings) => {
            // A script that finds no status after its update would conclude that nothing is left to do.
            let is_pending = |store: &Store| {
                store
                    .service(id)
                    .is_some_and(|service| awaits_update(store, service))
            };
            let manager = cluster.manager();
            manager.wait_while(UPDATE_START_LIMIT, is_pending).await;
            let warnings = Some(warnings).filter(|all| !all.is_empty());
            json(&serde_json::json!({ "Warnings": warnings }))
        }
        other => Err(unexpected(&other)),
    }
}

/// Gives the new spec of a service its login, and the present versions of the secrets and configs of other stacks.
fn complete(
    store: &Store,
    service: &Service,
    spec: &mut ServiceSpec,
    header: &str,
    known: Option<&ServiceSpec>,
) {
    // The service's own login comes first, because another one would begin its update anew.
    let own = Logins::of_service(store, service);
    let shared = Logins::of_tasks(store, service);
    let header = or_stored(or_stored(header, &own, spec), &shared, spec);
    add_credentials(spec, header, known);

    if !revision::is_minor_change(&service.spec, spec) {
        store.follow_names(spec);
    }
}

/// `service update` of both command lines refers to the stored spec for its login. Tools that deploy files do not.
fn edit(request: &Request) -> Option<Edit> {
    (request.query.text("registryAuthFrom") == "spec").then(|| Edit {
        lifted: request
            .query
            .get("lift")
            .into_iter()
            .flat_map(|all| all.split(','))
            .map(str::to_owned)
            .collect(),
    })
}

/// `POST /shoal/v1/services/{id}/restart` makes a forced update, for clients that cannot send the spec back unchanged.
pub(crate) async fn restart(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;
    let mut spec = Box::new(service.spec.clone());
    let task = Arc::make_mut(&mut spec.task);
    task.force_update = task.force_update.wrapping_add(1);
    cluster.follow_names(&mut spec);

    let change = ControlRequest::UpdateService {
        id: service.id,
        version: service.meta.version,
        spec,
        edit: None,
    };
    match cluster.revise(&request, change).await? {
        ControlResponse::Service(_, warnings) => json(&serde_json::json!({ "Warnings": warnings })),
        other => Err(unexpected(&other)),
    }
}

/// Returns whether tasks of a service have to be replaced, and the leader has not begun that update yet.
fn awaits_update(store: &Store, service: &Arc<Service>) -> bool {
    service.update_status.is_none()
        && store.tasks_of_service(service.id).any(|task| {
            task.desired_state <= TaskState::Running
                && task.status.state <= TaskState::Running
                && !is_up_to_date(store, task, service)
        })
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = find::service(&cluster, request.id())?.id;
    cluster
        .submit(&request.caller, ControlRequest::RemoveService(id))
        .await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::super::test_store::{self, SERVICE};
    use super::*;

    #[test]
    fn an_update_keeps_credentials_unless_it_brings_new_ones() {
        let auth = |spec: &ServiceSpec| spec.task.container.registry_auth.header().to_owned();
        let mut before = ServiceSpec::default();
        add_credentials(&mut before, "old", None);
        assert_eq!(auth(&before), "old");
        let mut after = ServiceSpec::default();
        add_credentials(&mut after, "", Some(&before));
        assert_eq!(auth(&after), "old");
        add_credentials(&mut after, "new", Some(&before));
        assert_eq!(auth(&after), "new");
        let mut without = ServiceSpec::default();
        add_credentials(&mut without, "", None);
        assert_eq!(auth(&without), "");
        let shown = serde_json::to_string(&convert::service_spec_json(&after)).expect("json");
        assert!(!shown.contains("new"), "{shown}");
    }

    #[test]
    fn status_counts_running_and_desired_tasks() {
        let store = test_store::store();
        let service = store.service(SERVICE).expect("service");
        let status = status(TaskCounts::of(&store, service));
        assert_eq!((status.running_tasks, status.desired_tasks), (1, 2));
    }

    #[test]
    fn an_update_is_awaited_only_if_it_replaces_tasks() {
        let store = test_store::store();
        let mut service = Service::clone(store.service(SERVICE).expect("service"));
        let awaits = |service: &Service| awaits_update(&store, &Arc::new(service.clone()));
        service.spec_version += 1;
        assert!(!awaits(&service));
        Arc::make_mut(&mut service.spec.task).force_update = 1;
        assert!(awaits(&service));
        service.update_status = Some(UpdateStatus::default());
        assert!(!awaits(&service));
    }

    #[test]
    fn a_service_in_dockers_shape() {
        let store = test_store::store();
        let service = store.service(SERVICE).expect("service");
        let shown = serde_json::to_value(shown(&Caller::Tcp, &store, service)).expect("json");
        assert_eq!(shown["Endpoint"]["VirtualIPs"][0]["Addr"], "10.0.1.2/24");
        assert_eq!(shown["Endpoint"]["Spec"]["Mode"], "vip");
        assert_eq!(shown["Spec"]["Mode"]["Replicated"]["Replicas"], 2);
        assert_eq!(shown["CreatedAt"], "1970-01-01T00:00:01Z");
        assert!(shown.get("UpdateStatus").is_none() && shown.get("ServiceStatus").is_none());
    }

    #[test]
    fn dockers_cli_hears_of_a_failed_update() {
        let told = |state, reason: &str| {
            let service = Service {
                update_status: Some(UpdateStatus {
                    state,
                    message: "why".to_owned(),
                    rollback_reason: reason.to_owned(),
                    ..UpdateStatus::default()
                }),
                ..Service::default()
            };
            let mut shown = shown(&Caller::Tcp, &test_store::store(), &service);
            tell_failure(&service, &mut shown);
            shown.update_status.expect("a status").state
        };
        let reason = "failure of a task";
        assert_eq!(told(UpdateState::RollbackStarted, reason), "paused");
        assert_eq!(told(UpdateState::RollbackCompleted, reason), "paused");
        assert_eq!(told(UpdateState::RollbackPaused, reason), "rollback_paused");
        assert_eq!(told(UpdateState::Updating, ""), "updating");
        let by_hand = told(UpdateState::RollbackCompleted, "");
        assert_eq!(by_hand, "rollback_completed");
    }

    #[test]
    fn filters_choose_services() {
        let store = test_store::store();
        let service = store.service(SERVICE).expect("service");
        let passes = |filters: &str| {
            passes(
                &Caller::Tcp,
                service,
                &Filters::parse(filters).expect("filters"),
            )
        };
        assert!(passes(
            r#"{"name":["we"],"mode":["replicated"],"label":["tier"]}"#
        ));
        assert!(!passes(r#"{"mode":["global"]}"#));
        assert!(!passes(r#"{"name":["eb"]}"#));
        assert!(
            passes(r#"{"runtime":["container","plugin"]}"#) && !passes(r#"{"runtime":["plugin"]}"#)
        );
    }
}
