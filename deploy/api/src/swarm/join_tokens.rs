//! Routes of limited join tokens, and the progress of a rotation of the root. Docker has no such routes.

use std::sync::Arc;

use http::StatusCode;
use shoal_manager::ca::rotation::awaited_nodes;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::{LimitedToken, TokenSpec};

use super::access::Cluster;
use super::cluster::no_cluster;
use super::{convert, model};
use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json, json_status, no_content};

fn token_json(token: &LimitedToken) -> model::LimitedToken {
    let spec = &token.spec;
    model::LimitedToken {
        id: token.id().to_owned(),
        token: String::new(),
        spec: model::TokenSpec {
            role: spec.role.into_str().to_owned(),
            ttl: spec.ttl.map(convert::nanoseconds),
            uses: spec.uses,
            labels: spec.labels.clone(),
        },
        created_at: token.created_at.to_string(),
        expires_at: token.expires_at().map(|at| at.to_string()),
        uses_left: spec.uses.map(|uses| uses.saturating_sub(token.used)),
    }
}

pub(crate) async fn create_token(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::TokenSpec = request.json_without_nulls().await?;
    let spec = TokenSpec {
        role: convert::role(&body.role)?,
        ttl: body
            .ttl
            .map(|ttl| convert::duration("TTL", ttl))
            .transpose()?,
        uses: body.uses,
        labels: body.labels,
    };
    let cluster = Cluster::open(&context).await?;
    let (token, record) = cluster.manager().create_token(spec).await?;
    request.record.name_object(record.id());
    json_status(
        StatusCode::CREATED,
        &model::LimitedToken {
            token,
            ..token_json(&record)
        },
    )
}

pub(crate) async fn list_tokens(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let tokens = &cluster.cluster().ok_or_else(no_cluster)?.limited_tokens;
    json(&tokens.iter().map(token_json).collect::<Vec<_>>())
}

pub(crate) async fn remove_token(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let removal = ControlRequest::RemoveJoinToken(request.id().to_owned());
    cluster.submit(&request.caller, removal).await?;
    Ok(no_content())
}

pub(crate) async fn rotation(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let ca = &cluster.cluster().ok_or_else(no_cluster)?.root_ca;
    let awaited = awaited_nodes(&cluster, ca).map_err(|error| Failure::internal(&error))?;
    json(&model::RootRotation {
        step: match &ca.rotation {
            Some(rotation) if rotation.next.is_some() => model::RotationStep::Trust,
            Some(_) => model::RotationStep::Renew,
            None => model::RotationStep::Done,
        },
        waiting: awaited
            .iter()
            .map(|node| cluster.node_name(node.id))
            .collect(),
    })
}
