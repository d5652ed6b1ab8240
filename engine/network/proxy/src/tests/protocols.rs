//! Each protocol streams through.

use http::HeaderMap;

use super::*;
use crate::access_log::{AccessLog, Files};

#[tokio::test]
async fn both_versions_reach_both_kinds_of_task_over_one_connection() {
    for (routes, line) in [
        ("shop.test/api:1,strip-prefix", "POST /x?q=%2F HTTP/1.1\n"),
        (
            "shop.test/api:1,h2c",
            "POST http://shop.test/api/x?q=%2F HTTP/2.0\n",
        ),
    ] {
        let (node, task) = Node::with_task(routes).await;
        for is_http2 in [false, true] {
            let request = Request::post("/api/x?q=%2F")
                .header("cookie", "a=1")
                .header("cookie", "b=2")
                .header("x-forwarded-for", "192.0.2.9");
            let response = node
                .client(is_http2)
                .await
                .send(request.body(text("order")).unwrap())
                .await;
            let (status, seen) = read(response).await;

            assert_eq!(status, 200);
            assert!(
                seen.starts_with(line) && seen.ends_with("\n\norder"),
                "{seen}"
            );
            for header in [
                "cookie: a=1; b=2",
                "x-forwarded-for: 127.0.0.1",
                "x-forwarded-proto: https",
            ] {
                assert!(seen.lines().any(|line| line == header), "{seen}");
            }
        }
        assert_eq!(node.attempts(task.port), (2, 0));
    }
}

#[tokio::test]
async fn connections_to_a_task_are_used_again_until_they_are_idle() {
    for routes in ["shop.test:1", "shop.test:1,h2c"] {
        let (node, task) = Node::with_task(routes).await;
        let mut client = node.client(true).await;
        for _ in 0..20 {
            assert_eq!(client.ask("GET", "/").await.0, 200);
            node.server.set_table(table(routes, &[task.port]));
        }
        assert!(task.seen.borrow().all_connections < 10);

        skip(limits::POOL_IDLE).await;
        node.server
            .routing
            .load()
            .sweep(tokio::time::Instant::now());
        task.until(|seen| seen.open_connections == 0).await;
    }
}

#[tokio::test]
async fn an_unknown_name_gets_no_handshake() {
    let (node, _task) = Node::with_task("shop.test:1").await;
    let refusal = connect_tls(node.https, "other.test", &node.pair, "h2")
        .await
        .unwrap_err();
    assert!(
        refusal.to_string().contains("received fatal alert"),
        "{refusal}"
    );
}

#[tokio::test]
async fn an_unusable_certificate_is_named_and_leaves_the_former_one() {
    let (node, _task) = Node::with_task("shop.test:1").await;
    let mut pair = self_signed(HOST);
    pair.key = self_signed(HOST).key;
    let host = HOST.into();
    let refusals = node
        .server
        .certificates
        .replace(&[CertificateRecord { host, pair }.into()]);
    assert!(
        refusals[0].contains("shop.test: the key does not fit"),
        "{refusals:?}"
    );
    assert_eq!(node.client(true).await.ask("GET", "/").await.0, 200);
}

#[tokio::test]
async fn a_websocket_outlasts_tables_and_silence_up_to_its_limit() {
    let (node, _task) = Node::with_task("http://shop.test:1,h2c").await;
    let head = "GET /socket HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut stream = node.write(head).await;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    let answer = String::from_utf8(answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 101") && answer.contains("upgrade: websocket"));

    node.server.set_table(Table::default());
    for byte in 0..3 {
        skip(limits::QUIET / 2).await;
        stream.write_u8(byte).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), byte);
    }
    assert!(node.server.has_connections());
    assert_eq!(within(limits::QUIET, rest(stream)).await, "");
}

#[tokio::test]
async fn grpc_keeps_its_trailers_and_is_counted_by_its_status() {
    let (node, task) = Node::with_task("http://shop.test:1,h2c").await;
    let mut client = Client::over(TcpStream::connect(node.http).await.unwrap(), true).await;
    for status in ["0", "5", "14"] {
        let (mut sender, mut request) = streamed("/echo");
        request
            .headers_mut()
            .insert("content-type", "application/grpc".parse().unwrap());
        let mut response = client.send(request).await;
        skip(limits::ANSWER * 2).await;
        assert_echoes(&mut sender, &mut response).await;

        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", status.parse().unwrap());
        sender.send_trailers(trailers.clone()).await.unwrap();
        drop(sender);
        assert_eq!(
            response.collect().await.unwrap().trailers(),
            Some(&trailers)
        );
    }
    assert_eq!(node.attempts(task.port), (3, 1));
    assert_eq!(node.counts().clients.errors, 1);
}

#[tokio::test]
async fn events_arrive_one_by_one_for_longer_than_any_limit_of_idleness() {
    let (node, _task) = Node::with_task("shop.test:1").await;
    for is_http2 in [false, true] {
        let mut client = node.client(is_http2).await;
        let (mut sender, request) = streamed("/echo");
        let mut response = client.send(request).await;
        for _ in 0..130 {
            assert_echoes(&mut sender, &mut response).await;
            skip(limits::STALL / 2).await;
        }
    }
}

#[tokio::test]
async fn a_large_body_streams_both_ways() {
    const PIECES: usize = 256;
    let (node, _task) = Node::with_task("shop.test:1").await;
    let piece = Bytes::from_iter((0..=250).cycle().take(64 * 1024));
    for is_http2 in [false, true] {
        let mut client = node.client(is_http2).await;
        let (mut sender, request) = streamed("/echo");
        let response = client.send(request).await;
        let upload = async {
            for _ in 0..PIECES {
                sender.send_data(piece.clone()).await.unwrap();
            }
            drop(sender);
        };
        let ((), echoed) = tokio::join!(upload, response.collect());
        assert!(echoed.unwrap().to_bytes() == piece.repeat(PIECES));
    }
}

#[tokio::test]
async fn a_get_keeps_its_chunked_body_and_a_head_its_length() {
    let (node, _task) = Node::with_task("http://shop.test:1").await;
    let get = "GET / HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";
    let head = "HEAD / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n";
    let answers = rest(node.write(&format!("{get}{head}")).await).await;
    let (_, second) = answers.split_once("\n\nhiHTTP/1.1 200").unwrap();
    assert!(
        second.contains("content-length: 1") && second.ends_with("\r\n\r\n"),
        "{second}"
    );
}

#[tokio::test]
async fn the_access_log_keeps_text_harmless_and_stays_bounded() {
    let task = Task::start().await;
    let mut table = table("shop.test:1", &[task.port]);
    table.settings.has_access_log = true;
    let node = Node::start(table);
    let folder = tempfile::tempdir().unwrap();
    let paths = ["current", "older"].map(|name| folder.path().join(name));
    let mut options = std::fs::File::options();
    options.create(true).read(true).append(true);
    let [current, older] = paths.each_ref().map(|path| options.open(path).unwrap());
    let log = Arc::new(
        AccessLog::start(Files {
            current,
            older,
            limit_bytes: 1000,
        })
        .unwrap(),
    );
    node.server.access_log.store(Some(Arc::clone(&log)));

    let mut client = node.client(false).await;
    for _ in 0..20 {
        let request = Request::get("/fail?token=secret").header("user-agent", "\"}\u{9b}");
        read(client.send(request.body(text("")).unwrap()).await).await;
        log.flush();
    }

    for path in paths {
        let lines = std::fs::read_to_string(path).unwrap();
        assert!((1..=1000).contains(&lines.len()) && !lines.contains("secret"));
        for line in lines.lines() {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["user_agent"], "\"}%C2%9B");
            assert_eq!(line["status"], 500);
            assert_eq!(line["task"], task_id(task.port).to_string());
        }
    }
}
