use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::backend::Edit;

const OWN: &str = "host: localhost\r\norigin: http://localhost";

/// Answers with a description of the request that has reached it.
struct Echo;

impl Backend for Echo {
    async fn send(&self, call: Call) -> Result<http::Response<Incoming>, Error> {
        Err(Error::new(StatusCode::IM_A_TEAPOT, call.target))
    }

    async fn edit(&self, edit: Edit) -> Result<Vec<String>, Error> {
        Ok(vec![format!("{edit:?}")])
    }
}

/// Returns the whole response, beginning with its status.
async fn ask(dashboard: &Dashboard<impl Backend>, line: &str, headers: &str, body: &str) -> String {
    let request = format!(
        "{line} HTTP/1.1\r\n{headers}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut connection = TcpStream::connect(dashboard.address).await.unwrap();
    connection.write_all(request.as_bytes()).await.unwrap();

    let mut response = String::new();
    tokio::select! {
        result = dashboard.run() => panic!("{result:?}"),
        result = connection.read_to_string(&mut response) => result.unwrap(),
    };
    response.split_off("HTTP/1.1 ".len())
}

fn signed_in(dashboard: &Dashboard<Echo>) -> String {
    let token = dashboard.session.redeem(&dashboard.session.new_code());
    format!("{OWN}\r\nauthorization: Bearer {}", token.unwrap())
}

/// The daemon of a manager, which knows no session.
#[derive(Default)]
struct Refusing(Cell<usize>);

impl Backend for Refusing {
    async fn send(&self, _: Call) -> Result<http::Response<Incoming>, Error> {
        self.0.set(self.0.get() + 1);
        Err(Error::new(StatusCode::UNAUTHORIZED, "unknown"))
    }

    async fn edit(&self, _: Edit) -> Result<Vec<String>, Error> {
        panic!("a stranger has reached an edit")
    }
}

/// Returns the dashboard, and the headers of a browser with a made-up session and link.
fn hosted() -> (Dashboard<Refusing>, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let secret = "a".repeat(64);
    let headers = format!(
        "host: shoal.test\r\norigin: https://shoal.test\r\nx-forwarded-proto: https\r\nx-real-ip: 192.0.2.1\r\n\
         cookie: a=b; __Host-shoal={secret}\r\nauthorization: Bearer {secret}"
    );
    (
        Dashboard::hosted(listener, "shoal.test", Refusing::default()).unwrap(),
        headers,
    )
}

#[tokio::test]
async fn a_stranger_gets_only_the_page_for_signing_in() {
    let (dashboard, headers) = hosted();
    for line in ["GET /", "GET /sign-in"] {
        let page = ask(&dashboard, line, &headers, "").await;
        assert!(
            page.contains("/sign-in.js") && !page.contains("/main.js"),
            "{page}"
        );
        for header in [
            "frame-ancestors 'none'",
            "script-src 'self' 'nonce-",
            "strict-transport-security",
        ] {
            assert!(page.contains(header), "{page}");
        }
    }
    for line in [
        "GET /main.js",
        "GET /about",
        "GET /api/shoal/v1/summary",
        "GET /stream/events",
        "POST /edit",
        "POST /session",
    ] {
        let response = ask(&dashboard, line, &headers, "").await;
        assert!(response.starts_with("401"), "{line}: {response}");
    }
}

#[tokio::test]
async fn neither_plain_http_nor_a_sibling_host_reaches_the_daemon() {
    let (dashboard, headers) = hosted();
    let wrong = [
        headers.replace("proto: https", "proto: http"),
        headers.replace("https://shoal.test", "https://blog.shoal.test"),
        headers.replace("https://shoal.test", "http://shoal.test"),
        headers.replace("shoal.test", "blog.test"),
        headers.replace("origin: https://shoal.test", "upgrade: websocket"),
    ];
    for headers in wrong {
        for line in ["POST /session", "GET /stream/events"] {
            let response = ask(&dashboard, line, &headers, "").await;
            assert!(response.starts_with("403"), "{line} {headers}: {response}");
        }
    }
    assert_eq!(dashboard.backend.0.get(), 0);
}

#[tokio::test]
async fn requests_without_a_session_are_bounded_in_size_and_rate() {
    let (dashboard, headers) = hosted();
    let large = format!("{headers}\r\nx: {}", "x".repeat(3 * HEAD_LIMIT_BYTES));
    let mut connection = TcpStream::connect(dashboard.address).await.unwrap();
    connection
        .write_all(format!("GET / HTTP/1.1\r\n{large}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut status = [0; 12];
    tokio::select! {
        result = dashboard.run() => panic!("{result:?}"),
        result = connection.read_exact(&mut status) => result.unwrap(),
    };
    assert_eq!(&status, b"HTTP/1.1 431");

    let mut passed = 0;
    while !ask(&dashboard, "POST /session", &headers, "")
        .await
        .starts_with("429")
    {
        passed += 1;
        assert!(passed < 400);
    }
    assert_eq!(dashboard.backend.0.get(), passed);
    let other = headers.replace("192.0.2.1", "192.0.2.2");
    assert!(
        ask(&dashboard, "GET /", &other, "")
            .await
            .starts_with("200")
    );
}

#[tokio::test]
async fn the_daemon_is_reached_only_with_the_token_and_from_the_own_origin() {
    let dashboard = Dashboard::bind(0, "prod", Echo).await.unwrap();
    let headers = signed_in(&dashboard);
    let other_host = headers.replace("localhost", "a.test");
    let other_origin = headers.replace("//localhost", "//localhost:1");

    for line in [
        "GET /api/nodes/a",
        "GET /stream/events",
        "POST /edit",
        "POST /session",
    ] {
        for (headers, status) in [(OWN, "401"), (&other_host, "403"), (&other_origin, "403")] {
            let response = ask(&dashboard, line, headers, "").await;
            assert!(response.starts_with(status), "{line}: {response}");
        }
    }
    for (line, status) in [("GET /api/nodes/a", "418"), ("GET /api/swarm", "404")] {
        let response = ask(&dashboard, line, &headers, "").await;
        assert!(response.starts_with(status), "{line}: {response}");
    }
}

#[tokio::test]
async fn an_invalid_edit_names_the_cause() {
    let dashboard = Dashboard::bind(0, "prod", Echo).await.unwrap();
    let body = r#"{"Scale": {"Service": "web", "Replicas": -1}}"#;

    let response = ask(&dashboard, "POST /edit", &signed_in(&dashboard), body).await;
    assert!(
        response.starts_with("400") && response.contains("`-1`"),
        "{response}"
    );
}

#[tokio::test]
async fn each_page_has_a_strict_policy_with_a_new_nonce() {
    let dashboard = Dashboard::bind(0, "prod", Echo).await.unwrap();
    let first = ask(&dashboard, "GET /", OWN, "").await;
    let second = ask(&dashboard, "GET /", OWN, "").await;
    let nonce = &first.split_once("'nonce-").unwrap().1[..32];

    assert!(first.contains("content-security-policy: default-src 'none';"));
    assert!(!first.contains("unsafe-"));
    assert!(first.contains(&format!("nonce=\"{nonce}\"")));
    assert!(!second.contains(nonce));
}
