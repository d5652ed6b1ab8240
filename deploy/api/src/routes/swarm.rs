//! Routes that back up a cluster and restore it. Docker has no such routes.
//!
//! | route | parameters | response |
//! |---|---|---|
//! | `POST /swarm/backup` | | the encrypted backup |
//! | `POST /swarm/restore` | the backup as the body, `advertiseAddr`, `listenAddr`, `dataPathAddr`, `force` | the id of the node |
//! | `POST /swarm/restore?check=1` | the backup as the body | `Cluster`, `Node`, `CreatedAt` and `Images` of the backup |
//! | `GET /shoal/v1/images` | | `Image`, `Services` and `Nodes` for each image of a service that is in no registry |
//!
//! The header `X-Shoal-Passphrase` contains the passphrase in base64. With autolock, a backup without
//! the header is encrypted with the unlock key.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use shoal_manager::backup::{Backup, Passphrase};
use shoal_manager_core::cluster::images::{self, NeededImage};
use shoal_node::control::{LocalNodeState, RestoreRequest};
use shoal_proto::error::Failure;

use super::images::byte_stream;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json, stream};
use crate::swarm::access::Cluster;

const PASSPHRASE: &str = "x-shoal-passphrase";

/// Returns the passphrase that the client sent; `None` if it sent none.
fn passphrase(request: &Request) -> Result<Option<Passphrase>, ApiError> {
    let encoded = request.header(PASSPHRASE);
    if encoded.is_empty() {
        return Ok(None);
    }

    let malformed =
        || ApiError::invalid(format!("the header {PASSPHRASE} is not base64 of a text"));
    let bytes = STANDARD.decode(encoded).map_err(|_| malformed())?;
    let text = String::from_utf8(bytes).map_err(|_| malformed())?;
    Ok(Some(Passphrase::new(text)))
}

pub(super) async fn back_up(context: Arc<Context>, request: Request) -> Answer {
    let given = passphrase(&request)?;
    let cluster = Cluster::open(&context).await?;
    let backup = cluster.manager().backup().await?;
    let passphrase = given.or_else(|| backup.unlock_key()).ok_or_else(|| {
        ApiError::invalid(
            "a backup needs a passphrase, because it contains the keys of the cluster",
        )
    })?;

    // The server drops the body after a failure or the client's departure, so only a whole backup counts.
    let note = async move {
        context.node.note_backup().await;
        Ok(Bytes::new())
    };
    let pieces = backup.stream(passphrase).chain(note.into_stream());
    Ok(stream("application/octet-stream", pieces))
}

fn images_json(images: &[NeededImage]) -> serde_json::Value {
    let shown = |image: &NeededImage| {
        serde_json::json!({
            "Image": image.name,
            "Services": image.services,
            "Nodes": image.nodes,
        })
    };
    images.iter().map(shown).collect()
}

pub(super) async fn needed_images(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    json(&images_json(&images::needed(&cluster)))
}

pub(super) async fn restore(context: Arc<Context>, request: Request) -> Answer {
    let passphrase = passphrase(&request)?
        .ok_or_else(|| ApiError::invalid("the passphrase of the backup is missing"))?;
    let query = &request.query;
    let text = |name: &str| query.text(name).to_owned();
    let wanted = RestoreRequest {
        listen_addr: text("listenAddr"),
        advertise_addr: text("advertiseAddr"),
        data_path_addr: text("dataPathAddr"),
        force: query.flag("force"),
    };
    let only_check = query.flag("check");
    let is_member = context.node.status().state != LocalNodeState::Inactive;
    if is_member && !wanted.force && !only_check {
        return Err(Failure::conflict(
            "this node is already part of a swarm, and the backup would replace the state of this swarm. \
             Use --force to do so. A worker has to leave its swarm first",
        )
        .into());
    }

    let backup = Backup::receive(passphrase, byte_stream(request.body)).await?;
    if only_check {
        return json(&serde_json::json!({
            "Cluster": backup.info.cluster.to_string(),
            "Node": backup.info.node.to_string(),
            "CreatedAt": backup.info.created_at.to_string(),
            "Images": images_json(&backup.needed_images()),
        }));
    }

    let id = context.node.restore(wanted, backup).await?;
    context.operations.membership_changed.notify_one();
    json(&id.to_string())
}
