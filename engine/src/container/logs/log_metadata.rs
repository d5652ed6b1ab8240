//! Writes `config.v2.json` beside a container's JSON log. Log shippers without access to the API read the name and
//! the labels of a container from this file of dockerd. The engine never reads it.

use std::path::Path;

use serde_json::json;

use super::log_source;
use crate::container::instance::Container;
use crate::container::record::{Record, write_atomically};

const FILE: &str = "config.v2.json";

/// Writes the file, if the container has a JSON log. A failure is only logged. Blocks.
pub(crate) fn write(record: &Record, folder: &Path) {
    if record.host_config.log_config.kind != "json-file" {
        return;
    }

    // Scripts search the text for the first `"Image":"`, so it has no spaces, and `Config` comes first.
    let metadata = json!({
        "Config": {
            "Hostname": record.config.hostname,
            "Image": record.image_name(),
            "Labels": record.config.labels,
        },
        "Created": record.created.to_string(),
        "ID": record.id,
        "Image": record.image.to_string(),
        "LogPath": log_source::json_file(folder, &record.id).to_string_lossy(),
        "Name": format!("/{}", record.name),
    });
    if let Err(error) = write_atomically(&folder.join(FILE), metadata.to_string().as_bytes(), 0o600)
    {
        tracing::warn!(container = record.name, %error, "cannot write {FILE} for log shippers");
    }
}

/// Writes the file again after a change of the record. The caller holds [`Container::operation`].
pub(crate) async fn update(container: &Container) {
    let record = container.record().clone();
    let folder = container.folder.clone();
    let _panicked = tokio::task::spawn_blocking(move || write(&record, &folder)).await;
}
