//! Registries with TLS: private authorities, client certificates, and registries marked as insecure.

use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use shoal_registry::RegistryOptions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::node::{Node, layer, options};
use super::server::{Reply, Server};

pub(crate) struct Authority(pub(crate) CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new() -> Self {
        Self::named("authority")
    }

    fn named(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Returns a certificate and its key in PEM.
    pub(crate) fn issue(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// Starts a registry that accepts only clients with a certificate of this authority.
    async fn server(&self) -> Server {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .unwrap();
        let (certificate, key) = self.issue("127.0.0.1");
        serve(clients, &certificate, &key).await
    }
}

/// Starts a registry with a certificate and its key in PEM.
async fn serve(clients: Arc<dyn ClientCertVerifier>, certificate: &str, key: &str) -> Server {
    Server::with_tls("127.0.0.1", Some(acceptor(clients, certificate, key))).await
}

pub(crate) fn acceptor(
    clients: Arc<dyn ClientCertVerifier>,
    certificate: &str,
    key: &str,
) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![certificate], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

fn secure(certificates: &Path) -> RegistryOptions {
    RegistryOptions {
        insecure_subnets: Vec::new(),
        certificates: vec![certificates.to_owned()],
        ..options()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_blobs_may_come_from_a_server_without_tls() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("127.0.0.1");
    let server = serve(WebPkiClientVerifier::no_client_auth(), &certificate, &key).await;
    let storage = Server::start().await;
    for one in [&server, &storage] {
        one.image("app", "1", "amd64", &[layer("a", b"1")]);
    }
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join(&server.address);
    std::fs::create_dir(&own).unwrap();
    std::fs::write(own.join("ca.crt"), authority.0.pem()).unwrap();
    for part in ["/blobs/", "/manifests/"] {
        let elsewhere = storage.address.clone();
        server.on_request(move |seen| {
            let place = format!("http://{elsewhere}{}", seen.path);
            seen.path
                .contains(part)
                .then(|| Reply::new(307, "").header("location", place))
        });
        match Node::with(secure(folder.path()))
            .pull(&server.name("app:1"))
            .await
        {
            Ok(_) => assert_eq!(part, "/blobs/"),
            Err(error) => assert!(
                part != "/blobs/" && error.contains("without TLS"),
                "{error}"
            ),
        }
    }
}

/// Passes on one request. The answer has no length, and ends with the connection but without the end of TLS.
async fn relay_abruptly(
    acceptor: TlsAcceptor,
    client: TcpStream,
    server: String,
) -> std::io::Result<()> {
    let mut client = acceptor.accept(client).await?;
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(client.read_u8().await?);
    }
    let request =
        String::from_utf8_lossy(&request).replacen("\r\n", "\r\nconnection: close\r\n", 1);
    let mut server = TcpStream::connect(server).await?;
    server.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    server.read_to_end(&mut answer).await?;
    let name = b"content-length";
    let at = answer
        .windows(name.len())
        .position(|word| word.eq_ignore_ascii_case(name));
    answer[at.unwrap()] = b'x';
    client.write_all(&answer).await?;
    client.flush().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_without_a_length_may_lack_the_end_of_tls() {
    let (certificate, key) = Authority::new().issue("127.0.0.1");
    let acceptor = acceptor(WebPkiClientVerifier::no_client_auth(), &certificate, &key);
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name = format!("{}/app:1", listener.local_addr().unwrap());
    let address = server.address.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay_abruptly(acceptor.clone(), client, address.clone()));
        }
    });
    Node::with(options()).pull(&name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_hosts_names_certificates() {
    let authority = Authority::new();
    let server = authority.server().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join(&server.address);
    std::fs::create_dir(&own).unwrap();
    std::fs::write(own.join("ca.pem"), authority.0.pem()).unwrap();
    let (certificate, key) = authority.issue("client");
    std::fs::write(own.join("me.pem"), certificate + &key).unwrap();
    for head in [
        String::new(),
        format!("[host.'https://{}']", server.address),
    ] {
        let hosts = format!("{head}\nca = 'ca.pem'\nclient = 'me.pem'");
        std::fs::write(own.join("hosts.toml"), hosts).unwrap();
        let node = Node::with(secure(folder.path()));
        node.pull(&server.name("app:1")).await.unwrap();
        node.push(&server.name("app:1")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_read_for_each_registry() {
    let authority = Authority::new();
    let server = authority.server().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let name = server.name("app:1");
    let folder = tempfile::tempdir().unwrap();
    let node = Node::with(secure(folder.path()));
    let error = node.pull(&name).await.unwrap_err();
    assert!(error.contains("certificate"), "{error}");

    // The certificates count from the next pull on.
    let own = folder.path().join(&server.address);
    std::fs::create_dir(&own).unwrap();
    std::fs::write(own.join("ca.crt"), authority.0.pem()).unwrap();
    let (certificate, key) = authority.issue("client");
    std::fs::write(own.join("client.cert"), certificate).unwrap();
    let error = node.pull(&name).await.unwrap_err();
    assert!(error.starts_with("missing key"), "{error}");
    std::fs::write(own.join("client.key"), key).unwrap();
    for other in ["a", "z"] {
        let (certificate, key) = Authority::named(other).issue("client");
        std::fs::write(own.join(format!("{other}.cert")), certificate).unwrap();
        std::fs::write(own.join(format!("{other}.key")), key).unwrap();
    }
    node.pull(&name).await.unwrap();

    let stranger = folder.path().join("other");
    std::fs::rename(&own, &stranger).unwrap();
    assert!(Node::with(secure(folder.path())).pull(&name).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authority_may_have_a_certificate_of_version_1() {
    // `openssl x509 -req` creates such certificates.
    let pem = include_str!("../../../../deploy/src/daemon/tls/old-authority.pem");
    let key = include_str!("../../../../deploy/src/daemon/tls/old-authority.key");
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "old authority");
    let authority = rcgen::Issuer::new(params, KeyPair::from_pem(key).unwrap());
    let own = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let certificate = params.signed_by(&own, &authority).unwrap().pem();
    let clients = WebPkiClientVerifier::no_client_auth();
    let server = serve(clients, &certificate, &own.serialize_pem()).await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);

    let folder = tempfile::tempdir().unwrap();
    let node = Node::with(secure(folder.path()));
    assert!(node.pull(&server.name("app:1")).await.is_err());
    let own = folder.path().join(&server.address);
    std::fs::create_dir(&own).unwrap();
    std::fs::write(own.join("ca.crt"), pem).unwrap();
    node.pull(&server.name("app:1")).await.unwrap();

    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIF\n\
                     -----END ENCRYPTED PRIVATE KEY-----\n";
    std::fs::write(own.join("client.cert"), certificate).unwrap();
    std::fs::write(own.join("client.key"), encrypted).unwrap();
    let error = node.pull(&server.name("app:1")).await.unwrap_err();
    assert!(error.contains("client.key is encrypted"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_insecure_registry_may_have_any_certificate() {
    let authority = Authority::new();
    let server = authority.server().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join(&server.address);
    std::fs::create_dir(&own).unwrap();
    let (certificate, key) = authority.issue("client");
    std::fs::write(own.join("client.cert"), certificate).unwrap();
    std::fs::write(own.join("client.key"), key).unwrap();
    let node = Node::with(RegistryOptions {
        insecure_hosts: vec![server.address.clone()],
        ..secure(folder.path())
    });
    node.pull(&server.name("app:1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_may_use_the_certificate_of_its_authority() {
    let own = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    };
    for (name, fits) in [("127.0.0.1", true), ("127.0.0.2", false)] {
        let (certificate, key) = own(name);
        let server = serve(WebPkiClientVerifier::no_client_auth(), &certificate, &key).await;
        server.image("app", "1", "amd64", &[layer("a", b"1")]);
        let folder = tempfile::tempdir().unwrap();
        let trusted = folder.path().join(&server.address);
        std::fs::create_dir(&trusted).unwrap();
        let node = Node::with(secure(folder.path()));
        std::fs::write(trusted.join("ca.crt"), own(name).0).unwrap();
        assert!(node.pull(&server.name("app:1")).await.is_err());
        std::fs::write(trusted.join("ca.crt"), certificate).unwrap();
        let pulled = node.pull(&server.name("app:1")).await;
        assert_eq!(pulled.is_ok(), fits, "{name}: {pulled:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_tls_name_the_cause_and_the_remedy() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let issue = |name: &str, last_year: i32| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 12, 31);
        let certificate = params.signed_by(&key, &authority.0).unwrap();
        (certificate.pem(), key.serialize_pem())
    };
    let trust = |server: &Server| {
        let own = folder.path().join(&server.address);
        std::fs::create_dir(&own).unwrap();
        std::fs::write(own.join("ca.crt"), authority.0.pem()).unwrap();
    };
    let anybody = WebPkiClientVerifier::no_client_auth;
    let start = async |name: &str, last_year: i32| {
        let (certificate, key) = issue(name, last_year);
        serve(anybody(), &certificate, &key).await
    };
    let node = Node::with(secure(folder.path()));
    let fails = async |server: &Server, reason: &str| {
        let error = node.pull(&server.name("app:1")).await.unwrap_err();
        let reason = reason.replace("HOST", &server.address);
        assert!(
            error.contains(&reason),
            "{error}\ndoes not contain: {reason}"
        );
    };

    let plain = Server::start().await;
    fails(&plain, "it speaks plain HTTP instead of TLS").await;
    fails(&plain, "add \"HOST\" to insecure-registries").await;
    let unknown = start("127.0.0.1", 2999).await;
    fails(&unknown, "/etc/docker/certs.d/HOST/ca.crt").await;
    let expired = start("127.0.0.1", 2001).await;
    trust(&expired);
    fails(&expired, "its certificate has expired").await;
    let other = start("reg.test", 2999).await;
    trust(&other);
    fails(&other, "not valid for the name 127.0.0.1").await;
    let strict = authority.server().await;
    trust(&strict);
    fails(&strict, "/etc/docker/certs.d/HOST/client.cert").await;
}
