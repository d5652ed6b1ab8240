//! Join tokens and certificates.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::ca_client::{self, CaError, NODE_REMOVED};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{Material, NodeIdentity, generate_request};
use shoal_kit::join_token::JoinToken;
use shoal_kit::tls::{self, DialOptions};
use shoal_proto::control::ControlRequest;
use shoal_proto::level::LEVEL;
use shoal_proto::object::{NodeState, TokenSpec};
use shoal_proto::spec::{ClusterSpec, NodeRole, NodeSpec};
use shoal_proto::wire::agent_message::Message as ToManager;
use shoal_proto::wire::ca_client::CaClient;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::manager_peer_client::ManagerPeerClient;
use shoal_proto::wire::{
    ControlMessage, Goodbye, IssueCertificateRequest, JoinRaftRequest, MembersRequest, RaftMessage,
};
use tokio_util::sync::CancellationToken;

use crate::harness::{
    Agent, Cluster, clock, current, eventually, free_addr, join_with, test_spec, write,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_bad_token_is_refused_with_its_reason() {
    let ours = Cluster::new(3).await;
    let theirs = Cluster::new(1).await;

    // A follower has to give the same response as the leader.
    let follower = vec![
        ours.members[ours.follower().await]
            .options
            .advertise_addr
            .to_string(),
    ];
    let token = ours.token(NodeRole::Worker).await;
    assert_eq!(
        join_with(&token, follower.clone())
            .await
            .unwrap()
            .subject
            .role,
        NodeRole::Worker
    );

    let foreign = theirs.token(NodeRole::Manager).await;
    let refused = join_with(&foreign, follower.clone()).await.unwrap_err();
    assert!(matches!(refused, CaError::OtherCluster { .. }), "{refused}");
    assert!(refused.to_string().contains("another cluster"));

    let mut wrong: JoinToken = token.parse().unwrap();
    wrong.secret[3] ^= 0x55;
    let refused = join_with(&wrong.to_string(), follower.clone())
        .await
        .unwrap_err();
    assert!(matches!(refused, CaError::TokenUnknown), "{refused}");

    let cluster = ours.any().read().await.unwrap().cluster().cloned().unwrap();
    let rotate = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(cluster.spec.clone()),
        rotate_worker_token: true,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    ours.any().control(rotate).await.unwrap();
    let refused = join_with(&token, follower.clone()).await.unwrap_err();
    assert!(matches!(refused, CaError::TokenRotated), "{refused}");
    let fresh = ours.token(NodeRole::Worker).await;
    assert_ne!(fresh, token);
    join_with(&fresh, follower).await.unwrap();

    let nobody = join_with(&fresh, vec![free_addr().to_string()])
        .await
        .unwrap_err();
    assert!(
        matches!(nobody, CaError::Unreachable { .. }) && !nobody.is_final(),
        "{nobody}"
    );
    ours.shutdown().await;
    theirs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_learns_the_port_of_the_data_path() {
    let mut cluster = Cluster::with_data_path_port(4790).await;
    cluster.add_manager().await;

    // A follower forwards the request and returns the same response.
    let follower = cluster.members[cluster.follower().await]
        .options
        .advertise_addr
        .to_string();
    let token = cluster.token(NodeRole::Worker).await;
    assert_eq!(
        join_with(&token, vec![follower])
            .await
            .unwrap()
            .data_path_port,
        4790
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_managers_reach_the_managers_port() {
    let cluster = Cluster::new(1).await;
    let worker = cluster.worker().await;
    let addr = cluster.addrs()[0].clone();
    let channel = tls::connect(&worker, &addr, DialOptions::default())
        .await
        .unwrap();
    let mut client = ManagerPeerClient::new(current(channel));
    let refused = client.members(MembersRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    let refused = client
        .append_entries(RaftMessage::default())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    let refused = client
        .join_raft(JoinRaftRequest {
            addr: free_addr().to_string(),
        })
        .await
        .unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_gets_no_session() {
    let ours = Cluster::new(1).await;
    let theirs = Cluster::new(1).await;
    let stranger = theirs.worker().await;
    assert!(Agent::connect(&stranger, &ours.addrs()[0]).await.is_err());

    // The right cluster id is not enough: the certificate must be signed by the cluster's root.
    let forged = shoal_manager::ca::create_root(clock().now(), &Entropy::from_system()).unwrap();
    let (key_pem, csr) = shoal_kit::identity::generate_request().unwrap();
    let request = shoal_manager::ca::Request::parse(&csr).unwrap();
    let grant = shoal_manager::ca::Grant {
        node: ours.members[0].options.identity.node_id(),
        role: NodeRole::Manager,
        cluster: ours.members[0].options.identity.cluster_id(),
        life: Duration::from_secs(3600),
    };
    let authority = shoal_manager::ca::Authority::new(&forged).unwrap();
    let chain_pem = authority
        .issue(&request, &grant, clock().now(), &Entropy::from_system())
        .unwrap();
    let trust_pem = ours.members[0]
        .options
        .identity
        .current()
        .material
        .trust_pem
        .clone();
    let material = shoal_kit::identity::Material {
        key_pem,
        chain_pem,
        trust_pem,
    };
    let forger = Arc::new(NodeIdentity::in_memory(clock(), material).unwrap());
    let channel = tls::connect(&forger, &ours.addrs()[0], DialOptions::default()).await;
    if let Ok(channel) = channel {
        assert!(
            ManagerPeerClient::new(current(channel))
                .members(MembersRequest {})
                .await
                .is_err()
        );
    }

    ours.shutdown().await;
    theirs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_is_refused_although_its_certificate_is_valid() {
    let cluster = Cluster::new(3).await;
    let addrs = cluster.addrs();
    let token = cluster.token(NodeRole::Manager).await;
    let (key_pem, csr_pem) = generate_request().unwrap();
    let join = IssueCertificateRequest {
        csr_pem,
        token,
        level: LEVEL,
        ..IssueCertificateRequest::default()
    };
    let worker = cluster.worker().await;
    let channel = tls::connect(&worker, &addrs[0], DialOptions::default()).await;
    let mut authority = CaClient::new(current(channel.unwrap()));
    let issued = authority.issue_certificate(join.clone()).await.unwrap();
    let issued = issued.into_inner();
    let material = Material {
        key_pem,
        chain_pem: issued.certificate_chain_pem,
        trust_pem: issued.root_pem,
    };
    let identity = Arc::new(NodeIdentity::in_memory(clock(), material).unwrap());
    let node = cluster.node(identity.node_id()).await.unwrap();

    // The node never became a member of the raft group, so it can be demoted and removed at once.
    let id = node.id;
    let spec = NodeSpec {
        role: NodeRole::Worker,
        ..node.spec.clone()
    };
    let version = node.meta.version;
    let demote = ControlRequest::UpdateNode { id, version, spec };
    cluster.any().control(demote).await.unwrap();
    let remove = ControlRequest::RemoveNode { id, force: true };
    cluster.any().control(remove).await.unwrap();

    for addr in &addrs {
        eventually("the manager refuses the node", async || {
            let channel = tls::connect(&identity, addr, DialOptions::default()).await;
            let mut peer = ManagerPeerClient::new(current(channel.unwrap()));
            let refused = peer.pre_vote(RaftMessage::default()).await.unwrap_err();
            (refused.details() == NODE_REMOVED).then_some(())
        })
        .await;
        assert!(Agent::connect(&identity, addr).await.is_err());
        let channel = tls::connect(&identity, addr, DialOptions::default()).await;
        let channel = channel.unwrap();
        let renewal = IssueCertificateRequest {
            token: String::new(),
            ..join.clone()
        };
        let mut authority = CaClient::new(current(channel.clone()));
        let refused = authority.issue_certificate(renewal).await.unwrap_err();
        assert_eq!(refused.details(), NODE_REMOVED, "a renewal: {refused}");
        let refused = authority.issue_certificate(join.clone()).await.unwrap_err();
        assert_eq!(refused.details(), NODE_REMOVED, "the old key: {refused}");
        let mut dispatcher = DispatcherClient::new(current(channel));
        let refused = dispatcher.attach(ControlMessage::default()).await;
        assert_eq!(refused.unwrap_err().details(), NODE_REMOVED);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_of_seconds_are_renewed_for_ever() {
    let spec = ClusterSpec {
        node_cert_expiry: Duration::from_secs(3),
        ..test_spec()
    };
    let cluster = Cluster::with_spec(1, spec).await;
    let stop = CancellationToken::new();
    let worker = cluster.worker().await;
    for identity in [
        Arc::clone(&worker),
        Arc::clone(&cluster.members[0].options.identity),
    ] {
        let remotes = cluster.addrs();
        tokio::spawn(ca_client::keep_renewed(
            identity,
            move || remotes.clone(),
            Entropy::from_system(),
            stop.clone(),
        ));
    }

    let first = worker.current().subject.not_after;
    let before = worker.current().material.key_pem.clone();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(worker.current().subject.not_after > first);
    assert_ne!(
        worker.current().material.key_pem,
        before,
        "a renewal has a new key"
    );
    assert!(!worker.expired());
    let agent = Agent::connect(&worker, &cluster.addrs()[0])
        .await
        .expect("a session with the renewed certificate");
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    write(&cluster.any(), "still-served").await.unwrap();
    stop.cancel();

    // Without a renewal, the session ends when the certificate expires, and the agent cannot open a
    // new session.
    let status = agent.wait("the session ends", |s| s.closed.clone()).await;
    assert!(status.message().contains("expired"), "{status}");

    // The expiry time is stored in whole seconds, so a session may still open in the last second.
    eventually("an expired certificate opens no session", async || {
        Agent::connect(&worker, &cluster.addrs()[0])
            .await
            .is_err()
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_renew_without_losing_touch() {
    let spec = ClusterSpec {
        node_cert_expiry: Duration::from_secs(4),
        ..test_spec()
    };
    let cluster = Cluster::with_spec(3, spec).await;
    let stop = CancellationToken::new();
    for member in &cluster.members {
        let remotes = cluster.addrs();
        let identity = Arc::clone(&member.options.identity);
        tokio::spawn(ca_client::keep_renewed(
            identity,
            move || remotes.clone(),
            Entropy::from_system(),
            stop.clone(),
        ));
    }

    let began = tokio::time::Instant::now();
    let mut number = 0;
    while began.elapsed() < Duration::from_secs(9) {
        write(
            &cluster.members[number % 3].handle(),
            &format!("secret-{number}"),
        )
        .await
        .unwrap();
        number += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    assert!(
        cluster
            .members
            .iter()
            .all(|member| !member.options.identity.expired())
    );
    stop.cancel();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_joins_do_not_exceed_the_uses_of_a_token() {
    let cluster = Cluster::new(1).await;
    let spec = TokenSpec {
        uses: Some(3),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        ..TokenSpec::default()
    };
    let (token, record) = cluster.any().create_token(spec).await.unwrap();
    let joins = futures::future::join_all((0..8).map(|_| join_with(&token, cluster.addrs()))).await;
    let refusals = joins.into_iter().filter_map(Result::err);
    assert_eq!(
        refusals
            .filter(|error| error.to_string().contains("used up"))
            .count(),
        5
    );
    let store = cluster.any().read().await.unwrap();
    assert_eq!(
        store
            .nodes()
            .filter(|node| node.spec.labels == record.spec.labels)
            .count(),
        3
    );

    let removal = ControlRequest::RemoveJoinToken(record.id().to_owned());
    cluster.any().control(removal).await.unwrap();
    let refused = join_with(&token, cluster.addrs()).await.unwrap_err();
    assert!(matches!(refused, CaError::TokenRotated), "{refused}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_stays_down_is_removed_and_refused() {
    let cluster = Cluster::new(1).await;
    let worker = cluster.worker().await;
    let agent = Agent::connect(&worker, &cluster.addrs()[0]).await.unwrap();
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;

    // The limit also applies before a node's first session, so it is set only now.
    let store = cluster.any().read().await.unwrap();
    let stored = store.cluster().unwrap();
    let update = ControlRequest::UpdateCluster {
        version: stored.meta.version,
        spec: Box::new(ClusterSpec {
            node_remove_after: Some(Duration::from_millis(300)),
            ..stored.spec.clone()
        }),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    cluster.any().control(update).await.unwrap();
    agent
        .send(ToManager::Goodbye(Goodbye { restarting: false }))
        .await;

    eventually("the node is removed", async || {
        cluster.node(worker.node_id()).await.is_none().then_some(())
    })
    .await;
    let renewal = ca_client::renew(&worker, &cluster.addrs(), Duration::from_secs(5)).await;
    assert!(matches!(renewal, Err(CaError::NodeRemoved)), "{renewal:?}");
    cluster.shutdown().await;
}
