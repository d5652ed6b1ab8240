//! Routes of users. Docker has no such routes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::network::route::parse_host;
use shoal_proto::object::{User, UserRole, UserSpec};
use tokio::time::timeout;

use super::access::Cluster;
use super::cluster::no_cluster;
use super::{convert, managers, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json, json_status, no_content};
use crate::user_endpoint::UserEndpoint;

const NO_LISTENER: &str = "\
    this manager has no TLS listener on which a user could connect: run `shoal swarm update \
    --users-port 2376`, or add --dashboard-only for a user who needs no context";

/// Time in which the daemon opens the port after the cluster has got its setting.
const LISTENER_LIMIT: Duration = Duration::from_secs(3);

fn user_json(user: &User) -> model::User {
    model::User {
        name: user.spec.name.clone(),
        role: user.spec.role.into_str().to_owned(),
        stacks: user.spec.stacks.clone(),
        route_hosts: user.spec.hosts.clone(),
        created_at: user.created_at.to_string(),
        expires_at: user.expires_at.to_string(),
    }
}

fn role(name: &str) -> Result<UserRole, ApiError> {
    name.parse().map_err(|_| {
        ApiError::invalid(format!(
            "invalid role {name:?}: expected viewer, deployer or admin"
        ))
    })
}

fn hosts<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<BTreeSet<String>, ApiError> {
    let parse = |text: &String| parse_host(text).map_err(ApiError::invalid);
    texts.into_iter().map(parse).collect()
}

pub(crate) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::UserRequest = request.json_without_nulls().await?;
    request.record.name_object(&body.name);

    let life = body.ttl.map(|ttl| convert::duration("TTL", ttl));
    let spec = UserSpec {
        name: body.name,
        role: role(&body.role)?,
        stacks: body.stacks,
        hosts: hosts(&body.route_hosts)?,
    };

    let cluster = Cluster::open(&context).await?;
    let advertised = context.node.status().node_addr.ok_or_else(no_cluster)?;
    let endpoint = match body.dashboard_only {
        true => None,
        false => Some(listener(&context, &cluster).await?),
    };

    let cluster_id = cluster.cluster().ok_or_else(no_cluster)?.id.to_string();
    let addresses = managers::addresses(&context, &cluster).await;

    let issued = cluster
        .manager()
        .create_user(spec, &body.certificate_request, life.transpose()?)
        .await?;
    let mut created = model::CreatedUser {
        user: user_json(&issued.user),
        host: endpoint
            .as_ref()
            .map(|one| one.url(advertised))
            .unwrap_or_default(),
        other_hosts: Vec::new(),
        cluster_id,
        certificate: issued.certificate_pem,
        authorities: issued.authority_pem
            + &endpoint.map(|one| one.authorities_pem).unwrap_or_default(),
    };
    add_managers(&mut created, addresses);
    json_status(StatusCode::CREATED, &created)
}

async fn listener(context: &Context, cluster: &Cluster) -> Result<UserEndpoint, Failure> {
    let port = cluster.cluster().and_then(|one| one.spec.access.users_port);
    let mut endpoint = context.user_endpoint.clone();
    if port.is_some() {
        drop(timeout(LISTENER_LIMIT, endpoint.wait_for(Option::is_some)).await);
    }

    let found = endpoint.borrow().clone();
    found.ok_or_else(|| match port {
        Some(port) => Failure::conflict(format!(
            "this manager cannot open port {port} for users: see `shoal problems`"
        )),
        None => Failure::conflict(NO_LISTENER),
    })
}

/// Adds each address and authority once. Managers behind a load balancer share an address.
fn add_managers(created: &mut model::CreatedUser, addresses: Vec<model::ManagerAddress>) {
    for address in addresses {
        if !created.authorities.contains(&address.authorities) {
            created.authorities.push_str(&address.authorities);
        }

        let is_known = address.host == created.host || created.other_hosts.contains(&address.host);
        if !is_known && !address.host.is_empty() {
            created.other_hosts.push(address.host);
        }
    }
}

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let stored = &cluster.cluster().ok_or_else(no_cluster)?.users;

    let mut users = Vec::from_iter(stored.iter().map(user_json));
    users.sort_by(|left, right| left.name.cmp(&right.name));
    json(&users)
}

pub(crate) async fn change_hosts(context: Arc<Context>, mut request: Request) -> Answer {
    let change: model::RouteHostsChange = request.json_without_nulls().await?;
    let cluster = Cluster::open(&context).await?;

    let name = request.id();
    let users = &cluster.cluster().ok_or_else(no_cluster)?.users;
    let user = users.iter().find(|user| user.spec.name == name);
    let user = user.ok_or_else(|| ApiError::not_found(format!("user {name} not found")))?;

    let grant = ControlRequest::GrantHosts {
        user: name.to_owned(),
        hosts: changed_hosts(&user.spec, &change)?,
    };
    cluster.submit(&request.caller, grant).await?;
    Ok(no_content())
}

/// Fails if a removal names no grant, because the admin would believe that the host is withdrawn.
fn changed_hosts(
    user: &UserSpec,
    change: &model::RouteHostsChange,
) -> Result<BTreeSet<String>, ApiError> {
    let removed = hosts(&change.remove)?;
    if let Some(host) = removed.difference(&user.hosts).next() {
        return Err(ApiError::invalid(format!(
            "{host} is not among the hosts of user {}: see `shoal user ls`",
            user.name
        )));
    }
    Ok(&(&user.hosts - &removed) | &hosts(&change.add)?)
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;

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
    fn only_a_granted_pattern_can_be_withdrawn() {
        let user = UserSpec {
            hosts: ["*.a.test".to_owned(), "b.test".to_owned()].into(),
            ..UserSpec::default()
        };
        let change = |add: &str, remove: &str| {
            let change = model::RouteHostsChange {
                add: vec![add.to_owned()],
                remove: vec![remove.to_owned()],
            };
            changed_hosts(&user, &change).map(Vec::from_iter)
        };
        assert_eq!(change("C.test.", "B.test").unwrap(), ["*.a.test", "c.test"]);
        assert!(change("c.test", "www.a.test").is_err());
        assert!(change("c.test/path", "b.test").is_err());
    }

    #[test]
    fn a_new_user_gets_each_listener_once() {
        let mut created = model::CreatedUser {
            host: "m1".to_owned(),
            authorities: "users;".to_owned(),
            ..model::CreatedUser::default()
        };
        let listeners = [("m1", ""), ("", ""), ("m3", "own;"), ("m3", "own;")];
        let addresses = listeners.map(|(host, authorities)| model::ManagerAddress {
            node_id: String::new(),
            host: host.to_owned(),
            authorities: authorities.to_owned(),
        });

        add_managers(&mut created, addresses.into());
        assert_eq!(created.other_hosts, ["m3"]);
        assert_eq!(created.authorities, "users;own;");
    }

    #[test]
    fn a_role_has_no_default() {
        assert_eq!(role("deployer"), Ok(UserRole::Deployer));
        assert!(role("").unwrap_err().message().contains("invalid role"));
    }
}
