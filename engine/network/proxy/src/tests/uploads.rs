//! Flow control of HTTP/2, and answers that come before the end of a request.

use std::future::poll_fn;

use h2::SendStream;
use h2::client::ResponseFuture;

use super::*;

const ROUTE: &str = "http://shop.test:1";

/// Begins a POST on a new connection of HTTP/2.
async fn post(node: &Node, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let stream = TcpStream::connect(node.http).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let handshake = h2::client::Builder::new()
        .max_send_buffer_size(16 << 20)
        .handshake(stream);
    let (client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request = Request::post(format!("http://{HOST}{path}")).body(());
    let mut client = client.ready().await.unwrap();
    client.send_request(request.unwrap(), false).unwrap()
}

async fn await_room(stream: &mut SendStream<Bytes>, bytes: usize) {
    stream.reserve_capacity(bytes);
    while stream.capacity() < bytes {
        let room = poll_fn(|context| stream.poll_capacity(context)).await;
        room.unwrap().unwrap();
    }
}

#[tokio::test]
async fn small_messages_for_a_slow_task_are_held_back_and_all_arrive() {
    const MESSAGES: usize = 60_000;
    let mut starting = table("http://shop.test:1,h2c", &[]);
    starting.services[0].is_starting = true;
    let node = Node::start(starting);
    let (response, mut stream) = post(&node, "/").await;

    // No task reads, so the whole window fills with messages of five bytes.
    let fitting = limits::STREAM_WINDOW_BYTES as usize / 5;
    for _ in 0..fitting {
        await_room(&mut stream, 5).await;
        stream.send_data("hello".into(), false).unwrap();
    }
    let more = tokio::time::timeout(Duration::from_millis(200), await_room(&mut stream, 5));
    assert!(more.await.is_err(), "the window has opened");

    let task = Task::start().await;
    node.server
        .set_table(table("http://shop.test:1,h2c", &[task.port]));
    let others = "hello".repeat(MESSAGES - fitting);
    stream.send_data(others.into(), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let mut echo = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        echo.extend(data);
    }
    assert!(echo.ends_with(format!("\n{}", "hello".repeat(MESSAGES)).as_bytes()));
}

#[tokio::test]
async fn a_fast_upload_gets_a_window_for_ten_megabytes_a_second_at_100_ms() {
    let (node, _task) = Node::with_task(ROUTE).await;
    let (_response, mut stream) = post(&node, "/").await;
    let start = vec![b'a'; 2 * limits::STREAM_WINDOW_BYTES as usize];
    stream.send_data(start.into(), false).unwrap();
    let wide = tokio::time::timeout(Duration::from_secs(20), await_room(&mut stream, 2_000_000));
    wide.await.unwrap();
}

/// Returns the port of a task that answers after the first bytes, and closes without reading on.
async fn impatient_task() -> u16 {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.read_exact(&mut [0; 1000]).await.unwrap();
            let answer = "HTTP/1.1 413 Too Large\r\nContent-Length: 3\r\n\r\nbig";
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    port
}

#[tokio::test]
async fn an_early_answer_reaches_a_client_that_first_sends_its_whole_body() {
    let node = Node::start(table(ROUTE, &[impatient_task().await]));
    let body = vec![0; 16 << 20];
    for _ in 0..5 {
        let start = "POST / HTTP/1.1\r\nHost: shop.test\r\nConnection: close";
        let head = format!("{start}\r\nContent-Length: {}\r\n\r\n", body.len());
        let mut stream = node.write(&head).await;
        stream.write_all(&body).await.unwrap();
        let answer = rest(stream).await;
        assert!(
            answer.contains(" 413 ") && answer.ends_with("big"),
            "{answer}"
        );

        let (response, mut stream) = post(&node, "/").await;
        stream.send_data(body.clone().into(), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 413);
    }
}
