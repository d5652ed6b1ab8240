//! Managers and workers that return after a long time, with another address, or with a wrong clock.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use shoal_kit::ca_client::{self, CaError};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::identity::{Material, NodeIdentity, generate_request};
use shoal_manager::Manager;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::NodeState;
use shoal_proto::spec::{ClusterSpec, NodeRole};
use shoal_proto::time::Timestamp;

use crate::harness::{Agent, Cluster, WAIT_TIMEOUT, eventually, free_addr, write};
use crate::membership::set_role;

/// The machine's clock plus an offset that the test sets.
#[derive(Debug, Clone, Default)]
struct ShiftedClock(Arc<AtomicI64>);

impl ShiftedClock {
    fn ahead_by(offset: Duration) -> Self {
        let clock = Self::default();
        clock.set(offset);
        clock
    }

    fn set(&self, offset: Duration) {
        let nanos = i64::try_from(offset.as_nanos()).unwrap();
        self.0.store(nanos, Ordering::SeqCst);
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> Timestamp {
        Timestamp(SystemClock.now().0 + self.0.load(Ordering::SeqCst))
    }
}

const DAY: Duration = Duration::from_secs(24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);

impl Cluster {
    /// Starts a member again with other options.
    async fn restart(&mut self, index: usize, clock: &ShiftedClock, addr: Option<SocketAddr>) {
        let member = &mut self.members[index];
        let clock: Arc<dyn Clock> = Arc::new(clock.clone());
        let directory = NodeIdentity::directory(&member.root);
        let identity = NodeIdentity::load(&directory, Arc::clone(&clock)).unwrap();
        member.options.identity = Arc::new(identity.expect("an identity"));
        member.options.clock = clock;
        if let Some(addr) = addr {
            member.options.advertise_addr = addr;
            member.options.listen_addr = addr;
        }
        let manager = Manager::start(member.options.clone()).await;
        member.manager = Some(manager.expect("a start from existing files"));
    }

    /// Waits until all managers know the present addresses of all others.
    async fn wait_addresses(&self) {
        for member in &self.members {
            let id = member.options.identity.node_id();
            let addr = member.options.advertise_addr;
            eventually("the address of a manager is stored", async || {
                let node = self.any().read().await.ok()?.node(id).cloned()?;
                (node.manager.as_ref()?.addr == addr).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_that_return_with_other_addresses_are_found_again() {
    let mut cluster = Cluster::new(3).await;
    write(&cluster.any(), "before").await.unwrap();
    let clock = ShiftedClock::default();

    // The leader moves while the others wait for it.
    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    cluster.restart(leader, &clock, Some(free_addr())).await;
    cluster.wait_addresses().await;

    // Two of three move at the same time, so that there is no majority at known addresses.
    for index in [0, 1] {
        cluster.members[index].kill().await;
    }
    for index in [0, 1] {
        cluster.restart(index, &clock, Some(free_addr())).await;
    }
    cluster.wait_addresses().await;
    for member in &cluster.members {
        write(
            &member.handle(),
            &format!("from-{}", member.handle().raft_id()),
        )
        .await
        .unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_demoted_while_it_was_away_does_not_keep_its_agent_waiting() {
    let mut cluster = Cluster::new(3).await;
    let identity = Arc::clone(&cluster.members[2].options.identity);
    cluster.members[2].kill().await;
    set_role(&cluster, identity.node_id(), NodeRole::Worker)
        .await
        .unwrap();
    eventually("the group has removed the manager", async || {
        cluster
            .node(identity.node_id())
            .await?
            .manager
            .is_none()
            .then_some(())
    })
    .await;

    // The wait for a leader would take ten seconds.
    let clock = ShiftedClock::default();
    let start = cluster.restart(2, &clock, None);
    tokio::time::timeout(Duration::from_secs(9), start)
        .await
        .unwrap();
    let addr = cluster.members[2].options.advertise_addr.to_string();
    let refusal = Agent::connect(&identity, &addr).await.err().unwrap();
    assert!(refusal.to_string().contains("demoted"), "{refusal}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_manager_follows_its_new_address() {
    let cluster = Cluster::new(1).await;
    let id = cluster.members[0].options.identity.node_id();
    let addr = SocketAddr::from((
        [127, 0, 0, 9],
        cluster.members[0].options.listen_addr.port(),
    ));
    cluster.any().set_advertise_addr(addr);
    eventually("the new address is stored", async || {
        let node = cluster.node(id).await?;
        (node.manager.as_ref()?.addr == addr).then_some(())
    })
    .await;
    let info = cluster.any().join_info().await.unwrap();
    assert_eq!(info.managers, [addr]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_off_for_91_days_serves_again() {
    let mut cluster = Cluster::new(3).await;
    let worker = cluster.worker().await;
    for member in &mut cluster.members {
        member.stop().await;
    }

    let clock = ShiftedClock::ahead_by(91 * DAY);
    for index in 0..3 {
        cluster.restart(index, &clock, None).await;
    }
    eventually("the managers renew their own certificates", async || {
        let mut members = cluster.members.iter();
        let all = members.all(|member| member.options.identity.is_valid());
        all.then_some(())
    })
    .await;
    write(&cluster.any(), "after").await.unwrap();

    let shared: Arc<dyn Clock> = Arc::new(clock.clone());
    let material = worker.current().material.clone();
    let returned = Arc::new(NodeIdentity::in_memory(shared, material).unwrap());
    assert!(!returned.is_valid());
    assert!(
        Agent::connect(&returned, &cluster.addrs()[0])
            .await
            .is_err()
    );
    let role = ca_client::renew(&returned, &cluster.addrs(), Duration::from_secs(5)).await;
    assert_eq!(role.unwrap(), NodeRole::Worker);
    assert!(returned.is_valid());
    assert_ne!(
        returned.current().material.key_pem,
        worker.current().material.key_pem,
        "the old key is replaced"
    );
    let _agent = Agent::connect(&returned, &cluster.addrs()[0])
        .await
        .unwrap();
    cluster
        .wait_node(returned.node_id(), NodeState::Ready)
        .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_removed_long_ago_stops_when_it_returns() {
    let mut cluster = Cluster::new(3).await;
    let worker = cluster.worker().await.node_id();
    let absent = cluster.follower().await;
    let id = cluster.members[absent].options.identity.node_id();
    cluster.members[absent].kill().await;
    let remove = async |cluster: &Cluster, id| {
        eventually("the node is removed", async || {
            let remove = ControlRequest::RemoveNode { id, force: true };
            cluster.any().control(remove).await.ok()
        })
        .await;
    };
    set_role(&cluster, id, NodeRole::Worker).await.unwrap();
    remove(&cluster, id).await;

    for member in &mut cluster.members {
        member.stop().await;
    }
    let clock = ShiftedClock::ahead_by(91 * DAY);
    for index in (0..3).filter(|index| *index != absent) {
        cluster.restart(index, &clock, None).await;
    }
    // With the next removal, the cluster forgets nodes whose certificates have expired.
    remove(&cluster, worker).await;
    let store = cluster.any().read().await.unwrap();
    assert!(!store.cluster().unwrap().has_removed(id));

    cluster.restart(absent, &clock, None).await;
    let former = cluster.members[absent].handle();
    let reason = tokio::time::timeout(WAIT_TIMEOUT, former.retired()).await;
    let reason = reason.expect("it learns that it was removed");
    assert!(reason.contains("removed"), "{reason}");
    write(&cluster.any(), "after").await.unwrap();
    cluster.shutdown().await;
}

/// Returns the identity of a node whose clock says that its certificate, which is valid for a day, has run
/// out.
fn expired(identity: &NodeIdentity) -> Arc<NodeIdentity> {
    let clock: Arc<dyn Clock> = Arc::new(ShiftedClock::ahead_by(2 * DAY));
    let material = identity.current().material.clone();
    Arc::new(NodeIdentity::in_memory(clock, material).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_key_opens_nothing_that_the_cluster_has_closed() {
    let mut cluster = Cluster::new(2).await;
    let follower = cluster.follower().await;
    let addrs = vec![cluster.members[follower].options.advertise_addr.to_string()];
    let renew = async |identity: &Arc<NodeIdentity>| {
        ca_client::renew(identity, &addrs, Duration::from_secs(5)).await
    };

    // The nodes that join from now on get shorter certificates than the managers that they ask.
    let store = cluster.any().read().await.unwrap();
    let known = store.cluster().unwrap();
    let shorten = ControlRequest::UpdateCluster {
        version: known.meta.version,
        spec: Box::new(ClusterSpec {
            node_cert_expiry: DAY,
            ..known.spec.clone()
        }),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    cluster.any().control(shorten).await.unwrap();
    let worker = cluster.worker().await;
    let late = cluster.add_manager().await;

    // While the node itself is at work, a copy of its key is useless.
    let agent = Agent::connect(&worker, &addrs[0]).await.unwrap();
    cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    let refused = renew(&expired(&worker)).await.unwrap_err();
    assert!(
        refused.to_string().contains("still has a session"),
        "{refused}"
    );

    // A certificate without its key proves nothing.
    let (foreign_key, _) = generate_request().unwrap();
    let stolen = Material {
        key_pem: foreign_key,
        ..worker.current().material.clone()
    };
    let clock: Arc<dyn Clock> = Arc::new(ShiftedClock::ahead_by(2 * DAY));
    assert!(NodeIdentity::in_memory(clock, stolen).is_err());

    // A manager gets no certificate in this way.
    let manager = expired(&cluster.members[late].options.identity);
    let refused = renew(&manager).await.unwrap_err();
    assert!(matches!(refused, CaError::Refused { .. }), "{refused}");

    // A removed node stays outside.
    drop(agent);
    cluster.wait_node(worker.node_id(), NodeState::Down).await;
    let id = worker.node_id();
    let remove = ControlRequest::RemoveNode { id, force: true };
    cluster.any().control(remove).await.unwrap();
    let refused = renew(&expired(&worker)).await.unwrap_err();
    assert!(matches!(refused, CaError::NodeRemoved), "{refused}");
    for member in &mut cluster.members {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_was_ahead_does_not_keep_nodes_out() {
    let mut cluster = Cluster::new(1).await;
    let clock = ShiftedClock::ahead_by(8 * HOUR);
    cluster.members[0].stop().await;
    cluster.restart(0, &clock, None).await;
    write(&cluster.any(), "ahead").await.unwrap();
    let early = cluster.worker().await;
    clock.set(Duration::ZERO);

    // Both the node that joined before and the one that joins now have a valid certificate.
    let late = cluster.worker().await;
    for worker in [early, late] {
        assert!(worker.is_valid());
        let _agent = Agent::connect(&worker, &cluster.addrs()[0]).await.unwrap();
        cluster.wait_node(worker.node_id(), NodeState::Ready).await;
    }
    write(&cluster.any(), "right").await.unwrap();
    let store = cluster.any().read().await.unwrap();
    let now = SystemClock.now();
    let written = store.secret_by_name("right").unwrap().meta.created_at;
    assert!(written <= now, "the time follows the clock back");
    cluster.shutdown().await;
}
