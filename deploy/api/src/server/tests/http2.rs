//! HTTP/2 on a connection that begins with it, and after an upgrade.

use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::TokioExecutor;

use super::*;

/// Turns the connection into one for gRPC, as `POST /grpc` does.
pub(super) async fn upgrade(_: Arc<Probe>, mut request: ApiRequest) -> Answer {
    let Some(upgrade) = request.upgrade.take() else {
        return Err(ApiError::invalid("no upgrade"));
    };
    Ok(hijack::switch_to_http2(upgrade, |io| {
        serve_grpc(io, Arc::new(grpc))
    }))
}

pub(super) async fn connect(stream: impl Transport + 'static) -> SendRequest<Empty<Bytes>> {
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .expect("HTTP/2 handshake");
    tokio::spawn(connection);
    sender
}

pub(super) async fn ask(
    sender: &mut SendRequest<Empty<Bytes>>,
    path: &str,
    kind: &str,
) -> (StatusCode, String) {
    let request = http::Request::post(format!("http://daemon{path}"))
        .header(header::CONTENT_TYPE, kind)
        .body(Empty::new())
        .expect("request");
    let response = sender.send_request(request).await.expect("response");
    let status = response.status();
    let body = response.into_body().collect().await.expect("body");
    let text = String::from_utf8(body.to_bytes().to_vec()).expect("text");
    (status, text)
}

#[tokio::test]
async fn a_client_may_begin_with_http2() {
    let fixture = start();
    let stream = UnixStream::connect(&fixture.path).await.expect("connect");
    let mut sender = connect(stream).await;
    let called = ask(&mut sender, "/a.Service/Call", "application/grpc+proto").await;
    assert_eq!(
        called,
        (StatusCode::OK, "called /a.Service/Call".to_owned())
    );
    let refused = ask(&mut sender, "/v1.51/refuses", "").await;
    assert_eq!(refused.0, StatusCode::BAD_REQUEST);
    assert!(refused.1.contains("not wanted"), "{refused:?}");

    fixture.shutdown.cancel();
    fixture.serving.await.expect("the server ends");
}

#[tokio::test]
async fn an_upgraded_connection_carries_only_grpc() {
    let fixture = start();
    for path in ["/grpc", "/v1.51/grpc"] {
        let mut stream = UnixStream::connect(&fixture.path).await.expect("connect");
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("write");
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(stream.read_u8().await.expect("head"));
        }
        let answer = String::from_utf8(answer).expect("text");
        assert!(
            answer.starts_with("HTTP/1.1 101 Switching Protocols\r\n"),
            "{answer}"
        );
        assert!(answer.contains("\r\nUpgrade: h2c\r\n"), "{answer}");

        let mut sender = connect(stream).await;
        let called = ask(&mut sender, "/a.Service/Call", "application/grpc").await;
        assert_eq!(called.1, "called /a.Service/Call");
        let refused = ask(&mut sender, "/v1.51/refuses", "").await;
        assert!(refused.1.contains("only gRPC"), "{refused:?}");
    }
}

#[tokio::test]
async fn requests_that_begin_like_http2_are_http1() {
    let fixture = start();
    let mut stream = UnixStream::connect(&fixture.path).await.expect("connect");
    let request = b"POST /refuses HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n";
    for part in [&request[..1], &request[1..]] {
        stream.write_all(part).await.expect("write");
        // Lets the server read the first byte alone.
        tokio::task::yield_now().await;
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("answer");
    assert!(
        answer.starts_with("HTTP/1.1 400") && answer.contains("not wanted"),
        "{answer}"
    );
}
