//! Nodes find other nodes that can send an image.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{DialOptions, connect};
use shoal_manager::{FindLogin, ManagerOptions};
use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeState;
use shoal_proto::spec::RegistryAuth;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::{AllowsImageRequest, FindImageRequest, RegistryLoginRequest};
use tonic::{Code, Status};

use crate::agents::{create, running, service};
use crate::harness::{Agent, Cluster, current, test_spec};

/// Asks a manager for an image. Returns the nodes to load it from.
async fn find(
    identity: &Arc<NodeIdentity>,
    addr: &str,
    image: &str,
) -> Result<Vec<String>, Status> {
    let channel = connect(identity, addr, DialOptions::default())
        .await
        .unwrap();
    let request = FindImageRequest {
        image: image.to_owned(),
    };
    let answer = DispatcherClient::new(current(channel))
        .find_image(request)
        .await?;
    let senders = answer.into_inner().senders.into_iter();
    Ok(senders.map(|sender| sender.node_id).collect())
}

/// Asks whether `node` may load an image from the node of `identity`.
async fn allows(
    identity: &Arc<NodeIdentity>,
    addr: &str,
    node: NodeId,
    images: &[&str],
) -> Result<bool, Status> {
    let channel = connect(identity, addr, DialOptions::default())
        .await
        .unwrap();
    let request = AllowsImageRequest {
        node_id: node.to_string(),
        images: images.iter().map(|image| (*image).to_owned()).collect(),
    };
    let answer = DispatcherClient::new(current(channel))
        .allows_image(request)
        .await?;
    Ok(answer.into_inner().allowed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_with_a_task_may_load_its_image() {
    let cluster = Cluster::new(3).await;
    let addrs = cluster.addrs();
    let sender = cluster.worker().await;
    let _sending = Agent::connect(&sender, &addrs[0]).await.unwrap();
    let loader = cluster.worker().await;
    let _loading = Agent::connect(&loader, &addrs[1]).await.unwrap();
    for identity in [&sender, &loader] {
        cluster
            .wait_node(identity.node_id(), NodeState::Ready)
            .await;
    }
    let node = loader.node_id();
    let image = "busybox:latest";
    assert!(!allows(&sender, &addrs[0], node, &[image]).await.unwrap());
    let id = create(&cluster, service("web", 2)).await;
    running(&cluster, id, 2).await;
    for addr in &addrs {
        assert!(allows(&sender, addr, node, &[image]).await.unwrap());
        assert!(allows(&sender, addr, node, &["a", image]).await.unwrap());
        assert!(!allows(&sender, addr, node, &["a"]).await.unwrap());
    }

    let remove = ControlRequest::RemoveNode {
        id: node,
        force: true,
    };
    cluster.any().control(remove).await.unwrap();
    for addr in &addrs {
        assert!(!allows(&sender, addr, node, &[image]).await.unwrap());
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_find_an_image_through_any_manager() {
    let cluster = Cluster::new(3).await;
    let addrs = cluster.addrs();
    let mut nodes = Vec::new();
    for addr in &addrs {
        let identity = cluster.worker().await;
        let agent = Agent::connect(&identity, addr).await.unwrap();
        cluster
            .wait_node(identity.node_id(), NodeState::Ready)
            .await;
        nodes.push((identity, agent));
    }
    let image = "busybox:latest";
    let (holder, agent) = &nodes[0];
    agent.state.lock().images.push(image.to_owned());
    let (first, second) = (&nodes[1].0, &nodes[2].0);

    let refused = find(first, &addrs[1], image).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "no task needs it");
    let id = create(&cluster, service("web", 3)).await;
    running(&cluster, id, 3).await;

    let holder = holder.node_id().to_string();
    let found = find(first, &addrs[1], image).await.unwrap();
    assert_eq!(found, std::slice::from_ref(&holder));
    // The second node loads the image from the first one, which is loading it.
    let found = find(second, &addrs[2], image).await.unwrap();
    assert_eq!(found, [first.node_id().to_string(), holder]);
    assert!(find(second, &addrs[0], "other:1").await.is_err());

    // A repair asks without the tag.
    let digest = format!("sha256:{}", "a".repeat(64));
    let pinned = format!("app:1@{digest}");
    agent.state.lock().images.push(pinned.clone());
    let mut spec = service("pinned", 3);
    Arc::make_mut(&mut spec.task).container.image = pinned;
    let id = create(&cluster, spec).await;
    running(&cluster, id, 3).await;
    let found = find(first, &addrs[1], &format!("app@{digest}")).await;
    assert_eq!(found.unwrap(), [nodes[0].0.node_id().to_string()]);
    let other = format!("app@sha256:{}", "b".repeat(64));
    assert!(find(first, &addrs[1], &other).await.is_err());
    cluster.shutdown().await;
}

/// A program on the manager's node that issues new credentials.
struct Issuer;

impl FindLogin for Issuer {
    fn find_login<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Option<String>> {
        async move { Some(format!("new login for {image}")) }.boxed()
    }
}

async fn login(
    identity: &Arc<NodeIdentity>,
    addr: &str,
    image: &str,
) -> Result<Option<String>, Status> {
    let channel = connect(identity, addr, DialOptions::default())
        .await
        .unwrap();
    let request = RegistryLoginRequest {
        image: image.to_owned(),
    };
    let answer = DispatcherClient::new(current(channel))
        .registry_login(request)
        .await?;
    Ok(answer.into_inner().credentials)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_that_run_a_service_with_credentials_get_new_ones() {
    let adjust = |options| ManagerOptions {
        logins: Some(Arc::new(Issuer)),
        ..options
    };
    let cluster = Cluster::with(1, test_spec(), adjust).await;
    let addr = &cluster.addrs()[0];
    let identity = cluster.worker().await;
    let node = identity.node_id();
    let _agent = Agent::connect(&identity, addr).await.unwrap();
    cluster.wait_node(node, NodeState::Ready).await;

    let public = create(&cluster, service("public", 1)).await;
    let mut private = service("private", 1);
    let container = &mut Arc::make_mut(&mut private.task).container;
    container.image = "reg.test/private:1".to_owned();
    container.registry_auth = RegistryAuth::new("old login");
    let private = create(&cluster, private).await;
    for id in [public, private] {
        running(&cluster, id, 1).await;
    }
    let found = login(&identity, addr, "reg.test/private:1").await.unwrap();
    assert_eq!(found.as_deref(), Some("new login for reg.test/private:1"));
    for image in ["busybox:latest", "reg.test/other:1"] {
        let refused = login(&identity, addr, image).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{image}");
    }

    let remove = ControlRequest::RemoveNode {
        id: node,
        force: true,
    };
    cluster.any().control(remove).await.unwrap();
    let refused = login(&identity, addr, "reg.test/private:1").await;
    assert!(refused.is_err(), "{refused:?}");
    cluster.shutdown().await;
}
