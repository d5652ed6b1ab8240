//! Balancers and CDNs in front of the proxy: the PROXY protocol, and the provisional certificate.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::*;
use crate::tls::provider;

const PLAIN: &str = "http://shop.test:1";
const GET: &str = "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\
                   X-Forwarded-For: 192.0.2.9\r\nX-Real-IP: 192.0.2.8\r\n\r\n";
const LINE: &str = "PROXY TCP4 203.0.113.7 127.0.0.1 50000 80\r\n";
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x07\x7f\0\0\x01\0\x01\0\x02";
const WAITING: &str = "new.example.com";

#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Sends a request in TLS, and reads until the end. An address as `name` sends no SNI. Returns `None` if the
/// handshake fails.
async fn ask_in_tls(stream: TcpStream, name: &str, request: &str) -> Option<String> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    let name = name.to_owned().try_into().unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, stream).await.ok()?;
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes).await;
    Some(String::from_utf8(bytes).unwrap())
}

impl Node {
    async fn ask_as(&self, name: &str, request: &str) -> Option<String> {
        ask_in_tls(TcpStream::connect(self.https).await.unwrap(), name, request).await
    }
}

async fn behind(balancer: &str, trusted: &[&str]) -> (Node, Task) {
    let task = Task::start().await;
    let mut table = table(&format!("{PLAIN} {WAITING}:1"), &[task.port]);
    table.settings.proxy_protocol = vec![balancer.parse().unwrap()];
    table.settings.trusted_proxies = trusted.iter().map(|one| one.parse().unwrap()).collect();
    table.settings.acme_thumbprint = Some("print".into());
    (Node::start(table), task)
}

#[track_caller]
fn assert_names(answer: &str, forwarded_for: &str, real_ip: &str) {
    assert!(
        answer.contains(&format!("\nx-forwarded-for: {forwarded_for}\n"))
            && answer.contains(&format!("\nx-real-ip: {real_ip}\n")),
        "{answer}"
    );
}

#[tokio::test]
async fn a_balancer_names_the_visitor_in_either_version() {
    // The trust in the balancer does not pass to its visitors.
    let (node, _task) = behind("127.0.0.1/32", &["127.0.0.1/32"]).await;
    let answer = rest(node.write(&format!("{LINE}{GET}")).await).await;
    assert_names(&answer, "203.0.113.7", "203.0.113.7");

    let mut stream = TcpStream::connect(node.https).await.unwrap();
    stream.set_nodelay(true).unwrap();
    for piece in BINARY.chunks(5) {
        stream.write_all(piece).await.unwrap();
        tokio::task::yield_now().await;
    }
    let answer = ask_in_tls(stream, HOST, GET).await.unwrap();
    assert_names(&answer, "203.0.113.7", "203.0.113.7");
}

#[tokio::test]
async fn a_trusted_proxy_can_stand_before_the_balancer() {
    let (node, _task) = behind("127.0.0.1/32", &["203.0.113.0/24"]).await;
    let answer = rest(node.write(&format!("{LINE}{GET}")).await).await;
    assert_names(&answer, "192.0.2.9, 203.0.113.7", "192.0.2.9");

    let answer = rest(node.write(&format!("PROXY UNKNOWN\r\n{GET}")).await).await;
    assert_names(&answer, "127.0.0.1", "127.0.0.1");
}

#[tokio::test]
async fn the_header_is_demanded_from_balancers_and_taken_from_nobody_else() {
    let (node, task) = behind("127.0.0.1/32", &[]).await;
    assert_eq!(rest(node.write(GET).await).await, "");
    assert_eq!(node.ask_as(HOST, GET).await, None);
    within(limits::HANDSHAKE, rest(node.write("PROXY TCP4").await)).await;
    assert!(task.requests().is_empty());

    let (node, task) = behind("192.0.2.0/24", &["127.0.0.1/32"]).await;
    let answer = rest(node.write(&format!("{LINE}{GET}")).await).await;
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert!(task.requests().is_empty());
}

#[tokio::test]
async fn each_visitor_of_a_balancer_has_its_own_limit() {
    let (node, _task) = behind("127.0.0.1/32", &[]).await;
    let mut held = Vec::new();
    for _ in 0..30 {
        let mut client = Client::over(node.write(LINE).await, false).await;
        assert_eq!(client.ask("GET", "/").await.0, 200);
        held.push(client);
    }
    assert_eq!(rest(node.write(&format!("{LINE}{GET}")).await).await, "");

    let other = LINE.replace(".7 ", ".8 ");
    let answer = rest(node.write(&format!("{other}{GET}")).await).await;
    assert_names(&answer, "203.0.113.8", "203.0.113.8");
}

#[tokio::test]
async fn a_trusted_proxy_is_served_without_a_name_and_before_the_certificate() {
    let (node, _task) = behind("192.0.2.0/24", &["127.0.0.1/32"]).await;
    let of_waiting = GET.replace(HOST, WAITING);
    for (name, request) in [("127.0.0.1", GET), (WAITING, &of_waiting)] {
        let answer = node.ask_as(name, request).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }

    let real = connect_tls(node.https, HOST, &node.pair, "h2").await;
    assert!(real.is_ok(), "a host with a certificate still presents it");
    let listed = node.server.keys().certificates;
    assert_eq!(Vec::from_iter(listed.iter().map(|(host, _)| host)), [HOST]);
}

#[tokio::test]
async fn other_clients_get_only_the_challenge_before_the_certificate() {
    let (node, task) = behind("192.0.2.0/24", &[]).await;
    for name in ["127.0.0.1", "unknown.example.com"] {
        assert_eq!(node.ask_as(name, GET).await, None);
    }

    let challenge = GET.replace("GET /", "GET /.well-known/acme-challenge/token");
    let answer = node
        .ask_as(WAITING, &challenge.replace(HOST, WAITING))
        .await;
    assert!(answer.unwrap().ends_with("token.print"));

    // The proxy closes the connection, although the client would keep it.
    let page = format!("GET / HTTP/1.1\r\nHost: {WAITING}\r\n\r\n");
    let answer = node.ask_as(WAITING, &page).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert!(answer.contains("connection: close"), "{answer}");
    assert!(task.requests().is_empty());
}
