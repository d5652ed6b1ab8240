//! `POST /build`: builds of clients that send the build context as an archive, such as the Docker SDK for Python.
//! The docker CLI 20.10 also asks for BuildKit's messages by this route.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine;
use futures::{Stream, StreamExt, stream};
use prost::Message;
use serde_json::{Value, json};
use shoal_buildkit::control::{CacheOptions, StatusResponse};
use shoal_image::reference::Reference;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::export::ExportRequest;
use crate::job::BuildRequest;
use crate::run::start;
use crate::session::given::{Given, keep};
use crate::{BuildError, Services};

/// Messages that wait for a slow client.
const WAITING_MESSAGES: usize = 64;

/// A build by the classic route.
#[derive(Default)]
pub struct ClassicRequest {
    pub id: String,
    /// Session of the client; empty if it has none.
    pub session: String,
    /// Options of the frontend.
    pub options: BTreeMap<String, String>,
    pub exports: Vec<ExportRequest>,
    pub entitlements: Vec<String>,
    /// Network of the steps that choose none; `None` for the default network of containers.
    pub network: Option<String>,
    /// Images that contain a cache.
    pub cache_from: Vec<String>,
    /// What came with the request.
    pub given: Given,
    /// Whether the client reads BuildKit's messages.
    pub wants_trace: bool,
    /// Whether the client wants to know the image only.
    pub is_quiet: bool,
}

/// Starts a build. Returns as soon as there is something to tell. The stream ends with the image or with an error, and
/// dropping it ends the build.
///
/// # Errors
/// Fails if a build with the same id is running, or if the build fails before it has looked for an image, for example
/// because the Dockerfile is invalid. Clients that read BuildKit's messages get such errors in the stream.
pub async fn build(
    services: &Arc<Services>,
    mut request: ClassicRequest,
) -> Result<impl Stream<Item = Value> + Send + use<>, BuildError> {
    if services.history.running.get(&request.id).is_some() {
        let text = format!(
            "a build with the reference {:?} is running already",
            request.id
        );
        return Err(Failure::conflict(text).into());
    }
    if request.given.context.is_some() {
        let address = format!("http://{}/{}", crate::session::UPLOAD_HOST, request.id);
        request.options.insert("context".to_owned(), address);
    }
    if !request.wants_trace {
        let option = shoal_dockerfile::CLASSIC.to_owned();
        request.options.insert(option, "1".to_owned());
    }
    let given = keep(services, &request.id, std::mem::take(&mut request.given));
    let session = Some(request.session).filter(|session| !session.is_empty());
    let running = start(
        services,
        BuildRequest {
            id: request.id,
            sessions: session.into_iter().collect(),
            frontend: "dockerfile.v0".to_owned(),
            options: request.options,
            exports: request.exports,
            entitlements: request.entitlements,
            network: request.network,
            cache: CacheOptions {
                import_refs_deprecated: request.cache_from,
                ..CacheOptions::default()
            },
            ..BuildRequest::default()
        },
    )?;

    let (sender, receiver) = mpsc::channel(WAITING_MESSAGES);
    let mut teller = Teller {
        wants_trace: request.wants_trace,
        is_quiet: request.is_quiet,
        known: BTreeSet::new(),
        shown: Vec::new(),
        has_begun: request.wants_trace,
    };
    let client = sender.clone();
    let work = async move {
        let _given = given;
        let mut messages = Box::pin(running.job.progress.subscribe());
        while let Some(message) = messages.next().await {
            for line in teller.progress(&message) {
                let _ = sender.send(Ok(line)).await;
            }
        }
        match running.finish().await {
            Err(error) if !teller.has_begun => {
                let _ = sender.send(Err(error)).await;
            }
            result => {
                for line in teller.end(result) {
                    let _ = sender.send(Ok(line)).await;
                }
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = work => {}
            () = client.closed() => {}
        }
    });
    let mut messages = ReceiverStream::new(receiver);
    let first = messages.next().await.transpose()?;
    // An error can only come first.
    let others = messages.filter_map(|message| std::future::ready(message.ok()));
    Ok(stream::iter(first).chain(others))
}

fn text(text: &str) -> Value {
    json!({ "stream": text })
}

/// Turns the messages of a build into those of the classic route.
struct Teller {
    wants_trace: bool,
    is_quiet: bool,
    /// Digests of all steps that have a title.
    known: BTreeSet<String>,
    /// Digests of the steps whose titles the client has.
    shown: Vec<String>,
    /// Whether the build has looked for an image or begun a step. Errors before that are answers to the request.
    has_begun: bool,
}

/// Beginning of the names of steps that look for an image.
const LOOK_UP: &str = "[internal] load metadata";

impl Teller {
    fn progress(&mut self, message: &StatusResponse) -> Vec<Value> {
        if self.wants_trace {
            let trace = base64::engine::general_purpose::STANDARD.encode(message.encode_to_vec());
            return vec![json!({ "id": "moby.buildkit.trace", "aux": trace })];
        }
        let mut steps = message.vertexes.iter();
        self.has_begun |= steps.any(|step| {
            let is_known = step.name.starts_with(LOOK_UP) || title(&step.name).is_some();
            is_known && step.started.is_some()
        });
        if self.is_quiet {
            return Vec::new();
        }
        let mut lines = Vec::new();
        for vertex in &message.vertexes {
            let Some(title) = title(&vertex.name) else {
                continue;
            };
            self.known.insert(vertex.digest.clone());
            if vertex.started.is_some() && !self.shown.contains(&vertex.digest) {
                self.shown.push(vertex.digest.clone());
                // The stages of the file have one count together, as in the classic builder.
                let (number, all) = (self.shown.len(), self.known.len());
                lines.push(text(&format!("Step {number}/{all} : {title}\n")));
                if vertex.cached {
                    lines.push(text(" ---> Using cache\n"));
                }
            }
        }
        let warnings = message.warnings.iter();
        lines.extend(warnings.map(|warning| {
            let file = warning.info.as_ref();
            let file = file.map_or_else(String::new, |info| format!("{}: ", info.filename));
            let warning = String::from_utf8_lossy(&warning.short);
            text(&format!("[Warning] {file}{warning}\n"))
        }));
        let logs = message.logs.iter();
        lines.extend(logs.map(|log| text(&String::from_utf8_lossy(&log.msg))));
        lines
    }

    fn end(&self, result: Result<BTreeMap<String, String>, BuildError>) -> Vec<Value> {
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                let message = failure(&error);
                let mut detail = json!({ "message": message });
                if let Some(code) = error.exit_code {
                    detail["code"] = json!(code);
                }
                return vec![json!({ "errorDetail": detail, "error": message })];
            }
        };
        let Some(id) = response.get(shoal_buildkit::IMAGE_ID) else {
            return Vec::new();
        };
        if self.wants_trace {
            let image = json!({ "id": "moby.image.id", "aux": { "ID": id } });
            let printed = self.is_quiet.then(|| text(&format!("{id}\n")));
            return [image].into_iter().chain(printed).collect();
        }
        if self.is_quiet {
            return vec![text(&format!("{id}\n"))];
        }
        let short: String = id.trim_start_matches("sha256:").chars().take(12).collect();
        let mut lines = vec![
            json!({ "aux": { "ID": id } }),
            text(&format!("Successfully built {short}\n")),
        ];
        let names = response.get("image.name").map_or("", String::as_str);
        for name in names.split(',').filter(|name| !name.is_empty()) {
            let name = Reference::parse(name)
                .map_or_else(|_| name.to_owned(), |name| name.or_latest().familiar());
            lines.push(text(&format!("Successfully tagged {name}\n")));
        }
        lines
    }
}

/// Returns the message of an error. That of a failed command has the words that scripts know from the classic
/// builder.
fn failure(error: &BuildError) -> String {
    use shoal_buildkit::pb::op::Op;

    let message = error.to_string();
    let (Some(code), Some(step)) = (error.exit_code, &error.failed_step) else {
        return message;
    };
    match &step.op.op {
        // Another end of the message tells more than the exit code.
        Some(Op::Exec(exec)) if message.ends_with(&format!("exit code: {code}")) => {
            let command = exec.meta.as_ref().map(|meta| meta.args.join(" "));
            let command = command.unwrap_or_default();
            format!("The command '{command}' returned a non-zero code: {code}")
        }
        _ => message,
    }
}

/// Returns the instruction of a step with a name such as `[build 2/3] RUN make`. Steps of the builder itself have
/// none.
fn title(name: &str) -> Option<&str> {
    let (place, title) = name.strip_prefix('[')?.split_once("] ")?;
    place.rsplit(' ').next()?.contains('/').then_some(title)
}

#[cfg(test)]
mod tests {
    use shoal_buildkit::control::{Vertex, VertexLog};
    use shoal_buildkit::pb;

    use super::*;
    use crate::error::FailedStep;

    fn teller(wants_trace: bool, is_quiet: bool) -> Teller {
        Teller {
            wants_trace,
            is_quiet,
            known: BTreeSet::new(),
            shown: Vec::new(),
            has_begun: wants_trace,
        }
    }

    fn step(name: &str, cached: bool) -> Vertex {
        Vertex {
            digest: name.to_owned(),
            name: name.to_owned(),
            cached,
            started: Some(prost_types::Timestamp::default()),
            ..Vertex::default()
        }
    }

    fn announced(step: &Vertex) -> Vertex {
        Vertex {
            started: None,
            ..step.clone()
        }
    }

    #[test]
    fn a_failed_command_reads_as_in_the_classic_builder() {
        let exec = pb::ExecOp {
            meta: Some(pb::Meta {
                args: ["/bin/sh", "-c", "exit 3"].map(str::to_owned).into(),
                ..pb::Meta::default()
            }),
            ..pb::ExecOp::default()
        };
        let step = FailedStep {
            op: pb::Op {
                op: Some(pb::op::Op::Exec(exec)),
                ..pb::Op::default()
            },
            inputs: Vec::new(),
            mounts: Vec::new(),
        };
        let error = |reason: &str| BuildError {
            exit_code: Some(3),
            failed_step: Some(Arc::new(step.clone())),
            ..BuildError::invalid(reason)
        };
        assert_eq!(
            failure(&error("exit code: 3")),
            "The command '/bin/sh -c exit 3' returned a non-zero code: 3"
        );
        assert_eq!(failure(&error("out of memory")), "out of memory");
    }

    #[test]
    fn steps_read_as_in_the_classic_builder() {
        let message = StatusResponse {
            vertexes: vec![
                step("[internal] load build context", false),
                step("[build 1/1] FROM busybox", true),
                step("[2/2] RUN echo hi", false),
            ],
            logs: vec![VertexLog {
                msg: "hi\n".into(),
                ..VertexLog::default()
            }],
            ..StatusResponse::default()
        };
        let announced = StatusResponse {
            vertexes: message.vertexes.iter().map(announced).collect(),
            ..StatusResponse::default()
        };
        let mut plain = teller(false, false);
        assert!(plain.progress(&announced).is_empty());
        assert!(!plain.has_begun);
        let lines = plain.progress(&message);
        assert!(plain.has_begun);
        let lines: Vec<_> = lines
            .iter()
            .map(|line| line["stream"].as_str().unwrap())
            .collect();
        assert_eq!(
            lines,
            [
                "Step 1/2 : FROM busybox\n",
                " ---> Using cache\n",
                "Step 2/2 : RUN echo hi\n",
                "hi\n"
            ]
        );
        assert_eq!(plain.progress(&message).len(), 1, "each title comes once");
        assert!(teller(false, true).progress(&message).is_empty());
        let trace = teller(true, false).progress(&message);
        assert_eq!(trace[0]["id"], "moby.buildkit.trace");
    }

    #[test]
    fn the_end_names_the_image_or_the_error() {
        let id = format!("sha256:{}", "ab".repeat(32));
        let response = || {
            Ok(BTreeMap::from([
                ("containerimage.config.digest".to_owned(), id.clone()),
                (
                    "image.name".to_owned(),
                    "docker.io/library/app:1".to_owned(),
                ),
            ]))
        };
        let lines = teller(false, false).end(response());
        assert_eq!(lines[1]["stream"], "Successfully built abababababab\n");
        assert_eq!(lines[2]["stream"], "Successfully tagged app:1\n");
        assert_eq!(
            teller(false, true).end(response())[0]["stream"],
            format!("{id}\n")
        );
        assert_eq!(
            teller(true, true).end(response())[1]["stream"],
            format!("{id}\n")
        );
        let failed = BuildError {
            exit_code: Some(3),
            ..BuildError::invalid("no")
        };
        let lines = teller(false, false).end(Err(failed));
        assert_eq!(lines[0]["error"], "no");
        assert_eq!(lines[0]["errorDetail"]["code"], 3);
    }
}
