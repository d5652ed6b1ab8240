//! The record of a finished build, and the provenance of the result.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_buildkit::content::ReadContentRequest;
use shoal_buildkit::content::content_client::ContentClient;
use shoal_buildkit::control::{
    BuildHistoryEventType, BuildHistoryRecord, BuildHistoryRequest, BuildResultInfo,
};
use tonic::Status;

use crate::connection::Connection;

/// Annotation of an attestation with its type.
const PREDICATE_TYPE: &str = "in-toto.io/predicate-type";

/// Beginning of the types of provenance.
const PROVENANCE: &str = "https://slsa.dev/provenance/";

/// Waits for the record of the build `id`, which the daemon writes when the build has ended.
///
/// # Errors
/// Fails if the daemon keeps no records.
pub async fn record(connection: &Connection, id: &str) -> Result<BuildHistoryRecord, Status> {
    let request = BuildHistoryRequest {
        r#ref: id.to_owned(),
        ..BuildHistoryRequest::default()
    };
    let events = connection.control().listen_build_history(request).await;
    let mut events = events?.into_inner();
    while let Some(event) = events.message().await? {
        if event.r#type() == BuildHistoryEventType::Complete
            && let Some(record) = event.record
        {
            return Ok(record);
        }
    }
    Err(Status::not_found(format!("the build {id} has no record")))
}

/// Returns from what and how a result was made. The keys are platforms; a single one has an empty key.
///
/// # Errors
/// Fails if the daemon does not have the contents that the record names.
pub async fn provenance(
    connection: &Connection,
    record: &BuildHistoryRecord,
) -> Result<BTreeMap<String, Value>, Status> {
    let single = record.result.iter().map(|result| ("", result));
    let several = record.results.iter();
    let several = several.map(|(platform, result)| (platform.as_str(), result));
    let mut found = BTreeMap::new();
    for (platform, result) in single.chain(several) {
        if let Some(digest) = attestation(result) {
            let text = content(connection, digest).await?;
            let mut statement: Value = serde_json::from_slice(&text)
                .map_err(|error| Status::data_loss(format!("invalid provenance: {error}")))?;
            // Some daemons wrap the facts into a statement about the image.
            let predicate = statement.get_mut("predicate").map(Value::take);
            found.insert(platform.to_owned(), predicate.unwrap_or(statement));
        }
    }
    Ok(found)
}

/// Returns the digest of the provenance.
fn attestation(result: &BuildResultInfo) -> Option<&str> {
    let is_provenance = |kind: &String| kind.starts_with(PROVENANCE);
    let mut attestations = result.attestations.iter();
    let found = attestations.find(|content| {
        let kind = content.annotations.get(PREDICATE_TYPE);
        kind.is_some_and(is_provenance)
    });
    found.map(|content| content.digest.as_str())
}

async fn content(connection: &Connection, digest: &str) -> Result<Vec<u8>, Status> {
    let request = ReadContentRequest {
        digest: digest.to_owned(),
        ..ReadContentRequest::default()
    };
    let parts = ContentClient::new(connection.channel()).read(request).await;
    let mut parts = parts?.into_inner();
    let mut content = Vec::new();
    while let Some(part) = parts.message().await? {
        content.extend_from_slice(&part.data);
    }
    Ok(content)
}
