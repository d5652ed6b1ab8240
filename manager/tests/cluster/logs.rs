//! Logs of services, on their way from the agents to a manager.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use shoal_kit::tls::{self, DialOptions};
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::object::NodeState;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::{LogChunk, LogSubscription};

use crate::agents::{create, running, service};
use crate::harness::{Agent, Cluster, current, eventually};

fn placed(store: &Store, service: ServiceId) -> Vec<(TaskId, NodeId)> {
    let tasks = store.tasks_of_service(service);
    Vec::from_iter(tasks.map(|task| (task.id, task.node_id.unwrap())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_relayed_from_other_managers_and_partial_results_say_why() {
    let cluster = Cluster::new(3).await;
    let near = cluster.worker().await;
    let far = cluster.worker().await;
    let addrs = cluster.addrs();
    let _near = Agent::connect(&near, &addrs[0]).await.unwrap();
    let far_agent = Agent::connect(&far, &addrs[1]).await.unwrap();
    for identity in [&near, &far] {
        cluster
            .wait_node(identity.node_id(), NodeState::Ready)
            .await;
    }

    let id = create(&cluster, service("web", 2)).await;
    running(&cluster, id, 2).await;
    let store = cluster.any().read().await.unwrap();
    let tasks = placed(&store, id);
    let options = LogSubscription {
        stdout: true,
        tail: -1,
        ..LogSubscription::default()
    };
    let logs = cluster.members[0].handle().service_logs(&tasks, &options);
    let mut logs = futures::stream::select_all(logs);

    // The agent at the other manager sends its logs. The agent at this manager is disconnected
    // before it has sent any logs.
    let subscription = far_agent
        .wait("asked for logs", |s| s.subscriptions.first().cloned())
        .await;
    let channel = tls::connect(&far, &addrs[1], DialOptions::default())
        .await
        .unwrap();
    let chunk = LogChunk {
        subscription_id: subscription.id.clone(),
        task_id: subscription.task_ids[0].clone(),
        stream: 1,
        line: b"hello".to_vec().into(),
        ..LogChunk::default()
    };
    let end = LogChunk {
        end: true,
        line: Vec::new().into(),
        ..chunk.clone()
    };
    let stream = tokio_stream::iter(vec![chunk, end]);
    DispatcherClient::new(current(channel))
        .publish_logs(stream)
        .await
        .unwrap();
    drop(_near);
    let mut lines = Vec::new();
    let mut errors = Vec::new();
    while let Some(chunk) = tokio::time::timeout(Duration::from_secs(10), logs.next())
        .await
        .expect("an end")
    {
        if !chunk.line.is_empty() {
            lines.push(chunk.line);
        }
        if !chunk.error.is_empty() {
            errors.push(chunk.error);
        }
    }

    assert_eq!(lines, [&b"hello"[..]]);
    assert_eq!(errors.len(), 1, "{errors:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_that_stall_do_not_block_the_connection_of_a_node() {
    const READERS: usize = 128;
    const LINE_BYTES: u32 = 1024;

    let cluster = Cluster::new(1).await;
    let node = cluster.worker().await;
    let addr = &cluster.addrs()[0];
    let agent = Agent::connect(&node, addr).await.unwrap();
    let id = create(&cluster, service("web", 1)).await;
    running(&cluster, id, 1).await;
    let store = cluster.any().read().await.unwrap();
    let tasks = placed(&store, id);

    // One subscription after the other, because the queue to the agent is short.
    let channel = tls::connect(&node, addr, DialOptions::default())
        .await
        .unwrap();
    let mut stalled = Vec::new();
    for number in 0..READERS {
        let unread = cluster
            .any()
            .service_logs(&tasks, &LogSubscription::default());
        let subscription = agent
            .wait("asked for logs", |s| s.subscriptions.get(number).cloned())
            .await;
        let chunk = LogChunk {
            subscription_id: subscription.id,
            task_id: subscription.task_ids[0].clone(),
            line: vec![b'x'; LINE_BYTES as usize].into(),
            ..LogChunk::default()
        };
        let sent_bytes = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&sent_bytes);
        let lines = futures::stream::repeat(chunk).inspect(move |_| {
            counter.fetch_add(LINE_BYTES, Ordering::Relaxed);
        });
        let mut client = DispatcherClient::new(current(channel.clone()));
        tokio::spawn(async move { client.publish_logs(lines).await });
        stalled.push((unread, sent_bytes));
    }

    // The other fields of the chunks take a part of the window.
    let enough_bytes = tls::STREAM_WINDOW / 8 * 7;
    for (_, sent_bytes) in &stalled {
        eventually("each stream fills its own window", async || {
            (sent_bytes.load(Ordering::Relaxed) >= enough_bytes).then_some(())
        })
        .await;
    }

    drop(stalled);
    cluster.shutdown().await;
}
