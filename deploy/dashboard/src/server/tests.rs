use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::backend::{Call, Edit};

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
async fn ask(dashboard: &Dashboard<Echo>, line: &str, headers: &str, body: &str) -> String {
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

#[tokio::test]
async fn the_daemon_is_reached_only_with_the_token_and_from_the_own_origin() {
    let dashboard = Dashboard::bind(0, Echo).await.unwrap();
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
    let dashboard = Dashboard::bind(0, Echo).await.unwrap();
    let body = r#"{"Scale": {"Service": "web", "Replicas": -1}}"#;

    let response = ask(&dashboard, "POST /edit", &signed_in(&dashboard), body).await;
    assert!(
        response.starts_with("400") && response.contains("`-1`"),
        "{response}"
    );
}

#[tokio::test]
async fn each_page_has_a_strict_policy_with_a_new_nonce() {
    let dashboard = Dashboard::bind(0, Echo).await.unwrap();
    let first = ask(&dashboard, "GET /", OWN, "").await;
    let second = ask(&dashboard, "GET /", OWN, "").await;
    let nonce = &first.split_once("'nonce-").unwrap().1[..32];

    assert!(first.contains("content-security-policy: default-src 'none';"));
    assert!(!first.contains("unsafe-"));
    assert!(first.contains(&format!("nonce=\"{nonce}\"")));
    assert!(!second.contains(nonce));
}
