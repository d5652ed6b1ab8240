//! The links to the dashboard, and the sessions of browsers. Docker has no such routes.

use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use shoal_manager::ca::digest;
use shoal_proto::control::ControlRequest;
use shoal_proto::spec::dashboard::{Session, SessionChange};

use super::access::Cluster;
use super::cluster::no_cluster;
use super::model;
use crate::access::Caller;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json, json_status, no_content};

/// Returns 256 random bits in hexadecimal digits.
fn new_secret(context: &Context) -> String {
    let mut bytes = [0; 32];
    context.entropy.fill(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn change(
    cluster: &Cluster,
    caller: &Caller,
    user: &str,
    change: SessionChange,
) -> Result<(), ApiError> {
    let request = ControlRequest::ChangeSessions {
        user: user.to_owned(),
        change: Box::new(change),
    };
    cluster.submit(caller, request).await.map(drop)
}

fn own_session(caller: &Caller) -> Result<&Session, ApiError> {
    match caller {
        Caller::Browser(browser) => Ok(&browser.session),
        _ => Err(ApiError::invalid("only a browser signs in or out")),
    }
}

pub(crate) async fn link(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let secret = new_secret(&context);
    let link = SessionChange::Link(digest(&secret));
    change(&cluster, &request.caller, request.id(), link).await?;

    // Neither logs nor the preview of a chat get the fragment.
    let host = cluster.dashboard_host().unwrap_or_default();
    let url = format!("https://{host}/sign-in#code={secret}");
    json_status(StatusCode::CREATED, &model::DashboardLink { url })
}

pub(crate) async fn sign_in(context: Arc<Context>, request: Request) -> Answer {
    let caller = &request.caller;
    let visitor = request.query.text("visitor").parse::<IpAddr>();
    let visitor = visitor
        .map(|address| address.to_string())
        .unwrap_or_default();
    request.record.name_object(&visitor);

    let secret = new_secret(&context);
    let sign_in = SessionChange::SignIn {
        link: own_session(caller)?.digest.clone(),
        digest: digest(&secret),
        visitor,
    };
    change(
        &Cluster::unconfirmed(&context)?,
        caller,
        &caller.name(),
        sign_in,
    )
    .await?;
    json(&serde_json::json!({ "Secret": secret }))
}

pub(crate) async fn sign_out(context: Arc<Context>, request: Request) -> Answer {
    let caller = &request.caller;
    let end = SessionChange::End(Some(own_session(caller)?.id().to_owned()));
    change(
        &Cluster::unconfirmed(&context)?,
        caller,
        &caller.name(),
        end,
    )
    .await?;
    Ok(no_content())
}

pub(crate) async fn end(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let end = SessionChange::End(request.query.get("id").map(str::to_owned));
    change(&cluster, &request.caller, request.id(), end).await?;
    Ok(no_content())
}

/// Other callers than admins get only their own sessions.
pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let now = cluster.manager().now();
    let own = request.caller.limits().map(|user| &user.name);

    let mut all = Vec::new();
    let users = cluster.cluster().ok_or_else(no_cluster)?.users.iter();
    for user in users.filter(|user| own.is_none_or(|own| *own == user.spec.name)) {
        let lasting = user.sessions.iter().filter(|one| now < one.expires_at);
        all.extend(lasting.map(|session| model::DashboardSession {
            id: session.id().to_owned(),
            user: user.spec.name.clone(),
            is_link: session.is_link,
            visitor: session.visitor.clone(),
            created_at: session.created_at.to_string(),
            expires_at: session.expires_at.to_string(),
        }));
    }
    json(&all)
}
