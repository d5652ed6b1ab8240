//! Routes of users. Docker has no such routes.

use std::sync::Arc;

use http::StatusCode;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::object::{User, UserRole, UserSpec};

use super::access::Cluster;
use super::cluster::no_cluster;
use super::{convert, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json, json_status, no_content};

const NO_LISTENER: &str = "\
    this manager has no TLS listener on which a user could connect: start its daemon with \
    --users-addr 0.0.0.0:2376, or set \"users-addr\" in its daemon.json";

fn user_json(user: &User) -> model::User {
    model::User {
        name: user.spec.name.clone(),
        role: user.spec.role.as_str().to_owned(),
        stacks: user.spec.stacks.clone(),
        created_at: user.created_at.to_string(),
        expires_at: user.expires_at.to_string(),
    }
}

fn role(name: &str) -> Result<UserRole, ApiError> {
    match UserRole::ALL.into_iter().find(|role| role.as_str() == name) {
        Some(role) => Ok(role),
        None => Err(ApiError::invalid(format!(
            "invalid role {name:?}: expected viewer, deployer or admin"
        ))),
    }
}

pub(crate) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::UserRequest = request.json_without_nulls().await?;
    request.record.name_object(&body.name);

    let life = body.ttl.map(|ttl| convert::duration("TTL", ttl));
    let spec = UserSpec {
        name: body.name,
        role: role(&body.role)?,
        stacks: body.stacks,
    };

    let cluster = Cluster::open(&context).await?;
    let advertised = context.node.status().node_addr.ok_or_else(no_cluster)?;
    let Some(endpoint) = &context.user_endpoint else {
        return Err(Failure::conflict(NO_LISTENER).into());
    };

    let issued = cluster
        .manager()
        .create_user(spec, &body.certificate_request, life.transpose()?)
        .await?;
    let created = model::CreatedUser {
        user: user_json(&issued.user),
        host: endpoint.url(advertised),
        certificate: issued.certificate_pem,
        authorities: issued.authority_pem + &endpoint.authorities_pem,
    };
    json_status(StatusCode::CREATED, &created)
}

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let stored = &cluster.cluster().ok_or_else(no_cluster)?.users;

    let mut users = Vec::from_iter(stored.iter().map(user_json));
    users.sort_by(|left, right| left.name.cmp(&right.name));
    json(&users)
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    cluster.require(Feature::Users, "a user")?;

    let name = request.id().to_owned();

    // The removal would close this connection before the answer, and might lock the only admin out.
    if name == request.caller.name() {
        return Err(ApiError::invalid(format!(
            "user {name} cannot remove itself: use another admin, or the socket of a manager"
        )));
    }

    cluster
        .submit(&request.caller, ControlRequest::RemoveUser(name))
        .await?;
    Ok(no_content())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_has_no_default() {
        assert_eq!(role("deployer"), Ok(UserRole::Deployer));
        assert!(role("").unwrap_err().message().contains("invalid role"));
    }
}
