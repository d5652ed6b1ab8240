//! The certificates that the proxy presents to clients.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use shoal_proto::network::route::{CertificateRecord, KeyPair};

use crate::request::matching::Hosts;

/// No host can have this name (RFC 6761).
const PROVISIONAL_NAME: &str = "provisional.invalid";

/// The messages quote nothing, because the text can contain a private key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error("the chain is not a list of certificates in PEM")]
    Chain,
    #[error("the key is not an unencrypted private key in PEM")]
    Key,
    #[error("the key does not fit the first certificate, or is not supported ({0})")]
    Unusable(#[from] rustls::Error),
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

pub(crate) fn parse_pair(pair: &KeyPair) -> Result<CertifiedKey, PairError> {
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(pair.chain.0.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(PairError::Chain)?;
    let key = PrivateKeyDer::from_pem_slice(pair.key.0.as_bytes()).map_err(|_| PairError::Key)?;
    Ok(CertifiedKey::from_der(chain, key, &provider())?)
}

#[derive(Debug)]
struct Parsed {
    pair: KeyPair,
    key: Arc<CertifiedKey>,
}

#[derive(Debug, Default)]
pub(crate) struct Certificates(ArcSwap<Hosts<Arc<Parsed>>>);

impl Certificates {
    /// Replaces all certificates, and returns a message for each that is unusable. Its host keeps
    /// the certificate that it had.
    pub(crate) fn replace(&self, records: &[Arc<CertificateRecord>]) -> Vec<String> {
        let before = self.0.load();
        let mut hosts = Hosts::default();
        let mut refusals = Vec::new();
        // Many hosts can share one certificate from a secret.
        let mut parsed: HashMap<&str, Arc<Parsed>> = HashMap::new();

        for CertificateRecord { host, pair } in records.iter().map(Arc::as_ref) {
            let former = before.get(host);
            let mut known = former.into_iter().chain(parsed.get(pair.chain.0.as_str()));
            let next = match known.find(|known| known.pair == *pair) {
                Some(known) => Ok(Arc::clone(known)),
                None => Parsed::new(pair),
            };

            match next {
                Ok(next) => {
                    parsed.insert(&pair.chain.0, Arc::clone(&next));
                    hosts.entry(host).or_insert(next);
                }
                Err(error) => {
                    refusals.push(format!("cannot use the certificate of {host}: {error}"));
                    if let Some(former) = former {
                        hosts.entry(host).or_insert(Arc::clone(former));
                    }
                }
            }
        }

        self.0.store(Arc::new(hosts));
        refusals
    }

    /// Returns each host with its certificate in DER.
    pub(crate) fn list(&self) -> Vec<(String, Vec<u8>)> {
        let hosts = self.0.load();
        let list = hosts.iter();
        list.filter_map(|(host, parsed)| Some((host, parsed.key.cert.first()?.to_vec())))
            .collect()
    }

    /// `name` is in lower case.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let hosts = self.0.load();
        let parsed = hosts.find(name.strip_suffix('.').unwrap_or(name))?;
        Some(Arc::clone(&parsed.key))
    }

    pub(crate) fn config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, rustls::Error> {
        config(Arc::<Self>::clone(self))
    }
}

/// Returns the settings with a self-signed certificate for no host, whose key never leaves the
/// process. Their tickets have a key of their own, so they resume no session with a real certificate.
pub(crate) fn provisional_config() -> Result<Arc<ServerConfig>, rustls::Error> {
    let made = rcgen::generate_simple_self_signed([PROVISIONAL_NAME.to_owned()]);
    let made = made.map_err(|error| rustls::Error::General(error.to_string()))?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let key = CertifiedKey::from_der(vec![made.cert.der().clone()], key.into(), &provider())?;
    config(Arc::new(SingleCertAndKey::from(key)))
}

fn config(resolver: Arc<dyn ResolvesServerCert>) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into(), b"http/1.0".into()];
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    Ok(Arc::new(config))
}

impl Parsed {
    fn new(pair: &KeyPair) -> Result<Arc<Self>, PairError> {
        Ok(Arc::new(Self {
            key: Arc::new(parse_pair(pair)?),
            pair: pair.clone(),
        }))
    }
}

impl ResolvesServerCert for Certificates {
    /// Without a certificate the handshake fails, which tells a scanner no name of another host.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()?)
    }
}
