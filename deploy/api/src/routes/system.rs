//! Routes about the daemon: ping, version, info, events and disk usage.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};
use shoal_doctor::alone::Alone;
use shoal_engine::container::ListOptions;
use shoal_engine::events::Delivery;
use shoal_engine::model::image::ImageListOptions;
use shoal_node::control::{LocalNodeState, LocalNodeStatus, STRAY_TASKS};
use shoal_proto::error::Failure;
use shoal_proto::object::UserRole;
use shoal_proto::time::Timestamp;

use super::build_cache;
use super::images::count_users;
use super::streams::json_line;
use crate::access::hide;
use crate::context::{Context, DaemonFacts};
use crate::error::ApiError;
use crate::gate;
use crate::outputs;
use crate::request::Request;
use crate::response::{self, Answer, json as json_response};
use crate::swarm;
use crate::version::ApiVersion;

pub(super) async fn ping(context: Arc<Context>, _: Request) -> Answer {
    let status = context.node.status();
    let mut answer = response::text(StatusCode::OK, "OK");
    let headers = answer.headers_mut();
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-cache, no-store, must-revalidate"),
    );
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    // Version 2 is BuildKit's protocol, and version 1 the classic route.
    headers.insert("builder-version", HeaderValue::from_static("2"));
    headers.insert("swarm", HeaderValue::from_static(swarm_header(&status)));
    Ok(answer)
}

pub(super) async fn who_am_i(_: Arc<Context>, request: Request) -> Answer {
    let caller = &request.caller;
    let person = caller.personal_limits();
    let stacks = person.into_iter().flat_map(|user| &user.stacks);
    json_response(&swarm::model::WhoAmI {
        name: caller.name(),
        role: person.map_or(UserRole::Admin, |user| user.role),
        stacks: stacks.cloned().collect(),
    })
}

fn swarm_header(status: &LocalNodeStatus) -> &'static str {
    match status.state {
        LocalNodeState::Active if status.control_available => "active/manager",
        LocalNodeState::Active => "active/worker",
        other => other.into_str(),
    }
}

pub(super) async fn version(context: Arc<Context>, _: Request) -> Answer {
    let engine = context.engine.version();
    let product = &context.version;
    let experimental = context.facts.load().experimental;
    let max = ApiVersion::MAX.to_string();
    let min = ApiVersion::MIN.to_string();
    let own = json!({
        "Name": "Shoal",
        "Version": product.version,
        "Details": { "GitCommit": product.git_commit },
    });
    let mut components = vec![json!({
        "Name": "Engine",
        "Version": engine.version,
        "Details": {
            "ApiVersion": max,
            "Arch": engine.arch,
            "BuildTime": product.build_time,
            "Experimental": experimental.to_string(),
            "GitCommit": product.git_commit,
            "GoVersion": "",
            "KernelVersion": engine.kernel_version,
            "MinAPIVersion": min,
            "Os": engine.os,
        },
    })];
    components.push(own);
    let (runtime, runtime_version) = &engine.runtime;
    if !runtime.is_empty() {
        components.push(
            json!({ "Name": runtime, "Version": runtime_version, "Details": { "GitCommit": "" } }),
        );
    }
    json_response(&json!({
        "Platform": { "Name": format!("Shoal {}", product.version) },
        "Components": components,
        "Version": engine.version,
        "ApiVersion": max,
        "MinAPIVersion": min,
        "GitCommit": product.git_commit,
        "GoVersion": "",
        "Os": engine.os,
        "Arch": engine.arch,
        "KernelVersion": engine.kernel_version,
        "BuildTime": product.build_time,
    }))
}

pub(super) async fn info(context: Arc<Context>, request: Request) -> Answer {
    let engine = serde_json::to_value(context.engine.info().await)
        .map_err(|error| Failure::internal(&error))?;
    let volume_drivers = context.engine.volumes().drivers().await?;
    let alone = context.alone().await;
    let facts = context.facts.load();
    let [http_proxy, https_proxy, no_proxy] = &facts.proxies;
    let mut info = json!({
        "Plugins": {
            "Volume": volume_drivers,
            "Network": ["bridge", "host", "macvlan", "null", "overlay"],
            "Authorization": null,
            "Log": shoal_engine::container::validate::logging::DRIVERS,
        },
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": registry_config(&facts),
        "GenericResources": generic_resources(&context),
        "HttpProxy": http_proxy,
        "HttpsProxy": https_proxy,
        "NoProxy": no_proxy,
        "ExperimentalBuild": facts.experimental,
        "Isolation": "",
        "ContainerdCommit": { "ID": "" },
        "RuncCommit": { "ID": "" },
        "InitCommit": { "ID": "" },
        "ProductLicense": "",
        "CDISpecDirs": context.engine.device_folders(),
        "DiscoveredDevices": discovered_devices(&context).await,
    });
    if let (Value::Object(info), Value::Object(engine)) = (&mut info, engine) {
        info.extend(engine);
        info.insert("Debug".to_owned(), json!(facts.debug));
        info.insert(
            "Warnings".to_owned(),
            warnings(info.get("Warnings"), &context, alone.as_ref()),
        );
        info.insert(
            "Swarm".to_owned(),
            swarm::info::info(&context, &request.caller, alone.as_ref()).await,
        );
        gate::shown::info(info, request.version);
    }
    json_response(&info)
}

async fn discovered_devices(context: &Context) -> Value {
    let devices = context.engine.devices().await;
    let shown = |name| json!({ "Source": "cdi", "ID": name });
    list_or_null(devices.iter().map(shown).collect())
}

fn registry_config(facts: &DaemonFacts) -> Value {
    let index = |name: &str, mirrors: &[String], secure: bool| {
        (
            name.to_owned(),
            json!({ "Name": name, "Mirrors": mirrors, "Secure": secure, "Official": secure }),
        )
    };
    let insecure = facts
        .insecure_hosts
        .iter()
        .map(|name| index(name, &[], false));
    let indexes: serde_json::Map<_, _> = std::iter::once(index("docker.io", &facts.mirrors, true))
        .chain(insecure)
        .collect();
    json!({
        "InsecureRegistryCIDRs": facts.insecure_subnets,
        "IndexConfigs": indexes,
        "Mirrors": facts.mirrors,
    })
}

fn generic_resources(context: &Context) -> Value {
    let options = context.engine.options();
    let all = crate::swarm::convert::generic_json(
        &options.generic_resources,
        Some(&options.named_resources),
    );
    list_or_null(all.iter().map(|one| json!(one)).collect())
}

fn warnings(of_engine: Option<&Value>, context: &Context, alone: Option<&Alone>) -> Value {
    let has_strays = context.node.status().state == LocalNodeState::Inactive
        && !context.engine.list_task_containers().is_empty();
    let facts = context.facts.load();
    let of_engine = of_engine
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .cloned();
    let all: Vec<Value> = facts
        .warnings
        .iter()
        .map(|text| json!(text))
        .chain(of_engine)
        .chain(has_strays.then(|| json!(format!("WARNING: {STRAY_TASKS}"))))
        .chain(
            alone
                .into_iter()
                .flat_map(swarm::alone::warnings)
                .map(Value::String),
        )
        .collect();
    list_or_null(all)
}

/// Go writes `null` for an empty list.
fn list_or_null(items: Vec<Value>) -> Value {
    json!((!items.is_empty()).then_some(items))
}

pub(super) async fn events(context: Arc<Context>, request: Request) -> Answer {
    // Unlike for logs, 0 is a time here: it asks for all remembered events.
    let since = match request.query.text("since") {
        "0" => Some(Timestamp(1)),
        "-1" => None,
        _ => request.query.instant("since")?,
    };
    let until = request.query.instant("until")?;
    if let (Some(since), Some(until)) = (since, until)
        && since > until
    {
        let since = request.query.text("since");
        let until = request.query.text("until");
        return Err(ApiError::invalid(format!(
            "`since` time ({since}) cannot be after `until` time ({until})"
        )));
    }
    let filters = request.query.filters()?;
    hide::check_event_filters(&request.caller, filters.get("label"))?;
    let mut events = context
        .engine
        .events()
        .subscribe(since, until, filters.clone())?;
    if filters.get("type").any(|kind| kind == "task") {
        let of_tasks = swarm::task_events::subscribe(&context, since, until, filters.clone());
        events = futures::stream::select(events, of_tasks).boxed();
    }
    let caller = request.caller;
    // The pace of such a reader delays containers.
    if outputs::is_compose(&filters) && caller.limits().is_none() {
        let open = Arc::clone(&context.outputs);
        events = outputs::paced(context.engine.clone(), open, filters, events);
    }
    let lines = events.filter_map(move |delivery| {
        std::future::ready(match delivery {
            Delivery::Event(event) => {
                let without_author = hide::event(&caller, &event);
                let shown = without_author.as_ref().unwrap_or(&event);
                hide::sees_events(&caller, &event.scope).then(|| json_line(shown))
            }
            Delivery::Lost(count) => {
                tracing::warn!(
                    count,
                    "API client reads events too slowly: dropped some events"
                );
                None
            }
        })
    });
    Ok(response::stream("application/json", lines))
}

/// Kinds of objects whose disk usage a request can select with the parameter `type`.
const USAGES: [&str; 4] = ["container", "image", "volume", "build-cache"];

/// Measures the disk usage of images, containers, volumes and the build cache.
pub(super) async fn disk_usage(context: Arc<Context>, request: Request) -> Answer {
    let wanted = if request.version.at_least(42) {
        request.query.all("type")
    } else {
        Vec::new()
    };
    if let Some(unknown) = wanted.iter().find(|kind| !USAGES.contains(&kind.as_str())) {
        return Err(ApiError::invalid(format!("unknown object type: {unknown}")));
    }
    let wants = |kind: &str| wanted.is_empty() || wanted.iter().any(|given| given == kind);
    let mut usage = json!({
        "LayersSize": 0,
        "Images": null,
        "Containers": null,
        "Volumes": null,
        "BuildCache": null,
    });
    if wants("image") {
        let options = ImageListOptions {
            all: true,
            shared_size: true,
            packed_size: true,
            ..ImageListOptions::default()
        };
        let mut images = context.engine.images().list(&options)?;
        count_users(&context, &mut images).await?;
        let store = context.engine.images();
        let cache = &context.engine.builder().services().cache;
        let cached = cache.own_bytes(&store.used_layers());
        let bytes = store.layers_usage().bytes.saturating_sub(cached);
        usage["LayersSize"] = json!(bytes);
        usage["Images"] = json!(gate::shown::images(images, request.version)?);
    }
    if wants("container") {
        let options = ListOptions {
            all: true,
            size: true,
            ..ListOptions::default()
        };
        let mut containers = context.engine.containers().list(options).await?;
        gate::shown::containers(&mut containers, request.version);
        usage["Containers"] = json!(containers);
    }
    if wants("volume") {
        usage["Volumes"] = json!(context.engine.volumes().usage().await?);
    }
    if wants("build-cache") {
        usage["BuildCache"] = build_cache::list(&context, request.version).await?;
    }
    gate::shown::disk_usage(&mut usage, request.version);
    json_response(&usage)
}
