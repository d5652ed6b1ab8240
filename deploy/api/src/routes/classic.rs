//! `POST /build`, the route for build contexts in an archive, and `POST /build/cancel`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use shoal_engine::builder::classic::{ClassicRequest, build};
use shoal_engine::builder::export::ExportRequest;
use shoal_engine::builder::session::given::Given;
use shoal_engine::registry::Credentials;
use shoal_kit::entropy::Entropy;

use super::images::{byte_stream, progress};
use crate::context::Context;
use crate::error::ApiError;
use crate::query::Query;
use crate::request::Request;
use crate::response::{Answer, empty};

/// Parameters that are copied to options of the frontend.
const COPIED: [(&str, &str); 13] = [
    ("dockerfile", "filename"),
    ("target", "target"),
    ("platform", "platform"),
    ("networkmode", "force-network-mode"),
    ("cgroupparent", "cgroup-parent"),
    ("shmsize", "shm-size"),
    ("memory", "memory"),
    ("memswap", "memory-swap"),
    ("cpushares", "cpu-shares"),
    ("cpuperiod", "cpu-period"),
    ("cpuquota", "cpu-quota"),
    ("cpusetcpus", "cpuset-cpus"),
    ("cpusetmems", "cpuset-mems"),
];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Output {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default, deserialize_with = "shoal_engine::model::null_as_default")]
    attrs: BTreeMap<String, String>,
}

/// Reads a parameter that holds JSON.
fn json_of<T: DeserializeOwned + Default>(query: &Query, name: &str) -> Result<T, ApiError> {
    let Some(text) = query.non_empty(name) else {
        return Ok(T::default());
    };
    let read: Result<Option<T>, _> = serde_json::from_str(&text);
    let read = read.map_err(|error| ApiError::invalid(format!("invalid {name}: {error}")));
    Ok(read?.unwrap_or_default())
}

/// Translates the parameters into the options of the frontend.
fn options(query: &Query, gateway: Option<IpAddr>) -> Result<BTreeMap<String, String>, ApiError> {
    if query.flag("squash") {
        return Err(ApiError::invalid(
            "squash is not supported: use a stage and COPY --from",
        ));
    }
    let isolation = query.text("isolation");
    if !isolation.is_empty() && !isolation.eq_ignore_ascii_case("default") {
        return Err(ApiError::invalid(format!(
            "unsupported isolation {isolation:?}: Linux only has \"default\""
        )));
    }
    let mut options = BTreeMap::new();
    for (parameter, option) in COPIED {
        let value = query.text(parameter);
        let unset = match parameter {
            "dockerfile" | "target" | "cpusetcpus" | "cpusetmems" => "",
            "networkmode" | "platform" | "cgroupparent" => "default",
            _ => "0",
        };
        if !value.is_empty() && value != unset {
            options.insert(option.to_owned(), value.to_owned());
        }
    }
    if query.flag("nocache") {
        options.insert("no-cache".to_owned(), String::new());
    }
    if query.flag("pull") {
        options.insert("image-resolve-mode".to_owned(), "pull".to_owned());
    }
    for (parameter, prefix) in [("buildargs", "build-arg:"), ("labels", "label:")] {
        let pairs: BTreeMap<String, Option<String>> = json_of(query, parameter)?;
        // Clients send null for a variable that is not set.
        let pairs = pairs
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        options.extend(pairs.map(|(name, value)| (format!("{prefix}{name}"), value)));
    }
    let hosts = query.all("extrahosts").into_iter();
    let hosts = hosts.map(|host| match (host.strip_suffix(":host-gateway"), gateway) {
        (Some(name), Some(gateway)) => format!("{name}={gateway}"),
        _ => host.replacen(':', "=", 1),
    });
    let hosts: Vec<_> = hosts.collect();
    if !hosts.is_empty() {
        options.insert("add-hosts".to_owned(), hosts.join(","));
    }
    let ulimits: Vec<Ulimit> = json_of(query, "ulimits")?;
    if !ulimits.is_empty() {
        let ulimits = ulimits.iter();
        let ulimits = ulimits.map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard));
        options.insert("ulimit".to_owned(), ulimits.collect::<Vec<_>>().join(","));
    }
    Ok(options)
}

/// Returns the outputs that the client asks for; the image if it names none.
fn exports(query: &Query) -> Result<Vec<ExportRequest>, ApiError> {
    let outputs: Vec<Output> = json_of(query, "outputs")?;
    if outputs.is_empty() {
        let attributes = BTreeMap::from([("name".to_owned(), query.all("t").join(","))]);
        return Ok(vec![ExportRequest {
            number: 0,
            kind: "moby".to_owned(),
            attributes,
        }]);
    }
    let outputs = outputs.into_iter().enumerate();
    let outputs = outputs.map(|(number, output)| ExportRequest {
        number,
        kind: output.kind,
        attributes: output.attrs,
    });
    Ok(outputs.collect())
}

/// Takes the name of a network or `container:NAME` out of the options, because frontends only know the modes
/// `host` and `none`.
fn take_network(options: &mut BTreeMap<String, String>) -> Option<String> {
    const OPTION: &str = "force-network-mode";
    let mode = options.get(OPTION)?.as_str();
    if ["host", "none"].contains(&mode) {
        return None;
    }
    options.remove(OPTION)
}

/// Returns whether the builder can get a context from a place.
fn is_address(remote: &str) -> bool {
    const BEGINNINGS: [&str; 6] = [
        "http://",
        "https://",
        "git://",
        "ssh://",
        "git@",
        "github.com/",
    ];
    BEGINNINGS
        .iter()
        .any(|beginning| remote.starts_with(beginning))
}

pub(super) async fn classic(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let gateways = context.engine.networks().controller().host_gateways();
    let mut options = options(query, gateways.first().copied())?;
    let wants_trace = match query.text("version") {
        "" | "1" => false,
        "2" => true,
        other => {
            let text = format!("invalid version {other:?} of the builder: use 1 or 2");
            return Err(ApiError::invalid(text));
        }
    };
    let mut given = Given {
        context: None,
        logins: Credentials::all_from_header(request.header("x-registry-config")),
    };
    let id = query.non_empty("buildid");
    let id = id.unwrap_or_else(|| format!("classic-{:016x}", Entropy::from_system().next_u64()));
    let entitlements = match query.text("networkmode") {
        "host" => vec!["network.host".to_owned()],
        _ => Vec::new(),
    };
    let network = take_network(&mut options);
    let cache_from = json_of(query, "cachefrom")?;
    let (session, exports) = (query.text("session").to_owned(), exports(query)?);
    let is_quiet = query.flag("q");
    match query.text("remote") {
        "" => given.context = Some(byte_stream(request.body)),
        "client-session" => {}
        remote if is_address(remote) => {
            options.insert("context".to_owned(), remote.to_owned());
        }
        remote => {
            return Err(ApiError::invalid(format!(
                "invalid remote {remote:?}: it must be the URL of a repository, an archive or a Dockerfile"
            )));
        }
    }
    let messages = build(
        context.engine.builder().services(),
        ClassicRequest {
            id,
            session,
            options,
            exports,
            entitlements,
            network,
            cache_from,
            given,
            wants_trace,
            is_quiet,
        },
    );
    let messages = messages.await;
    Ok(progress(messages.map_err(|error| ApiError::from(error.failure))?).await)
}

/// Ends a build that the client has named by `buildid`.
pub(super) async fn cancel(context: Arc<Context>, request: Request) -> Answer {
    let id = request.query.text("id");
    let running = context.engine.builder().services().history.running.get(id);
    match running {
        Some(build) => {
            build.job.cancel.cancel();
            Ok(empty(http::StatusCode::OK))
        }
        None => Err(ApiError::not_found(format!("no build {id:?} is running"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_become_options_of_the_frontend() {
        let query = Query::parse(
            "dockerfile=a%2FDockerfile&t=x&t=y:1&buildargs=%7B%22A%22%3A%221%22%2C%22B%22%3Anull%7D&\
             labels=null&nocache=1&networkmode=default&cpuquota=5&memory=0&shmsize=0&extrahosts=db:::1&pull=1&\
             extrahosts=up:host-gateway&\
             ulimits=%5B%7B%22Name%22%3A%22core%22%2C%22Soft%22%3A0%2C%22Hard%22%3A1%7D%5D",
        );
        let options = options(&query, Some(IpAddr::from([172, 17, 0, 1]))).unwrap();
        let shown: Vec<_> = options
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            shown,
            [
                "add-hosts=db=::1,up=172.17.0.1",
                "build-arg:A=1",
                "cpu-quota=5",
                "filename=a/Dockerfile",
                "image-resolve-mode=pull",
                "no-cache=",
                "ulimit=core=0:1"
            ]
        );
        assert_eq!(exports(&query).unwrap()[0].attributes["name"], "x,y:1");
        let refused = |text: &str| {
            super::options(&Query::parse(text), None)
                .unwrap_err()
                .message()
                .to_owned()
        };
        assert!(refused("squash=1").contains("squash"));
        assert!(refused("isolation=hyperv").contains("hyperv"));
        assert!(refused("buildargs=%7B").contains("buildargs"));
    }
}
