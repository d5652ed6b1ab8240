//! TLS for the cluster port: only version 1.3, certificates of the cluster's own CA, and no session
//! resumption. [`trust`] is for other connections.
//!
//! ## Design notes
//! A resumed session would skip the check of the client certificate, so a demotion or a new root
//! certificate would have no effect on it. Therefore both sides disable resumption.
//!
//! The server requests a client certificate but does not require one, because the `Ca` service must
//! also serve new nodes. All other services refuse callers without a certificate.

mod channel;
mod homemade;
mod key;
mod listener;
mod revocation;
pub mod trust;
mod verifier;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;

use crate::clock::Clock;
use crate::identity::{IdentityError, NodeIdentity};

pub(crate) use channel::connect_by_digest;
pub use channel::{
    CONNECTION_WINDOW, Connector, DialError, DialOptions, MAX_STREAMS, ManagerStream,
    STREAM_WINDOW, connect, dial, dial_node, lazy_channel, node_client_config,
};
pub use key::{CertificatesError, Identities, KeyError, certificates, identity, private_key};
pub use listener::{Listener, ListenerOptions, PeerInfo, PeerStream};
pub use verifier::TrustError;

/// Idle time before a keep-alive message.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the response to a keep-alive message.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the crypto provider for all cluster connections of this process.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider())))
}

/// Lets TLS use the injected clock to check expiry times.
#[derive(Debug)]
struct ClockTime(Arc<dyn Clock>);

impl TimeProvider for ClockTime {
    fn current_time(&self) -> Option<UnixTime> {
        let nanos = u64::try_from(self.0.now().0).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_nanos(nanos)))
    }
}

pub(crate) fn server_config(
    key: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
    clock: Arc<dyn Clock>,
) -> Result<rustls::ServerConfig, rustls::Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config =
        rustls::ServerConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

pub(crate) fn client_config(
    key: Option<Arc<CertifiedKey>>,
    verifier: Arc<dyn rustls::client::danger::ServerCertVerifier>,
    clock: Arc<dyn Clock>,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let builder =
        rustls::ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
    let mut config = match key {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Returns the settings for an external CA, whose own certificate is from the root for which it signs. The client shows
/// the certificate of `identity` if that is valid.
pub fn external_config(
    root_pem: &str,
    identity: Option<&NodeIdentity>,
    clock: Arc<dyn Clock>,
) -> Result<rustls::ClientConfig, IdentityError> {
    let verifier = trust::verifier(crate::identity::certificates(root_pem, "root certificate")?)
        .map_err(|error| IdentityError::Tls(rustls::Error::General(error.to_string())))?;
    let builder =
        rustls::ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(clock)))
            .with_safe_default_protocol_versions()
            .map_err(IdentityError::Tls)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
    let valid = identity.filter(|identity| identity.is_valid());
    Ok(
        match valid.map(|identity| Arc::clone(&identity.current().client_key)) {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        },
    )
}

#[cfg(test)]
mod tests;
