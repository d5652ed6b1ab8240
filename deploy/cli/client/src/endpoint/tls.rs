//! TLS connections to daemons, with the certificates that the docker CLI uses.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use shoal_kit::tls::trust::{self, Refusal, tls_error};
use shoal_kit::tls::{certificates, identity, private_key, provider};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::tcp::Address;

/// Time limit of a handshake. Some servers without TLS wait forever for the end of a request.
pub(super) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

const NO_TLS: &str = "the daemon does not use TLS on this port. Leave out --tls and --tlsverify, and \
                      unset DOCKER_TLS and DOCKER_TLS_VERIFY";

const NO_USERS: &str = "the daemon denies access. A daemon accepts users only while it is an \
                        unlocked manager of their cluster";

/// PEM files for connections to a daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// Whether the daemon must show a certificate that is valid for its name.
    pub verify: bool,
    /// Certificates of the authority that signs the daemons' certificates. `None` selects the
    /// authorities that this machine trusts.
    pub authority: Option<PathBuf>,
    /// Certificate of this client. `None` shows the daemon no certificate.
    pub certificate: Option<PathBuf>,
    /// Private key of this client's certificate.
    pub key: Option<PathBuf>,
}

impl Settings {
    fn config(&self) -> anyhow::Result<ClientConfig> {
        let authorities = match &self.authority {
            Some(path) if self.verify => Some(
                certificates(path)
                    .context("--tlsverify needs the daemon's authority (--tlscacert)")?,
            ),
            Some(_) | None => None,
        };
        let verifier = match self.verify {
            true => {
                let trusted =
                    authorities.unwrap_or_else(|| rustls_native_certs::load_native_certs().certs);
                trust::verifier(trusted).context("no certificate of an authority is valid")?
            }
            false => trust::accept_all(),
        };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .context("cannot set the versions of TLS")?
            .dangerous()
            .with_custom_certificate_verifier(verifier);

        match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                identity(certificates(certificate)?, private_key(key)?)
                    .map(|identity| builder.with_client_cert_resolver(identity))
                    .with_context(|| {
                        format!(
                            "{} is not the private key of {}",
                            key.display(),
                            certificate.display()
                        )
                    })
            }
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(path), None) => bail!("the certificate {} has no --tlskey", path.display()),
            (None, Some(path)) => bail!("the private key {} has no --tlscert", path.display()),
        }
    }
}

/// Daemon behind TLS.
#[derive(Debug, Clone)]
pub struct Server {
    pub(super) address: Address,
    settings: Settings,
    config: Arc<ClientConfig>,
}

impl Server {
    /// Reads the files of `settings`.
    pub(super) fn new(address: Address, settings: &Settings) -> anyhow::Result<Self> {
        Ok(Self {
            address,
            config: Arc::new(settings.config()?),
            settings: settings.clone(),
        })
    }

    /// Starts TLS on a connection. Fails with [`ErrorKind::TimedOut`] after `limit`.
    pub(super) async fn handshake(
        &self,
        stream: TcpStream,
        limit: Duration,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let name =
            ServerName::try_from(self.address.host().to_owned()).map_err(std::io::Error::other)?;
        let connecting = TlsConnector::from(Arc::clone(&self.config)).connect(name, stream);
        tokio::time::timeout(limit, connecting).await?
    }

    /// Explains an error of TLS in words, with a remedy. Returns `None` for other errors.
    pub(super) fn cause(&self, error: &anyhow::Error) -> Option<String> {
        let timed_out = |error: &std::io::Error| error.kind() == ErrorKind::TimedOut;
        if error.downcast_ref().is_some_and(timed_out) {
            return Some(format!("no answer to the TLS handshake. Perhaps {NO_TLS}"));
        }
        let cause = match tls_error(error.as_ref())? {
            Error::InvalidCertificate(why) => self.refusal(why),
            Error::InvalidMessage(_) => NO_TLS.to_owned(),
            Error::AlertReceived(alert) => self.alert(*alert),
            other => other.to_string(),
        };
        Some(cause)
    }

    /// Explains why this client does not accept the daemon's certificate.
    fn refusal(&self, why: &CertificateError) -> String {
        match trust::refusal(why, self.address.host()) {
            Refusal::UnknownAuthority => {
                let authority = match &self.settings.authority {
                    Some(path) => format!("an authority in {}", path.display()),
                    None => "an authority that this machine trusts".to_owned(),
                };
                format!(
                    "the daemon's certificate is not signed by {authority}. Name the certificate of \
                     its authority with --tlscacert"
                )
            }
            Refusal::Other(reason) => format!("the daemon's certificate {reason}"),
        }
    }

    /// Explains why the daemon closed the connection.
    fn alert(&self, alert: AlertDescription) -> String {
        match &self.settings.certificate {
            _ if alert == AlertDescription::AccessDenied => NO_USERS.to_owned(),
            None => format!(
                "the daemon requires a certificate of the client ({alert:?}). Name it with --tlscert \
                 and --tlskey"
            ),
            Some(path) => format!(
                "the daemon does not accept the certificate {} ({alert:?}). It must be signed by \
                 the authority that the daemon trusts, and be valid today",
                path.display()
            ),
        }
    }
}

#[cfg(test)]
mod tests;
