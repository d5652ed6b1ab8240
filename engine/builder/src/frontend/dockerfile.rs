//! The frontend `dockerfile.v0`.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use shoal_buildkit::control::VertexWarning;
use shoal_buildkit::pb;
use shoal_dockerfile::{Error, Outcome, Request, Target, Warning};
use shoal_image::oci::platform::Platform;
use shoal_syntax::{parse, text};

use super::host::BuildHost;
use super::{Answer, AnswerTarget, RunImage, is_dockerfile_frontend, sbom};
use crate::error::SourceLocation;
use crate::operation::source::image::platform_of;
use crate::{BuildError, Job, Services};

/// Features that a client can demand in the option `frontend.caps`.
const CAPABILITIES: [&str; 4] = [
    "moby.buildkit.frontend.contexts",
    "moby.buildkit.frontend.gitquerystring",
    "moby.buildkit.frontend.inputs",
    "moby.buildkit.frontend.subrequests",
];

pub(super) async fn solve(
    services: &Arc<Services>,
    job: &Arc<Job>,
    options: &BTreeMap<String, String>,
    inputs: &BTreeMap<String, pb::Definition>,
    run_image: RunImage,
) -> Result<Answer, BuildError> {
    check_capabilities(options)?;
    let host = BuildHost::new(services, job, options)?;
    let session = job.sessions.first().cloned();
    let request = Request {
        options: options.clone(),
        inputs: inputs.clone(),
        host_platform: platform_message(&Platform::host()),
        session: session.unwrap_or_default(),
        ..Request::default()
    };
    let request = shoal_dockerfile::load(request, &host)
        .await
        .map_err(|error| host.explain(error, None))?;

    let file = pb::SourceInfo {
        filename: request.file_name.clone(),
        data: request.text.clone().into(),
        definition: request.origin.clone(),
        language: "Dockerfile".to_owned(),
    };
    if let Some(other) = other_frontend(&request) {
        let mut options = options.clone();
        options.insert("source".to_owned(), other.image);
        options.insert("cmdline".to_owned(), other.command);
        let answer = super::solve(services, job, "gateway.v0", &options, inputs, run_image);
        return Box::pin(answer).await;
    }

    let outcome = shoal_dockerfile::convert(request, &host).await;
    for warning in host.warnings().iter() {
        job.progress.warn(warning_message(warning, &file));
    }
    match outcome.map_err(|error| host.explain(error, Some(&file)))? {
        Outcome::Build(targets) => Ok(Answer {
            targets: targets.into_iter().map(answer_target).collect(),
            metadata: BTreeMap::new(),
        }),
        Outcome::Answer(metadata) => Ok(Answer {
            targets: Vec::new(),
            metadata: metadata
                .into_iter()
                .map(|(name, value)| (name, value.into()))
                .collect(),
        }),
    }
}

fn check_capabilities(options: &BTreeMap<String, String>) -> Result<(), BuildError> {
    let wanted = options.get("frontend.caps").map(String::as_str);
    let wanted = wanted.unwrap_or_default().split(',');
    let mut wanted = wanted.map(|name| name.trim_end_matches("+forward"));
    match wanted.find(|name| !name.is_empty() && !CAPABILITIES.contains(name)) {
        Some(name) => Err(BuildError::unsupported(format!(
            "unsupported frontend capability {name}"
        ))),
        None => Ok(()),
    }
}

struct OtherFrontend {
    image: String,
    command: String,
}

/// Returns the frontend that the file or the client demands, if it is not this one.
fn other_frontend(request: &Request) -> Option<OtherFrontend> {
    // The gateway has set this option if it runs this frontend for a file that demands another one.
    if request.options.contains_key("cmdline") {
        return None;
    }
    let command = match request.options.get("build-arg:BUILDKIT_SYNTAX") {
        Some(command) => command.clone(),
        None => {
            // A file that is no text fails with its reason later.
            let text = text::decode(&request.file_name, &request.text).ok()?;
            parse::find_directive(&text, "syntax")?.value
        }
    };
    let image = command.split_whitespace().next()?.to_owned();
    (!is_dockerfile_frontend(&image)).then_some(OtherFrontend { image, command })
}

fn answer_target(target: Target) -> AnswerTarget {
    let platform = platform_of(&target.platform);
    let mut metadata = BTreeMap::new();
    if !target.base_config.is_empty() {
        let name = "containerimage.base.config".to_owned();
        metadata.insert(name, target.base_config.into());
    }
    AnswerTarget {
        id: platform.to_string(),
        platform,
        definition: target.definition,
        config: target.config.into(),
        metadata,
        attestations: target.sbom.map(sbom::attestations).unwrap_or_default(),
    }
}

fn platform_message(platform: &Platform) -> pb::Platform {
    pb::Platform {
        architecture: platform.architecture.clone(),
        os: platform.os.clone(),
        variant: platform.variant.clone(),
        os_version: platform.os_version.clone(),
        os_features: Vec::new(),
    }
}

/// Clients show the finding of a check with the step that has loaded the file.
fn warning_message(warning: &Warning, file: &pb::SourceInfo) -> VertexWarning {
    if warning.rule.is_empty() {
        return VertexWarning {
            level: 1,
            short: warning.detail.clone().into(),
            ..VertexWarning::default()
        };
    }
    let first = warning.ranges.iter().filter_map(|range| range.start).next();
    let place = first.map_or_else(String::new, |start| format!(" (line {})", start.line));
    VertexWarning {
        vertex: loading_step(file).unwrap_or_default(),
        level: 1,
        short: format!("{}: {}{place}", warning.rule, warning.detail).into(),
        detail: vec![warning.description.clone().into()],
        url: warning.url.clone(),
        info: Some(file.clone()),
        ranges: warning.ranges.clone(),
    }
}

/// Returns the digest of the step that has loaded a file.
fn loading_step(file: &pb::SourceInfo) -> Option<String> {
    let last = file.definition.as_ref()?.def.last()?;
    let result = pb::Op::decode(last.clone()).ok()?;
    Some(result.inputs.first()?.digest.clone())
}

/// Returns where an error comes from.
pub(super) fn location(error: &Error, file: &pb::SourceInfo) -> Option<SourceLocation> {
    (!error.ranges.is_empty()).then(|| SourceLocation {
        info: file.clone(),
        ranges: error.ranges.clone(),
    })
}
