//! Each request and each attempt has one outcome, at its end.

use shoal_proto::network::requests::{Outcome, Outcomes};

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n";
const HALF: &str = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf";

/// A request that has reached a task whose bytes the test writes.
struct Call {
    node: Node,
    port: u16,
    client: TcpStream,
    task: TcpStream,
}

impl Call {
    async fn begin() -> Self {
        let (socket, port) = refusing();
        let listener = socket.listen(1).unwrap();
        let node = Node::start(table("http://shop.test:1", &[port]));
        let client = node.write(GET).await;
        let (mut task, _) = listener.accept().await.unwrap();
        read_until(&mut task, "\r\n\r\n").await;
        Self {
            node,
            port,
            client,
            task,
        }
    }

    /// Returns when the client has got the answer, which must end with `half`.
    async fn answer(&mut self, answer: &str) {
        self.task.write_all(answer.as_bytes()).await.unwrap();
        read_until(&mut self.client, "half").await;
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        bytes.push(stream.read_u8().await.unwrap());
    }
}

/// Waits for the end of the only request, and checks its outcome and that of its attempt.
async fn assert_ends(node: &Node, port: u16, outcome: Outcome) {
    while node.counts().clients.outcomes.all_ended() == 0 {
        tokio::task::yield_now().await;
    }
    let counts = node.counts();
    let both = [counts.clients, counts.tasks[&task_id(port)]];
    assert_eq!(both.map(|one| one.outcomes), [Outcomes::of(outcome, 1); 2]);
}

#[tokio::test]
async fn a_whole_answer_has_the_class_of_its_status() {
    for (status, outcome) in [
        (200, Outcome::Success),
        (302, Outcome::Success),
        (404, Outcome::ClientError),
        (503, Outcome::ServerError),
    ] {
        let mut call = Call::begin().await;
        let answer = format!("HTTP/1.1 {status} Test\r\nContent-Length: 4\r\n\r\nhalf");
        call.answer(&answer).await;
        assert_ends(&call.node, call.port, outcome).await;
    }
}

#[tokio::test]
async fn a_page_that_is_cut_off_is_a_failure_but_leaves_the_counter_of_errors_alone() {
    let mut call = Call::begin().await;
    call.answer(HALF).await;
    assert_eq!(call.node.counts().clients.outcomes.all_ended(), 0);

    drop(call.task);
    assert_ends(&call.node, call.port, Outcome::BrokenOff).await;
    assert_eq!(call.node.attempts(call.port), (1, 0));
}

#[tokio::test]
async fn a_stream_that_ends_with_its_leaving_task_is_no_failure() {
    let mut call = Call::begin().await;
    call.answer(HALF).await;
    call.node.server.set_table(table("http://shop.test:1", &[]));
    drop(call.task);
    assert_ends(&call.node, call.port, Outcome::Success).await;
}

#[tokio::test]
async fn a_client_abandons_a_request_only_before_the_head() {
    let call = Call::begin().await;
    drop(call.client);
    assert_ends(&call.node, call.port, Outcome::Abandoned).await;
    assert_eq!(call.node.attempts(call.port), (0, 0));

    let mut call = Call::begin().await;
    call.answer(HALF).await;
    drop(call.client);
    assert_ends(&call.node, call.port, Outcome::Success).await;
}

#[tokio::test]
async fn a_refusal_is_the_outcome_although_the_client_leaves() {
    let (_socket, port) = refusing();
    let node = Node::start(table("http://shop.test:1", &[port]));
    skip(limits::STARTUP).await;
    let client = node.write(GET).await;
    node.until_a_request_waits().await;
    drop(client);
    assert_ends(&node, port, Outcome::Refused).await;
}

#[tokio::test]
async fn an_unknown_host_counts_for_no_service() {
    let (node, _task) = Node::with_task("http://shop.test:1").await;
    let request = "GET / HTTP/1.1\r\nHost: other.test\r\nConnection: close\r\n\r\n";
    let answer = rest(node.write(request).await).await;
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    assert_eq!(node.counts().clients.outcomes, Outcomes::default());
}
