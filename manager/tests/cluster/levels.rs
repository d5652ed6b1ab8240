//! Managers that support different levels.

use std::sync::Arc;

use shoal_kit::ca_client::{self, JoinRequest};
use shoal_kit::call_format::CallFormat;
use shoal_kit::folder_format;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{self, DialOptions};
use shoal_manager::backup::{Backup, Passphrase};
use shoal_manager::{Manager, ManagerOptions};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::chain;
use shoal_proto::extension::HOLD_LEVEL;
use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::object::NodeState;
use shoal_proto::spec::{Availability, NodeRole};
use shoal_proto::wire::ca_client::CaClient;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::manager_peer_client::ManagerPeerClient;
use shoal_proto::wire::{ControlMessage, RaftMessage, RootCertificateRequest};

use crate::harness::{Agent, Cluster, Member, WAIT_TIMEOUT, clock, eventually, options, write};
use crate::membership::set_role;

async fn cluster_of(size: usize, level: u32) -> Cluster {
    Cluster::with_all(
        size,
        Box::new(move |options| ManagerOptions { level, ..options }),
    )
    .await
}

async fn install(member: &mut Member, level: u32) {
    member.stop().await;
    member.options.level = level;
    member.start().await;
}

async fn level_of(cluster: &Cluster) -> u32 {
    eventually("a read", async || cluster.any().read().await.ok())
        .await
        .level()
}

async fn wait_level(cluster: &Cluster, level: u32) {
    eventually("a higher level", async || {
        (level_of(cluster).await == level).then_some(())
    })
    .await;
    for member in cluster.members.iter().filter(|member| member.is_up()) {
        assert_eq!(
            folder_format::read(&member.options.data_dir).unwrap(),
            level
        );
    }
}

/// Upgrades all managers but the last one, which is a follower afterwards.
async fn almost_upgraded() -> Cluster {
    let mut cluster = cluster_of(3, OLDEST_LEVEL).await;
    install(&mut cluster.members[0], LEVEL).await;
    install(&mut cluster.members[1], LEVEL + 1).await;
    cluster.members[2].stop().await;
    cluster.leader().await;
    cluster
}

async fn hold_level(cluster: &Cluster, value: &str) {
    eventually("the new setting", async || {
        let store = cluster.any().read().await.ok()?;
        let stored = store.cluster()?;
        let mut spec = Box::new(stored.spec.clone());
        spec.labels.insert(HOLD_LEVEL.into(), value.into());
        let update = ControlRequest::UpdateCluster {
            version: stored.meta.version,
            spec,
            rotate_worker_token: false,
            rotate_manager_token: false,
            rotate_unlock_key: false,
            root: None,
        };
        cluster.any().control(update).await.ok()
    })
    .await;
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_level_rises_with_the_last_manager_and_ends_downgrades() {
    let mut cluster = almost_upgraded().await;
    cluster.members[2].start().await;
    write(&cluster.members[2].handle(), "mixed").await.unwrap();
    eventually("all managers tell their levels", async || {
        let members = cluster.any().members().await;
        let mut levels: Vec<_> = members.iter().filter_map(|member| member.level).collect();
        levels.sort_unstable();
        (levels == [OLDEST_LEVEL, LEVEL, LEVEL + 1]).then_some(())
    })
    .await;
    assert_eq!(level_of(&cluster).await, OLDEST_LEVEL);

    install(&mut cluster.members[2], LEVEL).await;
    wait_level(&cluster, LEVEL).await;

    let member = &mut cluster.members[2];
    member.stop().await;
    member.options.level = OLDEST_LEVEL;
    let refused = Manager::start(member.options.clone()).await.unwrap_err();
    assert_says(&refused.message, "after a downgrade");
    let refused = Manager::recover(&member.options).await.unwrap_err();
    assert_says(&refused.message, "after a downgrade");

    install(member, LEVEL).await;
    write(&member.handle(), "upgraded").await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_level_keeps_the_way_back_until_it_is_released() {
    let mut cluster = cluster_of(1, OLDEST_LEVEL).await;
    hold_level(&cluster, "true").await;
    for (name, level) in [("new", LEVEL), ("back", OLDEST_LEVEL), ("again", LEVEL)] {
        install(&mut cluster.members[0], level).await;
        cluster.leader().await;
        write(&cluster.any(), name).await.unwrap();
        wait_level(&cluster, OLDEST_LEVEL).await;
    }

    hold_level(&cluster, "false").await;
    wait_level(&cluster, LEVEL).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_manager_holds_the_level_until_it_is_demoted() {
    let cluster = almost_upgraded().await;
    write(&cluster.any(), "mixed").await.unwrap();
    assert_eq!(level_of(&cluster).await, OLDEST_LEVEL);

    let absent = cluster.members[2].options.identity.node_id();
    eventually("the demotion", async || {
        set_role(&cluster, absent, NodeRole::Worker).await.ok()
    })
    .await;
    wait_level(&cluster, LEVEL).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_node_can_be_a_worker_but_no_manager() {
    let cluster = cluster_of(1, LEVEL + 1).await;
    let refused = cluster.issue(NodeRole::Manager).await.unwrap_err();
    assert_says(&refused.to_string(), "upgrade the node");
    assert_eq!(cluster.any().read().await.unwrap().nodes().len(), 1);

    let worker = cluster.worker().await;
    let _agent = Agent::connect(&worker, &cluster.addrs()[0]).await.unwrap();
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    let refused = set_role(&cluster, worker.node_id(), NodeRole::Manager).await;
    assert_says(&refused.unwrap_err().message, "upgrade the node");

    // This node is downgraded between its certificate and its join.
    let request = JoinRequest {
        token: cluster.token(NodeRole::Manager).await.parse().unwrap(),
        remotes: cluster.addrs(),
        availability: Availability::Active,
        timeout: WAIT_TIMEOUT,
        level: LEVEL + 1,
    };
    let issued = ca_client::join(&request, &clock()).await.unwrap();
    let identity = Arc::new(NodeIdentity::in_memory(clock(), issued.material).unwrap());
    let older = options(&cluster.folder.path().join("older"), identity);
    let refused = Manager::join(older, cluster.addrs()).await.unwrap_err();
    assert_says(&refused.message, "upgrade the node");
    assert_eq!(cluster.any().members().await.len(), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_messages_and_older_candidates_are_refused() {
    let cluster = Cluster::new(2).await;
    wait_level(&cluster, LEVEL).await;
    let identity = &cluster.members[1].options.identity;
    let channel = tls::connect(identity, &cluster.addrs()[0], DialOptions::default())
        .await
        .unwrap();
    let newer = CallFormat {
        format: LEVEL + 1,
        level: LEVEL + 1,
    };
    let mut peer = ManagerPeerClient::new(newer.on(channel.clone()));
    let mut dispatcher = DispatcherClient::new(newer.on(channel.clone()));
    let mut authority = CaClient::new(newer.on(channel.clone()));
    for refused in [
        peer.vote(RaftMessage::default()).await.err(),
        dispatcher.attach(ControlMessage::default()).await.err(),
        authority
            .root_certificate(RootCertificateRequest {})
            .await
            .err(),
    ] {
        assert_says(refused.unwrap().message(), "upgrade the receiving node");
    }

    let mut previous = ManagerPeerClient::new(CallFormat::oldest(OLDEST_LEVEL).on(channel));
    let refused = previous.vote(RaftMessage::default()).await.unwrap_err();
    assert_says(refused.message(), "supports only level 5");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_below_the_previous_release_can_neither_join_nor_open_a_session() {
    let cluster = cluster_of(1, OLDEST_LEVEL).await;
    let worker = cluster.worker().await;
    let channel = tls::connect(&worker, &cluster.addrs()[0], DialOptions::default())
        .await
        .unwrap();
    let old = CallFormat {
        format: 1,
        level: 4,
    };
    let mut authority = CaClient::new(old.on(channel.clone()));
    let mut dispatcher = DispatcherClient::new(old.on(channel.clone()));
    // The first release names no level.
    let mut first = DispatcherClient::new(channel);
    for refused in [
        authority
            .root_certificate(RootCertificateRequest {})
            .await
            .err(),
        dispatcher.session(futures::stream::empty()).await.err(),
        first.session(futures::stream::empty()).await.err(),
    ] {
        assert_says(refused.unwrap().message(), "upgrade it to Shoal 0.5");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_higher_level_is_refused() {
    let cluster = cluster_of(1, LEVEL + 1).await;
    let passphrase = Passphrase::new("passphrase".to_owned());
    let entropy = &cluster.members[0].options.entropy;
    let mut file = Vec::new();
    let backup = cluster.any().backup().await.unwrap();
    backup.write(&passphrase, entropy, &mut file).unwrap();

    let refused = Backup::read(&passphrase, file.as_slice()).unwrap_err();
    assert_says(&chain(&refused), "install the newer release");
    cluster.shutdown().await;
}
