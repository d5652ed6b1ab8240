//! Managers that return with other addresses.

use crate::harness::{Cluster, Member, eventually, free_addr, write};

async fn start_elsewhere(member: &mut Member) {
    let addr = free_addr();
    member.options.advertise_addr = addr;
    member.options.listen_addr = addr;
    member.start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_manager_finds_a_moved_leader_through_the_third() {
    let mut cluster = Cluster::new(3).await;
    let away = cluster.follower().await;
    cluster.members[away].kill().await;

    let moved = cluster.follower().await;
    cluster.members[moved].kill().await;
    start_elsewhere(&mut cluster.members[moved]).await;
    eventually("the group stores the new address", async || {
        let member = &cluster.members[moved];
        let recorded = member.handle().recorded_addr();
        (recorded == Some(member.options.advertise_addr)).then_some(())
    })
    .await;
    eventually("the moved manager leads", async || {
        let leader = cluster.leader().await;
        if leader != moved {
            cluster.members[leader].stop().await;
            cluster.members[leader].start().await;
        }
        (leader == moved).then_some(())
    })
    .await;

    start_elsewhere(&mut cluster.members[away]).await;
    eventually("a write", async || {
        write(&cluster.members[away].handle(), "found").await.ok()
    })
    .await;
    cluster.shutdown().await;
}
