//! What the record of a build says.

use std::collections::BTreeMap;

use prost::Message;
use shoal_buildkit::control::{BuildHistoryRecord, BuildResultInfo, Descriptor, Exporter};
use shoal_buildkit::rpc;
use shoal_image::Digest;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::files::Files;
use super::trace;
use crate::attest::provenance::{Made, Options};
use crate::error::to_rpc;
use crate::job::{Build, Finished};
use crate::progress::timestamp;
use crate::redact::without_credentials;
use crate::{BuildError, Services};

const LOGS: &str = "application/vnd.buildkit.status.v0";
const TRACE: &str = "application/vnd.buildkit.otlp.json.v0";
/// BuildKit's own spelling.
const ERROR: &str = "application/vnd.googeapis.google.rpc.status+proto";
const CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const STATEMENT: &str = "application/vnd.in-toto+json";
const PREDICATE_TYPE: &str = "in-toto.io/predicate-type";

/// Describes a build that has just begun.
pub(super) fn begun(build: &Build) -> BuildHistoryRecord {
    let request = &build.request;
    let options = request.options.iter();
    let exports = request.exports.iter();
    BuildHistoryRecord {
        r#ref: request.id.clone(),
        frontend: request.frontend.clone(),
        frontend_attrs: options
            .map(|(name, value)| (name.clone(), without_credentials(value)))
            .collect(),
        exporters: exports
            .map(|export| Exporter {
                r#type: if export.kind == "moby" {
                    "image".to_owned()
                } else {
                    export.kind.clone()
                },
                attrs: export.attributes.clone(),
            })
            .collect(),
        created_at: Some(timestamp(build.started)),
        ..BuildHistoryRecord::default()
    }
}

/// Describes a build that has ended. Writes the contents that the record names.
pub(super) fn ended(
    services: &Services,
    files: &Files,
    build: &Build,
    result: &Result<Finished, BuildError>,
    ended: Timestamp,
) -> Result<BuildHistoryRecord, Failure> {
    let progress = &build.job.progress;
    let counts = progress.counts();
    let number = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let logs = files.write_content(&|write| progress.copy_to(write))?;
    let error = result.as_ref().err().map(ToString::to_string);
    let times = (build.started, ended);
    let spans = trace::trace(
        &build.job.id,
        times,
        &progress.steps(),
        &error.unwrap_or_default(),
    );
    let trace = files.write_content(&|write| write(spans.as_bytes()))?;
    let mut record = BuildHistoryRecord {
        completed_at: Some(timestamp(ended)),
        logs: Some(descriptor(LOGS, logs)),
        trace: Some(descriptor(TRACE, trace)),
        num_total_steps: number(counts.total),
        num_completed_steps: number(counts.completed),
        num_cached_steps: number(counts.cached),
        num_warnings: number(counts.warnings),
        ..begun(build)
    };
    match result {
        Ok(finished) => add_result(&mut record, services, files, build, finished, ended)?,
        Err(error) => {
            let status = to_rpc(error);
            let bytes = status.encode_to_vec();
            let content = files.write_content(&|write| write(&bytes))?;
            record.external_error = Some(descriptor(ERROR, content));
            record.error = Some(rpc::Status {
                details: Vec::new(),
                ..status
            });
        }
    }
    Ok(record)
}

fn add_result(
    record: &mut BuildHistoryRecord,
    services: &Services,
    files: &Files,
    build: &Build,
    finished: &Finished,
    ended: Timestamp,
) -> Result<(), Failure> {
    let metadata = finished.metadata.iter();
    let texts = metadata.filter_map(|(name, value)| {
        let text = std::str::from_utf8(value).ok()?;
        Some((name.clone(), text.to_owned()))
    });
    record.exporter_response = texts.chain(finished.response.clone()).collect();

    let image = image(services, files, &finished.response)?;
    let options = Options::complete();
    let mut results = BTreeMap::new();
    for (platform, definition) in &finished.definitions {
        let made = Made {
            services,
            build,
            platform,
            definition,
            ended,
        };
        let text = made.predicate(&options).to_string();
        let content = files.write_content(&|write| write(text.as_bytes()))?;
        let attestation = Descriptor {
            annotations: [(
                PREDICATE_TYPE.to_owned(),
                options.predicate_type().to_owned(),
            )]
            .into(),
            ..descriptor(STATEMENT, content)
        };
        let result = BuildResultInfo {
            attestations: vec![attestation],
            ..BuildResultInfo::default()
        };
        results.insert(platform.clone(), result);
    }
    if finished.is_multi_platform {
        record.results = results;
    } else {
        record.result = results.into_values().next();
    }
    if let Some(image) = image {
        let result = record.result.get_or_insert_default();
        result.result_deprecated = Some(image.clone());
        result.results.insert(0, image);
    }
    Ok(())
}

/// Keeps the configuration of the built image, so that the record outlives the image.
fn image(
    services: &Services,
    files: &Files,
    response: &BTreeMap<String, String>,
) -> Result<Option<Descriptor>, Failure> {
    let digest = response.get(shoal_buildkit::IMAGE_ID);
    let digest: Option<Digest> = digest.and_then(|digest| digest.parse().ok());
    let content = services.images.content();
    let Some(digest) = digest.filter(|digest| content.size(digest).is_some()) else {
        // The exporter has sent the image elsewhere.
        return Ok(None);
    };
    let bytes = content.read(&digest)?;
    let written = files.write_content(&|write| write(&bytes))?;
    Ok(Some(descriptor(CONFIG, written)))
}

fn descriptor(media_type: &str, (digest, size): (Digest, u64)) -> Descriptor {
    Descriptor {
        media_type: media_type.to_owned(),
        digest: digest.to_string(),
        size: i64::try_from(size).unwrap_or(i64::MAX),
        ..Descriptor::default()
    }
}

/// Returns the contents that a record names.
pub(super) fn contents(record: &BuildHistoryRecord) -> Vec<Digest> {
    let digests = descriptors(record).map(|content| content.digest.parse());
    digests.flatten().collect()
}

/// Returns the size of the contents that a record names in bytes.
pub(super) fn size(record: &BuildHistoryRecord) -> u64 {
    let sizes = descriptors(record).map(|content| u64::try_from(content.size));
    sizes.flatten().sum()
}

fn descriptors(record: &BuildHistoryRecord) -> impl Iterator<Item = &Descriptor> {
    let results = record.result.iter().chain(record.results.values());
    let of_results = results.flat_map(|result| {
        let images = result.result_deprecated.iter();
        images
            .chain(&result.attestations)
            .chain(result.results.values())
    });
    let own = [&record.logs, &record.external_error, &record.trace];
    own.into_iter().flatten().chain(of_results)
}

pub(super) fn seconds(time: Option<prost_types::Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}
