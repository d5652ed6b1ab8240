//! Frontends in images, such as that of `# syntax=example.com/frontend`. They run in a container, and call the
//! gateway over their standard streams.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use shoal_buildkit::gateway::llb_bridge_server::LlbBridgeServer;
use shoal_buildkit::pb;
use tokio::io::{AsyncWrite, DuplexStream, duplex, split};
use tonic::transport::Server;

use super::resolve::graph_of;
use super::{Bridge, Gateway, MAX_MESSAGE, result};
use crate::frontend::{Answer, AnswerAttestation, AnswerTarget, RunImage};
use crate::operation::source::image::FoundImage;
use crate::worker::{ContainerMount, ContainerRequest, MountSource, ProcessRequest};
use crate::{BuildError, Job, Services, Tree};

/// Bytes that wait between a frontend and the gateway.
const BUFFER: usize = 256 << 10;
/// Bytes of a frontend's error output that its error message contains.
const LONGEST_ERROR: usize = 4 << 10;

const INPUTS: &str = "moby.buildkit.frontend.inputs";

/// What a frontend's image says of itself.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Document {
    config: Config,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: String,
    user: String,
    labels: Option<BTreeMap<String, String>>,
}

impl Config {
    fn label(&self, name: &str) -> &str {
        let labels = self.labels.as_ref();
        labels
            .and_then(|labels| labels.get(name))
            .map_or("", String::as_str)
    }
}

/// Runs frontends that are images, for [`crate::frontend::solve`].
pub const RUN_IMAGE: RunImage = |services, job, source, options, inputs| {
    Box::pin(solve(services, job, source, options, inputs))
};

/// Runs the frontend of an image.
///
/// # Errors
/// Fails if the image cannot be had, lacks a feature that the client needs, or refuses the source.
async fn solve(
    services: &Arc<Services>,
    job: &Arc<Job>,
    source: &str,
    options: &BTreeMap<String, String>,
    inputs: &BTreeMap<String, pb::Definition>,
) -> Result<Answer, BuildError> {
    if source.is_empty() {
        return Err(BuildError::invalid(
            "the option source names no image of a frontend",
        ));
    }
    let bridge = Bridge::new(services, job, inputs.clone());
    let title = format!("resolve image config for docker-image://{source}");
    let mode = options.get("image-resolve-mode").map_or("", String::as_str);
    let image = bridge.find_image(source, None, mode, &title).await?;
    let document: Document = serde_json::from_slice(&image.config).map_err(|error| {
        BuildError::invalid(format!(
            "cannot read the configuration of {source}: {error}"
        ))
    })?;
    check_features(source, &document.config, options, inputs)?;

    let tree = files(services, job, &image).await?;
    let result = run(services, &bridge, source, document.config, options, tree).await;
    let answer = match result {
        Ok(()) => answer(&bridge).await,
        Err(error) => Err(error),
    };
    bridge.close().await;
    answer
}

/// Checks that the frontend has what the client demands.
fn check_features(
    source: &str,
    config: &Config,
    options: &BTreeMap<String, String>,
    inputs: &BTreeMap<String, pb::Definition>,
) -> Result<(), BuildError> {
    let offered: Vec<_> = config
        .label("moby.buildkit.frontend.caps")
        .split(',')
        .collect();
    let demanded = options.get("frontend.caps").map_or("", String::as_str);
    let mut demanded: Vec<_> = demanded
        .split(',')
        .filter(|name| !name.is_empty())
        .collect();
    if !inputs.is_empty() {
        demanded.push(INPUTS);
    }
    let is_missing = |name: &&&str| {
        let name = name.trim_end_matches("+forward");
        !offered
            .iter()
            .any(|offered| offered.trim_end_matches("+forward") == name)
    };
    match demanded.iter().find(is_missing) {
        Some(name) => Err(BuildError::unsupported(format!(
            "the frontend {source} does not support the feature {name}"
        ))),
        None => Ok(()),
    }
}

/// Gets the files of the frontend by a graph, so that clients see its progress.
async fn files(
    services: &Arc<Services>,
    job: &Arc<Job>,
    image: &FoundImage,
) -> Result<Tree, BuildError> {
    let mut name = image.reference.to_string();
    if let (Some(digest), None) = (&image.digest, image.reference.digest()) {
        name = format!("{name}@{digest}");
    }
    let definition = graph_of(pb::SourceOp {
        identifier: format!("docker-image://{name}"),
        ..pb::SourceOp::default()
    });
    let solution = services.solver.load(services, job, definition)?;
    solution.tree(services, job).await
}

/// Runs the frontend until it ends. Its result is in the bridge.
async fn run(
    services: &Arc<Services>,
    bridge: &Arc<Bridge>,
    source: &str,
    config: Config,
    options: &BTreeMap<String, String>,
    tree: Tree,
) -> Result<(), BuildError> {
    let has_no_network = config.label("moby.buildkit.frontend.network.none") == "true";
    let container = services.worker.create(ContainerRequest {
        mounts: vec![ContainerMount {
            target: "/".to_owned(),
            source: MountSource::Tree(tree),
            selector: String::new(),
            is_read_only: false,
        }],
        network: if has_no_network {
            pb::NetMode::None
        } else {
            pb::NetMode::Unset
        },
        ..ContainerRequest::default()
    });
    let container = container.await?;

    let (frontend, gateway) = duplex(BUFFER);
    let (stdin, stdout) = split(frontend);
    serve(bridge, gateway);
    let errors = Errors::default();
    let process = container.start(ProcessRequest {
        meta: meta(bridge, config, options),
        secret_env: Vec::new(),
        has_terminal: false,
        stdin: Some(Box::new(stdin)),
        stdout: Box::new(stdout),
        stderr: Box::new(errors.clone()),
    });
    let ended = match process.await {
        // A frontend has nothing more to do after its result.
        Ok(process) => tokio::select! {
            biased;
            _ = bridge.returned() => None,
            code = process.wait() => Some(code),
        },
        Err(failure) => Some(Err(failure)),
    };
    container.remove().await?;
    let Some(ended) = ended.filter(|_| !bridge.has_returned()) else {
        return Ok(());
    };
    let reason = match ended {
        Ok(code) => format!("exit code: {code}"),
        Err(failure) => failure.message,
    };
    Err(BuildError::invalid(format!(
        "the frontend {source} ended without a result: {reason}{}",
        errors.text()
    )))
}

/// Serves the gateway on a connection until its other end is closed.
fn serve(bridge: &Arc<Bridge>, connection: DuplexStream) {
    let service = LlbBridgeServer::new(Gateway::Frontend(Arc::clone(bridge)));
    let server = Server::builder().add_service(service.max_decoding_message_size(MAX_MESSAGE));
    let incoming = futures::stream::iter([Ok::<_, io::Error>(connection)]);
    tokio::spawn(async move {
        if let Err(error) = server.serve_with_incoming(incoming).await {
            tracing::debug!(%error, "the connection to a frontend ended");
        }
    });
}

/// Describes the process of a frontend. The variables are those that BuildKit's client library reads.
fn meta(bridge: &Bridge, config: Config, options: &BTreeMap<String, String>) -> pb::Meta {
    let mut env = config.env.unwrap_or_default();
    let options = options.iter().enumerate();
    env.extend(
        options.map(|(number, (name, value))| {
            format!("BUILDKIT_FRONTEND_OPT_{number}={name}={value}")
        }),
    );
    let session = bridge.job.sessions.first().map_or("", String::as_str);
    env.push(format!("BUILDKIT_SESSION_ID={session}"));
    env.push(format!("BUILDKIT_WORKERS={}", workers(bridge)));
    env.push("BUILDKIT_EXPORTEDPRODUCT=buildkit".to_owned());

    let command = config.entrypoint.into_iter().chain(config.cmd).flatten();
    let mut args: Vec<_> = command.collect();
    if args.is_empty() {
        args.push("/run".to_owned());
    }
    pb::Meta {
        args,
        env,
        cwd: if config.working_dir.is_empty() {
            "/".to_owned()
        } else {
            config.working_dir
        },
        user: config.user,
        ..pb::Meta::default()
    }
}

fn workers(bridge: &Bridge) -> String {
    let Ok(services) = bridge.services() else {
        return "[]".to_owned();
    };
    let worker = super::worker::worker_record(&services);
    let platforms = worker.platforms.iter().map(|platform| {
        let mut json = json!({ "architecture": platform.architecture, "os": platform.os });
        if !platform.variant.is_empty() {
            json["variant"] = json!(platform.variant);
        }
        json
    });
    let platforms: Vec<_> = platforms.collect();
    json!([{ "ID": worker.id, "Labels": worker.labels, "Platforms": platforms }]).to_string()
}

/// Returns the result of a frontend with the graphs of its references.
async fn answer(bridge: &Bridge) -> Result<Answer, BuildError> {
    let result = bridge.returned().await?;
    let (parts, metadata) = result::parts(result)?;
    let mut targets = Vec::with_capacity(parts.len());
    for part in parts {
        let attestations = part.attestations.into_iter().map(|message| {
            let reference = message.r#ref.as_ref();
            let definition = reference.and_then(|reference| bridge.definition(&reference.id));
            AnswerAttestation {
                message,
                definition: definition.unwrap_or_default(),
            }
        });
        targets.push(AnswerTarget {
            attestations: attestations.collect(),
            definition: bridge.definition(&part.reference).unwrap_or_default(),
            id: part.id,
            platform: part.platform,
            config: part.config,
            metadata: part.metadata,
        });
    }
    Ok(Answer { targets, metadata })
}

/// The end of what a frontend writes to its error output.
#[derive(Debug, Clone, Default)]
struct Errors(Arc<Mutex<Vec<u8>>>);

impl Errors {
    fn text(&self) -> String {
        let text = self.0.lock();
        match String::from_utf8_lossy(&text).trim() {
            "" => String::new(),
            text => format!(": {text}"),
        }
    }
}

impl AsyncWrite for Errors {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut text = self.0.lock();
        text.extend_from_slice(data);
        let surplus = text.len().saturating_sub(LONGEST_ERROR);
        text.drain(..surplus);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use shoal_kit::clock::SystemClock;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::control::tests::world::{World, file};
    use crate::progress::Progress;
    use crate::solver::policy::Policies;

    async fn solve(world: &World, command: &[&str]) -> Result<Answer, BuildError> {
        let job = Arc::new(Job {
            id: "job".to_owned(),
            sessions: Vec::new(),
            progress: Arc::new(Progress::new(Arc::new(SystemClock))),
            cancel: CancellationToken::new(),
            entitlements: Vec::new(),
            policies: Policies::default(),
            caches: Arc::default(),
            versions: Arc::default(),
            network: None,
        });
        let services = world.services();
        let bridge = Bridge::new(services, &job, BTreeMap::new());
        let config = Config {
            entrypoint: Some(command.iter().map(|&word| word.to_owned()).collect()),
            ..Config::default()
        };
        let options = BTreeMap::new();
        run(
            services,
            &bridge,
            "example",
            config,
            &options,
            Tree::empty(),
        )
        .await?;
        answer(&bridge).await
    }

    #[tokio::test]
    async fn a_frontend_answers_over_its_streams() {
        let answer = solve(&World::new(), &["frontend"]).await.unwrap();
        assert_eq!(answer.targets.len(), 1);
        assert_eq!(answer.targets[0].definition, file("/etc/name", "text"));
    }

    #[tokio::test]
    async fn a_frontend_without_a_result_is_an_error() {
        let error = solve(&World::new(), &["exit", "3"]).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "the frontend example ended without a result: exit code: 3"
        );
    }

    #[test]
    fn clients_can_demand_features_of_frontends() {
        let config = |features: &str| Config {
            labels: Some(
                [(
                    "moby.buildkit.frontend.caps".to_owned(),
                    features.to_owned(),
                )]
                .into(),
            ),
            ..Config::default()
        };
        let options = [("frontend.caps".to_owned(), "a,b+forward".to_owned())].into();
        let check =
            |features| check_features("example", &config(features), &options, &BTreeMap::new());
        check("b,a,c").unwrap();
        assert!(check("a").is_err());
    }
}
