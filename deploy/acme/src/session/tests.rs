//! Tests with a mock, for the answers that Pebble never gives.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::error::RetryAfter;
use crate::local;

const HOST: &str = "shop.example.com";

/// The status, further lines of the head, and the body, in which `BASE` stands for the server's URL.
type Answer = (u16, &'static str, String);

/// A server that creates accounts, and gives prepared answers to all other requests.
struct Mock {
    server: Server,
    /// Some certificate, to be replaced.
    pair: KeyPair,
    /// The payloads of the requests that got prepared answers.
    payloads: Arc<Mutex<Vec<Value>>>,
}

impl Mock {
    async fn start(answers: Vec<Answer>) -> Self {
        let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap();
        let now = Timestamp::ZERO.after(elapsed);
        let root = local::authority(now).unwrap();
        let (pair, _) = local::issue(&root, "localhost", now).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!(
            "https://localhost:{}",
            listener.local_addr().unwrap().port()
        );
        let mock = Self {
            server: Server::new(&format!("{base}/directory"), Some(&root.chain.0)).unwrap(),
            pair,
            payloads: Arc::default(),
        };

        let acceptor = acceptor(&mock.pair);
        let payloads = Arc::clone(&mock.payloads);
        let mut answers = answers.into_iter();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let (path, payload) = receive(&mut stream).await;
                let (status, lines, body) = usual_answer(&base, &path).unwrap_or_else(|| {
                    payloads.lock().push(payload);
                    answers.next().unwrap()
                });
                let body = body.replace("BASE", &base);
                let answer = format!(
                    "HTTP/1.1 {status} \r\nReplay-Nonce: n\r\nLocation: {base}/new\r\n{lines}\
                     Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                drop(stream.write_all(answer.as_bytes()).await);
                drop(stream.shutdown().await);
            }
        });
        mock
    }

    async fn session(&self) -> Session {
        let account = register(&self.server, "", None).await.unwrap();
        Session::open(&self.server, &account).await.unwrap()
    }
}

pub(crate) fn acceptor(pair: &KeyPair) -> TlsAcceptor {
    let key = PrivateKeyDer::from_pem_slice(pair.key.0.as_bytes()).unwrap();
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = config.with_single_cert(certificates(&pair.chain.0), key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

/// Returns the path and the signed payload of a request.
pub(crate) async fn receive(stream: impl AsyncRead + Unpin) -> (String, Value) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();

    let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default());
    let payload = serde_json::from_slice(&payload.unwrap()).unwrap_or_default();
    (head.split(' ').nth(1).unwrap().to_owned(), payload)
}

fn usual_answer(base: &str, path: &str) -> Option<Answer> {
    let directory = json!({
        "newNonce": format!("{base}/nonce"),
        "newAccount": format!("{base}/account"),
        "newOrder": format!("{base}/order"),
        "renewalInfo": format!("{base}/renewal"),
    });
    match path {
        "/directory" => Some((200, "", directory.to_string())),
        "/nonce" | "/account" => Some((200, "", String::new())),
        _ => None,
    }
}

fn problem(status: u16, lines: &'static str, kind: &str) -> Answer {
    let kind = format!("urn:ietf:params:acme:error:{kind}");
    (
        status,
        lines,
        json!({"type": kind, "detail": "no"}).to_string(),
    )
}

fn pending() -> Answer {
    let order = json!({"status": "pending", "authorizations": [], "finalize": ""});
    (201, "", order.to_string())
}

#[tokio::test]
async fn a_rate_limit_tells_its_time_and_causes_no_second_order() {
    let mock = Mock::start(vec![problem(429, "Retry-After: 7200\r\n", "rateLimited")]).await;
    let result = mock.session().await.order(HOST, Some(&mock.pair)).await;
    let error = result.unwrap_err();
    assert_eq!(error.message, "the authority reports rateLimited: no");
    let delay = RetryAfter::Delay(Duration::from_hours(2));
    assert_eq!(
        (error.retry_after, error.loss),
        (Some(delay), Loss::Nothing)
    );
    assert_eq!(mock.payloads.lock().len(), 1);
}

#[tokio::test]
async fn a_rate_limit_without_a_time_is_not_repeated_within_seconds() {
    let mock = Mock::start(vec![problem(429, "", "rateLimited")]).await;
    let error = mock.session().await.order(HOST, None).await.unwrap_err();
    let delay = RetryAfter::Delay(Duration::from_mins(15));
    assert_eq!(error.retry_after, Some(delay));
}

#[tokio::test]
async fn a_refused_download_keeps_the_order_of_its_certificate() {
    let order = json!({
        "status": "valid", "authorizations": [], "finalize": "", "certificate": "BASE/certificate",
    });
    let valid = (200, "", order.to_string());
    let refusal = problem(404, "", "malformed");
    let mock = Mock::start(vec![pending(), valid.clone(), valid, refusal]).await;
    let session = mock.session().await;
    let order = session.order(HOST, None).await.unwrap();
    let error = session.complete(HOST, &order).await.unwrap_err();
    assert_eq!(error.message, "the authority reports malformed: no");
    assert_eq!(error.loss, Loss::Nothing);
}

#[tokio::test]
async fn a_refused_replacement_is_ordered_anew() {
    for refusal in [
        problem(409, "", "alreadyReplaced"),
        problem(400, "", "malformed"),
        problem(500, "", "serverInternal"),
    ] {
        let mock = Mock::start(vec![refusal, pending()]).await;
        let result = mock.session().await.order(HOST, Some(&mock.pair)).await;
        assert!(result.unwrap().url.ends_with("/new"));
        let payloads = mock.payloads.lock();
        let replaces = payloads.iter().map(|one| one["replaces"].is_string());
        assert_eq!(Vec::from_iter(replaces), [true, false]);
    }
}

#[tokio::test]
async fn only_a_refusal_of_the_authority_ends_an_order() {
    let cases = [
        (
            (502, "", "<html>".to_owned()),
            Loss::Nothing,
            "502 Bad Gateway",
        ),
        ((200, "", "<html>".to_owned()), Loss::Nothing, "not ACME"),
        ((200, "", " ".repeat(1 << 20)), Loss::Nothing, "too large"),
        ((404, "", String::new()), Loss::Order, "404"),
        (problem(503, "", "malformed"), Loss::Nothing, "malformed"),
        (
            problem(403, "", "unauthorized"),
            Loss::Order,
            "unauthorized",
        ),
        (
            problem(400, "", "accountDoesNotExist"),
            Loss::Account,
            "Exist",
        ),
    ];
    for (answer, loss, text) in cases {
        let mock = Mock::start(vec![pending(), answer]).await;
        let session = mock.session().await;
        let order = session.order(HOST, None).await.unwrap();
        let error = session.complete(HOST, &order).await.unwrap_err();
        assert!(
            error.loss == loss && error.message.contains(text),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn a_window_needs_no_usable_retry_after() {
    let window = json!({"start": "1970-01-01T00:00:10Z", "end": "1970-01-01T00:00:20Z"});
    let body = json!({"suggestedWindow": window}).to_string();
    for lines in ["", "Retry-After: 18446744073709551615\r\n"] {
        let mock = Mock::start(vec![(200, lines, body.clone())]).await;
        let window = mock.session().await.window(&mock.pair).await;
        let window = window.unwrap().unwrap();
        assert_eq!(
            [window.start, window.end],
            [10, 20].map(Timestamp::from_seconds)
        );
        assert!(window.pause > Duration::from_hours(5));
    }
}

#[tokio::test]
async fn a_server_needs_a_url_and_a_trusted_root() {
    let directory = Mock::start(Vec::new()).await.server.directory;
    assert!(Server::new("https://local host/", None).is_err());
    assert!(Server::new(&directory, Some("no PEM")).is_err());
    let untrusted = Server::new(&directory, None).unwrap();
    let error = register(&untrusted, "", None).await.unwrap_err();
    assert!(error.message.contains("UnknownIssuer"), "{error}");
}

#[test]
fn an_external_account_is_read_as_authorities_print_it() {
    for text in ["id:-_-_", "id:+/+/\r\n", " urn:id : YQ== "] {
        assert!(external_key(text).is_ok(), "{text}");
    }
    for text in ["", "id", "id:", ":YQ", "id:not base64"] {
        assert!(external_key(text).is_err(), "{text}");
    }
}
