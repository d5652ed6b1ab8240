//! The cache of the builder: its part of `/system/df`, `/build/prune`, and archives of cache mounts, which dockerd
//! does not have.

use std::sync::Arc;

use futures::TryStreamExt;
use serde_json::{Value, json};
use shoal_engine::builder::cache::prune::{Limits, PruneRequest};
use shoal_engine::builder::cache::{Usage, collect, filter};
use shoal_engine::image::tar::bridge;
use shoal_proto::error::Failure;

use super::images::byte_stream;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{self, Answer, json as json_response};
use crate::version::ApiVersion;

/// Returns the entries of the cache for `/system/df`.
pub(super) async fn list(context: &Context, version: ApiVersion) -> Result<Value, ApiError> {
    let services = context.engine.builder().services();
    let entries = collect::usage(services)
        .await
        .map_err(|error| error.failure)?;
    let entries = entries.into_iter().map(|entry| shown(entry, version));
    Ok(entries.collect())
}

fn shown(entry: Usage, version: ApiVersion) -> Value {
    let mut shown = json!({
        "ID": entry.id,
        "Type": entry.kind,
        "Description": entry.description,
        "InUse": entry.is_in_use,
        "Shared": entry.is_shared,
        "Size": entry.bytes,
        "CreatedAt": entry.created.to_string(),
        "LastUsedAt": entry.last_used.to_string(),
        "UsageCount": entry.uses,
    });
    if version.at_least(42) {
        shown["Parents"] = json!(entry.parents);
    } else {
        shown["Parent"] = json!(entry.parents.first().cloned().unwrap_or_default());
    }
    shown
}

/// Deletes entries of the cache.
pub(super) async fn prune(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let now = context.engine.builder().services().options.clock.now();
    let (filter, unused_for) =
        filter::from_api(&query.filters()?, now).map_err(|error| error.failure)?;
    let bytes = |name: &str| Ok::<u64, ApiError>(query.number(name)?.unwrap_or(0));
    let request = PruneRequest {
        filters: vec![filter],
        all: query.flag("all"),
        unused_for,
        limits: Limits {
            // Clients before version 1.48 know only the first name.
            reserved_bytes: bytes("keep-storage")?.max(bytes("reserved-space")?),
            max_bytes: bytes("max-used-space")?,
            min_free_bytes: bytes("min-free-space")?,
        },
        ..PruneRequest::default()
    };
    let services = context.engine.builder().services();
    let deleted = collect::prune(services, request).await;
    let deleted = deleted.map_err(|error| error.failure)?;
    let bytes: u64 = deleted.iter().map(|entry| entry.bytes).sum();
    let ids: Vec<_> = deleted.into_iter().map(|entry| entry.id).collect();
    json_response(&json!({
        "CachesDeleted": (!ids.is_empty()).then_some(ids),
        "SpaceReclaimed": bytes,
    }))
}

/// Returns a cache mount as an archive.
pub(super) async fn export(context: Arc<Context>, request: Request) -> Answer {
    let mounts = &context.engine.builder().services().cache_mounts;
    let export = mounts.export(request.query.text("id"))?;
    let map = context.engine.options().remap.clone();
    let archive = bridge::stream(move |output| export.write(output, map));
    let archive = archive.map_err(|error| Failure::internal(&error));
    Ok(response::stream("application/x-tar", archive))
}

/// Makes a cache mount from an archive.
pub(super) async fn import(context: Arc<Context>, request: Request) -> Answer {
    let mounts = context.engine.builder().services().cache_mounts.clone();
    let archive = bridge::Source::new(byte_stream(request.body));
    let imported = tokio::task::spawn_blocking(move || mounts.import(archive)).await;
    let mount = imported.map_err(|error| Failure::internal(&error))??;
    json_response(&json!({ "ID": mount.name, "Mount": mount.record.id }))
}
