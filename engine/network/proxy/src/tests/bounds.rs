//! Slow, oversized and ambiguous requests.

use super::*;

const ROUTE: &str = "http://shop.test:1";
const GET: &str = "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n";

#[tokio::test]
async fn oversized_and_ambiguous_requests_reach_no_task() {
    let (node, task) = Node::with_task(ROUTE).await;
    for (headers, status) in [
        (format!("X: {}\r\n", "a".repeat(limits::HEAD_BYTES)), 431),
        ("X: 1\r\n".repeat(100), 431),
        ("Host: other.test\r\n".into(), 400),
        ("Content-Length: 1\r\nContent-Length: 2\r\n".into(), 400),
        ("Content-Length: +1\r\n".into(), 400),
        ("Transfer-Encoding : chunked\r\n".into(), 400),
        ("Transfer-Encoding: chunked, gzip\r\n".into(), 400),
        ("Transfer-Encoding: gzip, chunked\r\n".into(), 501),
        ("X: 1\r\n folded\r\n".into(), 400),
    ] {
        let request =
            format!("POST / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n{headers}\r\n");
        let answer = rest(node.write(&request).await).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{headers:.50}: {answer}"
        );
    }
    assert!(task.requests().is_empty());
}

#[tokio::test]
async fn a_body_with_two_lengths_hides_no_second_request() {
    let (node, task) = Node::with_task(ROUTE).await;
    let head =
        "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 60\r\nTransfer-Encoding: chunked";
    let answer = rest(node.write(&format!("{head}\r\n\r\n0\r\n\r\n{GET}")).await).await;
    assert!(!answer.contains("content-length: 60"), "{answer}");
    assert_eq!(task.requests(), ["POST /"]);
}

#[tokio::test]
async fn silent_and_slow_clients_are_closed() {
    let (node, _task) = Node::with_task(ROUTE).await;
    for address in [node.http, node.https, node.hop] {
        within(
            limits::HANDSHAKE,
            rest(TcpStream::connect(address).await.unwrap()),
        )
        .await;
    }
    within(
        limits::FIRST_REQUEST,
        rest(node.write("GET / HTTP/1.1\r\nHo").await),
    )
    .await;
    within(limits::FIRST_REQUEST, rest_of_http2(&node)).await;

    let idle = node
        .write("GET / HTTP/1.1\r\nHost: shop.test\r\n\r\nGET /")
        .await;
    idle.readable().await.unwrap();
    within(limits::IDLE, rest(idle)).await;
}

async fn rest_of_http2(node: &Node) {
    let mut stream = node.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

#[tokio::test]
async fn a_stalled_upload_is_the_fault_of_the_client() {
    let (node, task) = Node::with_task(ROUTE).await;
    let stream = node
        .write("POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 9\r\n\r\nhalf")
        .await;
    task.until(|seen| seen.requests.len() == 1).await;
    let answer = within(limits::STALL, rest(stream)).await;
    assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    assert_eq!(
        (node.attempts(task.port), node.counts().clients.requests),
        ((0, 0), 0)
    );
}

#[tokio::test]
async fn one_address_cannot_take_all_connections() {
    let (node, _task) = Node::with_task(ROUTE).await;
    let mut held = Vec::new();
    for _ in 0..30 {
        held.push(node.write("").await);
    }
    assert_eq!(rest(node.write(GET).await).await, "");

    let other = TcpSocket::new_v4().unwrap();
    other.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut other = Client::over(other.connect(node.http).await.unwrap(), false).await;
    assert_eq!(other.ask("GET", "/").await.0, 200);
}

#[tokio::test]
async fn one_address_cannot_take_all_requests_unless_it_is_trusted() {
    let (node, task) = Node::with_task(ROUTE).await;
    let mut client = node.client(true).await;
    let mut held = Vec::new();
    for _ in 0..17 {
        let (sender, request) = streamed("/echo");
        held.push((sender, client.send(request).await));
    }
    assert_eq!(client.ask("GET", "/").await.0, 429);

    let mut trusting = table(ROUTE, &[task.port]);
    trusting.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    node.server.set_table(trusting);
    assert_eq!(client.ask("GET", "/").await.0, 200);
}

#[tokio::test]
async fn an_upload_that_its_client_breaks_off_does_not_look_complete() {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let node = Node::start(table(ROUTE, &[listener.local_addr().unwrap().port()]));
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
            payload,
        ]
        .concat()
    };
    let mut client = node.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    let settings = frame(4, 0, 0, b"");
    let post = frame(1, 4, 1, b"\x83\x86\x84\x01\x09shop.test");
    client
        .write_all(&[settings, post, frame(0, 0, 1, b"half!")].concat())
        .await
        .unwrap();

    let (mut task, _) = listener.accept().await.unwrap();
    while task.read_u8().await.unwrap() != b'!' {}
    let reset_without_error = frame(3, 0, 1, &[0; 4]);
    client.write_all(&reset_without_error).await.unwrap();
    assert_eq!(rest(task).await, "\r\n");
}
