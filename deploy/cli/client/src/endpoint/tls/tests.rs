use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::client::Client;
use crate::endpoint::Endpoint;

/// Certificate authority with its own certificate in a file.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    file: PathBuf,
}

/// Folder with the certificates of a test.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn authority(&self, name: &str) -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let file = self.write(name, &params.self_signed(&key).unwrap().pem());
        self.write(&format!("{name}.key"), &key.serialize_pem());
        Authority {
            issuer: Issuer::new(params, key),
            file,
        }
    }

    /// Issues a certificate and returns the paths of the certificate and its key.
    fn issue(&self, authority: &Authority, name: &str, last_year: i32) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(last_year, 12, 31);
        let certificate = params.signed_by(&key, &authority.issuer).unwrap();
        (
            self.write(&format!("{name}{last_year}.pem"), &certificate.pem()),
            self.write(&format!("{name}{last_year}.key"), &key.serialize_pem()),
        )
    }
}

/// Answers every request on a connection as `/_ping` does.
async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    let mut request = Vec::new();
    while stream.read_buf(&mut request).await? > 0 {
        // As every HTTP server does, refuse a request that begins with no word.
        if !request.starts_with(b"HEAD") {
            return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
        if request.ends_with(b"\r\n\r\n") {
            request.clear();
            let response = b"HTTP/1.1 200 OK\r\nApi-Version: 1.44\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(response).await?;
            stream.flush().await?;
        }
    }
    Ok(())
}

/// Starts a daemon that shows a certificate, and returns its address. With `clients`, clients need a
/// certificate of this authority.
async fn daemon(shown: Option<(PathBuf, PathBuf)>, clients: Option<&Authority>) -> String {
    let config = shown.map(|(certificate, key)| {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap();
        let builder = match clients {
            None => builder.with_no_client_auth(),
            Some(authority) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(&authority.file).unwrap());
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
        };
        let key = private_key(&key).unwrap();
        Arc::new(
            builder
                .with_single_cert(certificates(&certificate).unwrap(), key)
                .unwrap(),
        )
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let config = config.clone();
            tokio::spawn(async move {
                match config {
                    None => answer(stream).await,
                    Some(config) => answer(TlsAcceptor::from(config).accept(stream).await?).await,
                }
            });
        }
    });
    format!("tcp://localhost:{port}")
}

fn verify(authority: &Authority) -> Settings {
    Settings {
        verify: true,
        authority: Some(authority.file.clone()),
        ..Settings::default()
    }
}

/// Connects, and returns the API version of the daemon or the error.
async fn connect(host: &str, settings: Option<&Settings>) -> Result<String, String> {
    let endpoint = Endpoint::parse(host, settings).map_err(|error| format!("{error:#}"))?;
    let client = Client::new(endpoint);
    let version = client.version().await;
    version
        .map(str::to_owned)
        .map_err(|error| format!("{error:#}"))
}

/// Fails unless the connection fails with `reason`.
async fn fails(host: &str, settings: Option<&Settings>, reason: &str) {
    let error = connect(host, settings).await.unwrap_err();
    assert!(
        error.contains(reason),
        "{error}\ndoes not contain: {reason}"
    );
}

#[tokio::test]
async fn a_daemon_and_its_client_check_each_other() {
    let files = Files::new();
    let ours = files.authority("ours.pem");
    let theirs = files.authority("theirs.pem");
    let host = daemon(Some(files.issue(&ours, "localhost", 2999)), Some(&ours)).await;

    let (certificate, key) = files.issue(&ours, "client", 2999);
    let mut settings = verify(&ours);
    fails(
        &host,
        Some(&settings),
        "requires a certificate of the client",
    )
    .await;

    settings.certificate = Some(certificate.clone());
    fails(&host, Some(&settings), "has no --tlskey").await;
    settings.key = Some(key.clone());
    assert_eq!(connect(&host, Some(&settings)).await.unwrap(), "1.44");

    let (foreign, foreign_key) = files.issue(&theirs, "foreign", 2999);
    settings.certificate = Some(foreign);
    fails(&host, Some(&settings), "is not the private key of").await;
    settings.key = Some(foreign_key);
    fails(&host, Some(&settings), "does not accept the certificate").await;
}

#[tokio::test]
async fn errors_name_the_cause() {
    let files = Files::new();
    let ours = files.authority("ours.pem");
    let theirs = files.authority("theirs.pem");

    let good = daemon(Some(files.issue(&ours, "localhost", 2999)), None).await;
    assert!(connect(&good, Some(&verify(&ours))).await.is_ok());
    fails(
        &good,
        Some(&verify(&theirs)),
        "is not signed by an authority in",
    )
    .await;
    fails(&good, None, "use --tlsverify").await;

    let other = daemon(Some(files.issue(&ours, "other.test", 2999)), None).await;
    let reason = "not valid for the name localhost, only for other.test";
    fails(&other, Some(&verify(&ours)), reason).await;

    let expired = daemon(Some(files.issue(&ours, "localhost", 2001)), None).await;
    fails(&expired, Some(&verify(&ours)), "has expired").await;
    // Without a check of the certificate, all of them are accepted.
    for host in [&other, &expired] {
        assert!(connect(host, Some(&Settings::default())).await.is_ok());
    }

    let plain = daemon(None, None).await;
    assert!(connect(&plain, None).await.is_ok());
    fails(
        &plain,
        Some(&verify(&ours)),
        "does not use TLS on this port",
    )
    .await;
}

#[tokio::test]
async fn a_server_that_never_answers_is_left() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let address = Address::parse(&address, 0).unwrap();
    let server = Server::new(address.clone(), &Settings::default()).unwrap();
    let stream = address.connect().await.unwrap();
    let result = server.handshake(stream, Duration::from_millis(1)).await;
    let cause = server.cause(&result.unwrap_err().into()).unwrap();
    assert!(
        cause.starts_with("no answer to the TLS handshake"),
        "{cause}"
    );
}

#[tokio::test]
async fn a_trusted_certificate_may_be_the_daemons_own() {
    let files = Files::new();
    let own = files.authority("own.pem");
    let host = daemon(
        Some((own.file.clone(), files.0.path().join("own.pem.key"))),
        None,
    )
    .await;
    assert_eq!(connect(&host, Some(&verify(&own))).await.unwrap(), "1.44");
}

#[test]
fn encrypted_and_missing_keys_are_named() {
    let files = Files::new();
    let new = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAA==\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n\
               -----END RSA PRIVATE KEY-----\n";
    for text in [new, old] {
        let path = files.write("key.pem", text);
        let error = private_key(&path).unwrap_err().to_string();
        assert!(error.contains("is encrypted"), "{error}");
        assert!(error.contains("key.pem"), "{error}");
    }
    let error = private_key("/missing/key.pem".as_ref())
        .unwrap_err()
        .to_string();
    assert!(error.contains("/missing/key.pem"), "{error}");
}

#[test]
fn a_client_may_have_a_certificate_of_version_1() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/daemon/tls");
    let settings = Settings {
        certificate: Some(folder.join("old-authority.pem")),
        key: Some(folder.join("old-authority.key")),
        ..Settings::default()
    };
    let config = settings.config().unwrap();
    assert!(config.client_auth_cert_resolver.has_certs());
}
