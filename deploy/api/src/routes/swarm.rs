//! Routes that back up a cluster and restore it. Docker has no such routes.
//!
//! | route | parameters | response |
//! |---|---|---|
//! | `POST /swarm/backup` | | the encrypted backup |
//! | `POST /swarm/restore` | the backup as the body, `advertiseAddr`, `listenAddr`, `dataPathAddr`, `force` | the id of the node |
//! | `POST /swarm/restore?check=1` | the backup as the body | `Cluster`, `Node`, `CreatedAt` and `Images` of the backup |
//! | `GET /shoal/v1/images` | | `Image`, `Services` and `Nodes` for each image of a service that is in no registry |
//!
//! The header `X-Shoal-Passphrase` contains the passphrase in base64.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_manager::backup::{Backup, Passphrase};
use shoal_manager_core::images::{self, NeededImage};
use shoal_node::control::{LocalNodeState, RestoreRequest};
use shoal_proto::error::Failure;
use shoal_proto::object::Cluster as ClusterObject;

use super::images::byte_stream;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json, stream};
use crate::swarm::access::Cluster;

type Answer = Result<Response, ApiError>;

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

fn unlock_key(cluster: &ClusterObject) -> Option<Passphrase> {
    let is_set = cluster.spec.auto_lock_managers && !cluster.unlock_key.is_empty();
    is_set.then(|| Passphrase::new(cluster.unlock_key.clone()))
}

pub(super) async fn back_up(context: Arc<Context>, request: Request) -> Answer {
    let given = passphrase(&request)?;
    let cluster = Cluster::open(&context).await?;
    let own = cluster.cluster().and_then(|object| unlock_key(object));
    let passphrase = given.or(own).ok_or_else(|| {
        ApiError::invalid(
            "a backup needs a passphrase, because it contains the keys of the cluster",
        )
    })?;
    let backup = cluster.manager().backup().await?;
    Ok(stream(
        "application/octet-stream",
        backup.stream(passphrase),
    ))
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
    images::check_level(&cluster)?;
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
    context.membership_changed.notify_one();
    json(&id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_locked_cluster_has_a_passphrase_of_its_own() {
        let mut cluster = ClusterObject {
            unlock_key: "SWMKEY-1-x".to_owned(),
            ..ClusterObject::default()
        };
        assert!(unlock_key(&cluster).is_none());
        cluster.spec.auto_lock_managers = true;
        assert_eq!(unlock_key(&cluster).unwrap().as_str(), "SWMKEY-1-x");
    }
}
