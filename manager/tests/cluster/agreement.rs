//! Managers whose folders return to an earlier day.

use std::path::PathBuf;

use shoal_proto::spec::NodeRole;

use crate::disk::copy;
use crate::harness::{Agent, Cluster, Member, eventually, has_secret, test_spec, write};
use crate::membership::set_role;

/// Returns a copy of the manager's whole folder.
async fn save(member: &mut Member) -> PathBuf {
    member.handle().read().await.unwrap();
    member.stop().await;
    let earlier = member.root.with_extension("earlier");
    copy(&member.root, &earlier);
    member.start().await;
    earlier
}

async fn write_many(member: &Member, prefix: &str, count: usize) {
    for number in 0..count {
        write(&member.handle(), &format!("{prefix}{number}"))
            .await
            .unwrap();
    }
}

async fn until_outvoted(member: &Member) {
    eventually("the manager stops serving", async || {
        member
            .handle()
            .failure()
            .filter(|reason| reason.contains("differs"))
    })
    .await;
    let store = member.handle().local();
    assert!(has_secret(&store, "lost0") && !has_secret(&store, "later0"));
}

/// Returns a cluster in which only the first manager has the secrets `lost`, and only the others have `later`.
async fn forked(later: usize) -> Cluster {
    let mut spec = test_spec();
    spec.raft.snapshot_interval = 110;
    spec.raft.log_entries_for_slow_followers = 1;
    let mut cluster = Cluster::with_spec(3, spec).await;
    let [right, absent, reverted] = &mut cluster.members[..] else {
        unreachable!()
    };
    let earlier = save(reverted).await;
    absent.stop().await;
    write_many(right, "lost", 10).await;
    right.kill().await;
    reverted.kill().await;

    reverted.use_files(earlier);
    tokio::join!(absent.start(), reverted.start());
    write_many(absent, "later", later).await;
    right.start().await;
    until_outvoted(right).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_folder_and_a_new_manager_catch_up_without_an_alarm() {
    let mut cluster = Cluster::new(3).await;
    let earlier = save(&mut cluster.members[2]).await;
    write_many(&cluster.members[2], "later", 5).await;
    cluster.members[2].kill().await;
    cluster.members[2].use_files(earlier);
    cluster.members[2].start().await;
    cluster.add_manager().await;

    for member in &cluster.members {
        assert!(has_secret(&member.handle().read().await.unwrap(), "later4"));
        assert!(!member.handle().has_differences());
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_minority_keeps_its_state_over_snapshots_and_restarts_and_can_prevail() {
    let mut cluster = forked(150).await;
    let refused = cluster.members[0].handle().read().await.unwrap_err();
    assert!(refused.message.contains("differs"), "{refused:?}");

    for member in &mut cluster.members {
        member.stop().await;
    }
    futures::future::join_all(cluster.members.iter_mut().map(Member::start)).await;
    until_outvoted(&cluster.members[0]).await;

    cluster.members[0].stop().await;
    cluster.revive(0).await;
    let new = cluster.add_manager().await;
    let new = cluster.members[new].handle();
    assert!(has_secret(&new.read().await.unwrap(), "lost9"));
    assert!(!cluster.any().has_differences());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_majority_serves_and_shows_the_difference_until_a_demotion() {
    let mut cluster = forked(20).await;
    let node = cluster.any().node_id();
    cluster.members.rotate_left(1);
    let members = cluster.any().members().await;
    assert!(
        members
            .iter()
            .all(|one| one.diverged == (one.node_id == node))
    );

    let agent = Agent::connect(&cluster.worker().await, &cluster.addrs()[0])
        .await
        .unwrap();
    agent
        .wait("a warning", |state| {
            state.session.clone().filter(|one| one.managers_differ)
        })
        .await;
    set_role(&cluster, node, NodeRole::Worker).await.unwrap();
    agent
        .wait("its end", |state| {
            state.session.clone().filter(|one| !one.managers_differ)
        })
        .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_agreeing_majority_the_minority_serves_again() {
    let mut cluster = forked(1).await;
    cluster.members[2].stop().await;
    let minority = cluster.any();
    eventually("the core runs", async || {
        minority.failure().is_none().then_some(())
    })
    .await;
    eventually("a read", async || minority.read().await.ok()).await;

    write_many(&cluster.members[0], "both", 20).await;
    let store = minority.read().await.unwrap();
    assert!(has_secret(&store, "lost0") && has_secret(&store, "both19"));
    assert!(minority.has_differences());
    cluster.shutdown().await;
}
