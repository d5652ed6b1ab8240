//! TLS of the HTTP API. As with `dockerd --tlsverify`, clients need a certificate from the
//! operator's own certificate authority, or that of a user.

mod clients;
pub(super) mod endpoint;
pub(super) mod policy;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, ResolvesServerCert};
use shoal_kit::tls::{certificates, trust};

/// Paths of the PEM files with certificates and keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// Certificate authority that must have signed the clients' certificates. With `None`, clients
    /// need no certificate.
    pub(crate) authority: Option<PathBuf>,
    /// Certificate of the daemon and its chain.
    pub(crate) certificate: PathBuf,
    /// Private key of the daemon.
    pub(crate) key: PathBuf,
}

impl TlsFiles {
    /// Builds the server configuration. If `authority` is set, clients must show a certificate from
    /// that authority.
    ///
    /// # Errors
    /// Fails if a file cannot be read or has the wrong content.
    pub(crate) fn server_config(&self) -> anyhow::Result<Arc<ServerConfig>> {
        let verifier = self.authority.as_deref().map(verifier).transpose()?;
        let key = shoal_kit::tls::private_key(&self.key)?;
        let identity = shoal_kit::tls::identity(certificates(&self.certificate)?, key)
            .with_context(|| {
                format!(
                    "{} is not the private key of {}",
                    self.key.display(),
                    self.certificate.display()
                )
            })?;
        config(verifier.unwrap_or_else(|| Arc::new(NoClientAuth)), identity).map(Arc::new)
    }
}

fn config(
    clients: Arc<dyn ClientCertVerifier>,
    identity: Arc<dyn ResolvesServerCert>,
) -> anyhow::Result<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(shoal_kit::tls::provider())
        .with_safe_default_protocol_versions()
        .context("TLS versions")?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(identity);

    // Offer only HTTP/1.1, which Docker's clients use. HTTP/2 does not allow a client to take
    // over the connection for a container's streams.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn verifier(authority: &Path) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    trust::client_verifier(certificates(authority)?)
        .with_context(|| format!("cannot trust {}", authority.display()))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, PrivateKeyDer};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// Creates a certificate authority and returns it with its certificate in PEM.
    pub(super) fn authority() -> (Issuer<'static, KeyPair>, String) {
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).expect("certificate").pem();
        (Issuer::new(params, key), pem)
    }

    /// Returns an authority whose own certificate has version 1 of X.509, as `openssl x509 -req` creates
    /// it, with this certificate in PEM.
    fn old_authority() -> (Issuer<'static, KeyPair>, String) {
        let pem = include_str!("tls/old-authority.pem");
        let key = KeyPair::from_pem(include_str!("tls/old-authority.key")).expect("key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "old authority");
        (Issuer::new(params, key), pem.to_owned())
    }

    #[test]
    fn the_daemon_may_have_a_certificate_of_version_1() {
        let path = |name| {
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("src/daemon/tls")
                .join(name)
        };
        let files = TlsFiles {
            authority: None,
            certificate: path("old-authority.pem"),
            key: path("old-authority.key"),
        };
        files.server_config().expect("configuration");
    }

    /// Issues a certificate and returns it with its private key, both in PEM.
    pub(super) fn issue(authority: &Issuer<'static, KeyPair>) -> (String, String) {
        let key = KeyPair::generate().expect("key");
        let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
        (
            params
                .signed_by(&key, authority)
                .expect("certificate")
                .pem(),
            key.serialize_pem(),
        )
    }

    /// Returns whether the server accepts a client with the given certificate and key.
    async fn is_accepted(
        server: Arc<ServerConfig>,
        trusted: &str,
        shown: Option<(String, String)>,
    ) -> bool {
        let new = is_accepted_with(&TLS13, Arc::clone(&server), trusted, shown.clone()).await;
        assert_eq!(is_accepted_with(&TLS12, server, trusted, shown).await, new);
        new
    }

    async fn is_accepted_with(
        version: &'static SupportedProtocolVersion,
        server: Arc<ServerConfig>,
        trusted: &str,
        shown: Option<(String, String)>,
    ) -> bool {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(trusted.as_bytes()).expect("certificate"))
            .expect("root");
        let builder = ClientConfig::builder_with_provider(shoal_kit::tls::provider())
            .with_protocol_versions(&[version])
            .expect("versions")
            .with_root_certificates(roots);
        let client = match shown {
            Some((certificate, key)) => {
                let certificate =
                    CertificateDer::from_pem_slice(certificate.as_bytes()).expect("certificate");
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("key");
                let identity = shoal_kit::tls::identity(vec![certificate], key);
                builder.with_client_cert_resolver(identity.expect("client"))
            }
            None => builder.with_no_client_auth(),
        };
        let (near, far) = tokio::io::duplex(64 << 10);
        let name = "localhost".try_into().expect("name");
        let connecting = TlsConnector::from(Arc::new(client));
        let (accepted, _) = tokio::join!(
            TlsAcceptor::from(server).accept(far),
            connecting.connect(name, near)
        );
        accepted.is_ok()
    }

    #[tokio::test]
    async fn only_clients_of_the_authority_are_accepted() {
        let folder = tempfile::tempdir().expect("folder");
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("write");
            path
        };
        let ((ours, pem), (theirs, _)) = (authority(), authority());
        let (certificate, key) = issue(&ours);
        let files = TlsFiles {
            authority: Some(write("ca.pem", &pem)),
            certificate: write("cert.pem", &certificate),
            key: write("key.pem", &key),
        };
        let server = files.server_config().expect("configuration");
        assert!(is_accepted(Arc::clone(&server), &pem, Some(issue(&ours))).await);
        assert!(!is_accepted(Arc::clone(&server), &pem, None).await);
        assert!(!is_accepted(server, &pem, Some(issue(&theirs))).await);
        let open = TlsFiles {
            authority: None,
            ..files
        }
        .server_config()
        .expect("configuration");
        assert!(is_accepted(open, &pem, None).await);
    }

    #[tokio::test]
    async fn authorities_and_clients_may_have_certificates_of_version_1() {
        let folder = tempfile::tempdir().expect("folder");
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("write");
            path
        };
        let (ours, pem) = old_authority();
        let (certificate, key) = issue(&ours);
        let files = TlsFiles {
            authority: Some(write("ca.pem", &pem)),
            certificate: write("cert.pem", &certificate),
            key: write("key.pem", &key),
        };
        let server = files.server_config().expect("configuration");
        assert!(is_accepted(Arc::clone(&server), &pem, Some(issue(&ours))).await);
        let shown = |key: &KeyPair| Some((pem.clone(), key.serialize_pem()));
        assert!(is_accepted(Arc::clone(&server), &pem, shown(ours.key())).await);
        let stranger = KeyPair::generate().expect("key");
        assert!(!is_accepted(Arc::clone(&server), &pem, shown(&stranger)).await);
        assert!(!is_accepted(server, &pem, Some(issue(&authority().0))).await);
    }

    #[test]
    fn errors_name_the_invalid_certificate_file() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("ca.pem");
        let files = TlsFiles {
            authority: Some(path.clone()),
            certificate: path.clone(),
            key: path.clone(),
        };
        let refused =
            |files: &TlsFiles| format!("{:#}", files.server_config().expect_err("accepted"));
        assert!(refused(&files).contains("ca.pem"), "{}", refused(&files));
        std::fs::write(&path, "nothing").expect("write");
        assert!(
            refused(&files).contains("no certificate in"),
            "{}",
            refused(&files)
        );
    }
}
