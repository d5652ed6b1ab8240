//! The driver of the leader's duties, seen from a receiver of heartbeats. The simulation tests the duties themselves.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::identity::NodeIdentity;
use shoal_manager::duty::{Authority, Events, Outside, async_trait};
use shoal_manager::{Manager, ManagerHandle};
use shoal_manager_core::network::certificates::Statuses;
use shoal_manager_core::services::decisions::{Answers, Questions};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Task;
use shoal_proto::object::backup::order::Order;
use shoal_proto::object::backup::{BackupRequest, Hidden};
use shoal_proto::object::problem::receiver::{Form, Message, Receiver, ReceiverRequest, Refusal};
use shoal_proto::time::Timestamp;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::harness::*;

/// Ends a call. If the test drops it, the call panics.
type Answer = oneshot::Sender<()>;

/// Hands each call to the test.
struct Puppet {
    calls: mpsc::UnboundedSender<Answer>,
    /// The handle with which a duty has last read counters.
    reader: watch::Sender<Option<ManagerHandle>>,
    end: CancellationToken,
}

impl Puppet {
    fn new() -> (Arc<Self>, Calls) {
        let (calls, received) = mpsc::unbounded_channel();
        let reader = watch::Sender::default();
        let end = CancellationToken::new();
        (Arc::new(Self { calls, reader, end }), Calls(received))
    }

    async fn cluster(self: &Arc<Self>, size: usize) -> Cluster {
        let outside = Arc::clone(self);
        let adjust: Adjust = Box::new(move |mut options| {
            options.outside = Some(outside.clone());
            options.end_of_duties = outside.end.clone();
            options
        });
        Cluster::with_all(size, adjust).await
    }

    async fn next_reader(&self) -> ManagerHandle {
        let mut reader = self.reader.subscribe();
        timeout(WAIT_TIMEOUT, reader.changed())
            .await
            .unwrap()
            .unwrap();
        self.reader.borrow().clone().unwrap()
    }
}

#[async_trait]
impl Outside for Puppet {
    async fn order(&self, _: &ManagerHandle, _: NodeId, _: Order) -> Result<Events, Failure> {
        unreachable!("no service has backups")
    }

    async fn counters(&self, manager: &ManagerHandle, _: &Questions) -> Answers {
        self.reader.send_replace(Some(manager.clone()));
        Answers::default()
    }

    async fn call(
        &self,
        _: &Store,
        _: &Receiver,
        _: Option<&Message>,
        _: Timestamp,
    ) -> Result<(), Refusal> {
        let (answer, answered) = oneshot::channel();
        self.calls.send(answer).unwrap();
        answered.await.expect("the test wants this panic");
        Ok(())
    }

    fn authority(&self) -> &dyn Authority {
        unreachable!("no service has routes")
    }

    fn certificates(&self, _: &Store, _: Timestamp) -> Statuses {
        Statuses::new()
    }

    fn is_confined(&self, _: &Store, _: &str, _: &Task) -> bool {
        false
    }
}

struct Calls(mpsc::UnboundedReceiver<Answer>);

impl Calls {
    async fn next(&mut self) -> Answer {
        let call = timeout(WAIT_TIMEOUT, self.0.recv()).await;
        call.expect("the receiver is called").unwrap()
    }
}

async fn add_receiver(manager: &ManagerHandle, name: &str) {
    let request = ControlRequest::Receivers(ReceiverRequest::Add {
        name: name.to_owned(),
        url: Hidden::new("https://receiver.test"),
        form: Form::Heartbeat,
    });
    manager.control(request).await.unwrap();
}

async fn await_delivery(manager: &ManagerHandle, name: &str) {
    eventually("the delivery is stored", async || {
        manager.local().receiver(name)?.delivered_at
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_has_panicked_runs_again_and_others_go_on() {
    let (puppet, mut calls) = Puppet::new();
    let cluster = puppet.cluster(1).await;
    add_receiver(&cluster.any(), "slow").await;
    let slow = calls.next().await;
    add_receiver(&cluster.any(), "faulty").await;
    drop(calls.next().await);

    calls.next().await.send(()).unwrap();
    await_delivery(&cluster.any(), "faulty").await;
    slow.send(()).expect("the other call still waits");
    await_delivery(&cluster.any(), "slow").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_and_their_writes_end_with_the_term() {
    let (puppet, mut calls) = Puppet::new();
    let cluster = puppet.cluster(3).await;
    add_receiver(&cluster.any(), "team").await;
    let mut first = calls.next().await;
    let former = puppet.next_reader().await;
    write(&former, "in-time").await.unwrap();

    former.step_down().await.unwrap();
    let cancelled = timeout(WAIT_TIMEOUT, first.closed()).await;
    cancelled.expect("the job of the former leader is dropped");
    calls.next().await.send(()).unwrap();
    await_delivery(&cluster.any(), "team").await;

    let late = timeout(Duration::from_secs(1), write(&former, "too-late")).await;
    assert!(!matches!(late, Ok(Ok(()))));
    assert!(!has_secret(
        &cluster.any().read().await.unwrap(),
        "too-late"
    ));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_end_when_the_daemon_begins_to_stop() {
    let (puppet, mut calls) = Puppet::new();
    let cluster = puppet.cluster(1).await;
    add_receiver(&cluster.any(), "team").await;
    let mut call = calls.next().await;

    puppet.end.cancel();
    let cancelled = timeout(WAIT_TIMEOUT, call.closed()).await;
    cancelled.expect("the job is dropped");
    write(&cluster.any(), "afterwards").await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_does_nothing_outside_until_it_is_confirmed() {
    let cluster = Cluster::new(1).await;
    add_receiver(&cluster.any(), "team").await;
    let mut backup = cluster.any().backup().await.unwrap();
    backup.is_for_new_site = true;
    cluster.shutdown().await;

    let root = tempfile::tempdir().unwrap();
    let directory = NodeIdentity::directory(root.path());
    let identity = backup.create_identity(&directory, &signer()).await;
    let (puppet, mut calls) = Puppet::new();
    let mut options = options(root.path(), identity.unwrap());
    options.outside = Some(puppet.clone());
    Manager::restore(&options, backup, None).await.unwrap();
    let manager = Manager::start(options).await.unwrap();

    // The deliveries have had several turns before the first round of decisions.
    puppet.next_reader().await;
    assert!(calls.0.is_empty());
    let confirmation = ControlRequest::Backups(BackupRequest::Confirm);
    manager.handle().control(confirmation).await.unwrap();
    calls.next().await.send(()).unwrap();
    manager.shutdown().await;
}
