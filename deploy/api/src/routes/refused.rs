//! Routes of the Docker Engine API that Shoal does not support. Each fails with a message that says
//! what to do instead.

use std::sync::Arc;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::router::{Route, route};

pub(super) fn routes() -> Vec<Route<Context>> {
    vec![
        route!(GET "/plugins", AdminRead => no_plugins),
        route!(GET "/plugins/privileges", AdminRead => plugin),
        route!(POST "/plugins/pull", Admin => plugin),
        route!(POST "/plugins/create", Admin => plugin),
        route!(GET "/plugins/{name...}/json", AdminRead => no_such_plugin),
        route!(POST "/plugins/{name...}/enable", Admin => plugin),
        route!(POST "/plugins/{name...}/disable", Admin => plugin),
        route!(POST "/plugins/{name...}/upgrade", Admin => plugin),
        route!(POST "/plugins/{name...}/push", Admin => plugin),
        route!(POST "/plugins/{name...}/set", Admin => plugin),
        route!(DELETE "/plugins/{name...}", Admin => plugin),
        route!(PUT "/volumes/{name}", Admin => cluster_volume),
    ]
}

async fn no_plugins(_: Arc<Context>, _: Request) -> Answer {
    json(&serde_json::json!([]))
}

/// Answers "not found" for every plugin. `docker inspect NAME` looks for a plugin last, and prints
/// "no such object" only after this status.
async fn no_such_plugin(_: Arc<Context>, request: Request) -> Answer {
    Err(ApiError::not_found(format!(
        "plugin \"{}\" not found",
        request.id()
    )))
}

async fn plugin(_: Arc<Context>, _: Request) -> Answer {
    Err(ApiError::not_implemented(
        "managed plugins are not offered by Shoal: use the drivers that 'docker info' lists",
    ))
}

async fn cluster_volume(_: Arc<Context>, _: Request) -> Answer {
    Err(ApiError::not_implemented(
        "Shoal does not support cluster volumes: use a local volume of the type nfs or cifs",
    ))
}
