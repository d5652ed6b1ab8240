//! Clusters that start again with one manager.

use std::time::Duration;

use shoal_kit::identity::NodeIdentity;
use shoal_manager::Manager;
use shoal_proto::object::NodeState;
use shoal_proto::spec::NodeRole;

use crate::harness::{
    Agent, Cluster, WAIT_TIMEOUT, eventually, has_secret, options, signer, write,
};

impl Cluster {
    /// Makes a stopped member the only manager of the cluster. Returns the loss.
    pub(crate) async fn revive(&mut self, index: usize) -> Option<String> {
        let member = &mut self.members[index];
        let loss = Manager::recover(&member.options).await.expect("a recovery");
        member.start().await;
        member.handle().wait_leading().await.expect("a leader");
        loss
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_continues_the_cluster_alone() {
    let mut cluster = Cluster::new(3).await;
    let worker = cluster.worker().await;
    write(&cluster.any(), "before").await.unwrap();
    let survivor = cluster.follower().await;
    let version = cluster.any().read().await.unwrap().version();
    for index in 0..3 {
        cluster.members[index].kill().await;
    }

    cluster.revive(survivor).await;
    write(&cluster.any(), "after").await.unwrap();
    let store = cluster.any().read().await.unwrap();
    assert!(has_secret(&store, "before") && has_secret(&store, "after"));
    assert!(store.version() > version);
    let managers = store.nodes().filter(|node| node.manager.is_some());
    assert_eq!(managers.count(), 1);
    for lost in (0..3).filter(|index| *index != survivor) {
        let node = cluster.members[lost].options.identity.node_id();
        let node = store.node(node).expect("it can come back");
        assert_eq!(node.status.state, NodeState::Down);
        assert_eq!(node.spec.role, NodeRole::Worker);
    }

    // The cluster still knows the worker, and the recovered state survives a restart.
    let addr = cluster.addrs().remove(0);
    let agent = Agent::connect(&worker, &addr).await.unwrap();
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    drop(agent);
    cluster.members[survivor].stop().await;
    cluster.members[survivor].start().await;
    write(&cluster.any(), "restarted").await.unwrap();
    cluster.add_manager().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_that_come_back_form_no_second_cluster_and_keep_their_data() {
    let mut cluster = Cluster::new(3).await;
    write(&cluster.any(), "before").await.unwrap();
    for member in &mut cluster.members {
        member.kill().await;
    }

    cluster.revive(0).await;
    // Together, both have a majority of the former group.
    cluster.members[1].start().await;
    cluster.members[2].start().await;
    for index in [1, 2] {
        let member = &mut cluster.members[index];
        let retired = member.handle();
        let reason = tokio::time::timeout(WAIT_TIMEOUT, retired.retired()).await;
        let reason = reason.expect("it learns that it is no member any more");
        assert!(reason.contains("recovered without it"), "{reason}");
        member.stop().await;
        let kept = Manager::set_aside(&member.options).unwrap();
        assert!(kept.expect("files").join("member").exists());
        assert!(!member.root.join("cluster/raft").exists());
    }

    write(&cluster.any(), "after").await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_later_of_two_recoveries_is_valid() {
    let mut cluster = Cluster::new(2).await;
    write(&cluster.any(), "common").await.unwrap();
    for member in &mut cluster.members {
        member.kill().await;
    }

    cluster.revive(0).await;
    write(&cluster.any(), "first").await.unwrap();
    cluster.members[0].kill().await;
    // Versions follow the clock in steps of a second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    cluster.revive(1).await;
    cluster.members[0].start().await;
    let first = cluster.members[0].handle();
    let retired = tokio::time::timeout(WAIT_TIMEOUT, first.retired()).await;
    retired.expect("the first one stops");
    write(&cluster.members[1].handle(), "second").await.unwrap();
    eventually("the second one serves", async || {
        let store = cluster.members[1].handle().read().await.ok()?;
        has_secret(&store, "second").then_some(())
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_machine_continues_from_a_backup() {
    let mut cluster = Cluster::new(3).await;
    let worker = cluster.worker().await;
    write(&cluster.any(), "before").await.unwrap();
    let addr = cluster.addrs().remove(0);
    let agent = Agent::connect(&worker, &addr).await.unwrap();
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    let mut backup = cluster.any().backup().await.unwrap();
    write(&cluster.any(), "too-late").await.unwrap();
    let seen = cluster.any().read().await.unwrap().version();
    drop(agent);
    for member in &mut cluster.members {
        member.kill().await;
    }

    let root = cluster.folder.path().join("new");
    let directory = NodeIdentity::directory(&root);
    let identity = backup.create_identity(&directory, &signer()).await;
    let options = options(&root, identity.unwrap());
    // The clock of the former manager was ahead.
    backup.info.created_at = backup.info.created_at.after(Duration::from_hours(8));
    Manager::restore(&options, backup, None).await.unwrap();
    let manager = Manager::start(options.clone()).await.unwrap();
    manager.handle().wait_leading().await.unwrap();
    let store = manager.handle().read().await.unwrap();
    assert!(has_secret(&store, "before") && !has_secret(&store, "too-late"));
    assert!(store.version() > seen, "agents accept no older version");

    // The worker's certificate is still valid, and a former manager learns of the recovery.
    let addr = options.advertise_addr.to_string();
    let agent = eventually("the manager accepts agents", async || {
        Agent::connect(&worker, &addr).await.ok()
    })
    .await;
    let session = agent.wait("a session", |state| state.session.clone()).await;
    assert_eq!(session.managers, [addr]);
    cluster.members[0].start().await;
    let former = cluster.members[0].handle();
    let retired = tokio::time::timeout(WAIT_TIMEOUT, former.retired()).await;
    retired.expect("the new manager looks for it");
    manager.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_without_files_cannot_continue() {
    let mut cluster = Cluster::new(1).await;
    cluster.members[0].stop().await;
    let options = cluster.members[0].options.clone();
    let kept = Manager::set_aside(&options).unwrap().expect("files");
    let refused = Manager::recover(&options).await.unwrap_err();
    assert!(refused.message.contains("not a manager"), "{refused:?}");
    assert!(kept.join("log").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_without_its_log_continues_only_if_the_operator_accepts_the_loss() {
    let mut cluster = Cluster::new(1).await;
    write(&cluster.any(), "early").await.unwrap();
    cluster.members[0].stop().await;
    // A recovery writes a snapshot.
    cluster.revive(0).await;
    write(&cluster.any(), "late").await.unwrap();
    cluster.members[0].stop().await;

    let options = cluster.members[0].options.clone();
    let log = options.data_dir.join("raft/log");
    std::fs::remove_file(&log).unwrap();
    std::fs::write(&log, "").unwrap();
    let refused = Manager::recover(&options).await.unwrap_err();
    assert!(refused.message.contains("lose all later"), "{refused:?}");
    assert_eq!(
        log.metadata().unwrap().len(),
        0,
        "a refusal changes nothing"
    );

    std::fs::write(log.with_file_name("recover-without-log"), "").unwrap();
    let loss = cluster.revive(0).await.unwrap();
    assert!(
        loss.contains("lost all changes after 20") && loss.contains("secrets: 1,"),
        "{loss}"
    );
    let store = cluster.any().read().await.unwrap();
    assert!(has_secret(&store, "early") && !has_secret(&store, "late"));
    assert!(!log.with_file_name("recover-without-log").exists());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_needs_no_journal() {
    let mut cluster = Cluster::new(1).await;
    write(&cluster.any(), "late").await.unwrap();
    cluster.members[0].kill().await;

    std::fs::remove_file(cluster.members[0].root.join("cluster/raft/journal")).unwrap();
    assert_eq!(cluster.revive(0).await, None);
    assert!(has_secret(&cluster.any().read().await.unwrap(), "late"));
    cluster.shutdown().await;
}
