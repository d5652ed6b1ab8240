//! Requests for tasks on other nodes.

use super::*;
use crate::hop::Hop;
use crate::target::ConnectError;

const ROUTE: &str = "shop.test:1";
pub(super) const NAME: &str = "hop.shoal.internal";

pub(super) fn near(ports: &[u16], pair: &KeyPair) -> Table {
    let mut table = table(ROUTE, ports);
    table.settings.hop = Some(pair.clone());
    table
}

pub(super) fn far(port: u16, node: &Node, pair: Option<&KeyPair>) -> Table {
    let mut table = table(ROUTE, &[port]);
    table.settings.hop = pair.cloned();
    table.services[0].tasks[0].place = Place::Hop(node.hop);
    table
}

#[tokio::test]
async fn a_request_waits_until_the_other_node_knows_its_task() {
    let pair = self_signed(NAME);
    let task = Task::start().await;
    let back = Node::start(near(&[], &pair));
    let front = Node::start(far(task.port, &back, Some(&pair)));
    let mut client = front.client(true).await;
    let learn = async {
        front.until_a_request_waits().await;
        back.server.set_table(near(&[task.port], &pair));
    };

    let ((status, seen), ()) = tokio::join!(client.ask("POST", "/"), learn);
    assert!(status == 200 && seen.ends_with("order"));
    assert_eq!(
        (front.attempts(task.port), back.attempts(task.port)),
        ((1, 0), (0, 0))
    );

    front.server.set_table(near(&[], &pair));
    task.until(|seen| seen.open_connections == 0).await;
}

#[tokio::test]
async fn only_the_ports_of_local_tasks_can_be_reached() {
    let pair = self_signed(NAME);
    let [local, direct] = [Task::start().await, Task::start().await];
    let (_socket, closed) = refusing();
    let mut table = near(&[direct.port, local.port, closed], &pair);
    table.services[0].tasks[0].place = Place::Direct(Ipv4Addr::LOCALHOST.into());
    let node = Node::start(table);

    let hop = Hop::new(&pair).unwrap();
    for (task, port, error) in [
        (local.port, local.port, None),
        (local.port, direct.port, Some(ConnectError::Unavailable)),
        (direct.port, direct.port, Some(ConnectError::Unavailable)),
        (closed, closed, Some(ConnectError::Task)),
    ] {
        assert_eq!(
            hop.connect(node.hop, task_id(task), port).await.err(),
            error
        );
    }
}

#[tokio::test]
async fn another_certificate_or_none_reaches_no_task() {
    let pair = self_signed(NAME);
    let task = Task::start().await;
    let back = Node::start(near(&[task.port], &pair));
    for other in [Some(&self_signed(NAME)), None] {
        let front = Node::start(far(task.port, &back, other));
        let mut client = front.client(true).await;
        assert_eq!(within(limits::WAIT, client.ask("GET", "/")).await.0, 503);
    }

    // This caller accepts the node's certificate, but shows none.
    let mut stream = connect_tls(back.hop, NAME, &pair, "none").await.unwrap();
    let call = [
        &[1][..],
        &u128::from(task.port).to_be_bytes(),
        &task.port.to_be_bytes(),
    ];
    let _ = stream.write_all(&call.concat()).await;
    assert!(stream.read_u8().await.is_err());
    assert_eq!(task.seen.borrow().all_connections, 0);
}

/// No manager tells the front that the task leaves, and its connection to the task is never idle.
#[tokio::test]
async fn posts_leave_a_task_that_only_its_own_node_has_dropped() {
    let pair = self_signed(NAME);
    let [leaving, staying] = [Task::start().await, Task::start().await];
    let back = Node::start(near(&[leaving.port], &pair));
    let mut table = far(leaving.port, &back, Some(&pair));
    // The other task is the last choice, so only a refusal brings a request to it.
    let mut other = near(&[staying.port], &pair).services.remove(0).tasks;
    other[0].is_silent = true;
    table.services[0].tasks.extend(other);
    let front = Node::start(table);
    let mut client = front.client(true).await;
    let mut post_for_two_checks = async || {
        for _ in 0..10 {
            assert_eq!(client.ask("POST", "/").await.0, 200);
            skip(limits::HOP_RECHECK / 5).await;
        }
    };

    post_for_two_checks().await;
    assert!(staying.requests().is_empty());

    back.server.set_table(near(&[], &pair));
    post_for_two_checks().await;
    leaving.until(|seen| seen.open_connections == 0).await;
    let answered = leaving.requests().len();
    post_for_two_checks().await;
    assert_eq!(leaving.requests().len(), answered);
    assert_eq!(answered + staying.requests().len(), 30);

    back.server.set_table(near(&[leaving.port], &pair));
    post_for_two_checks().await;
    assert_eq!(leaving.requests().len(), answered + 10);
}
