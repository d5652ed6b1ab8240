//! Checks that a proxy can present a certificate for its hosts.

use std::time::Duration;

use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use shoal_proto::network::route::KeyPair;
use shoal_proto::syntax::text::mend_pem;
use shoal_proto::time::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

/// A certificate may have been made a moment ago, on a machine whose clock is ahead.
const CLOCK_SKEW: Duration = Duration::from_mins(5);

/// The period in which the first certificate of a chain is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    #[error("there is no certificate in PEM format")]
    NoCertificate,
    #[error("there is no private key in PEM format")]
    NoKey,
    #[error("the key has a passphrase: remove it with `openssl pkey`")]
    EncryptedKey,
    #[error("the key does not belong to the first certificate of the chain")]
    OtherKey,
    #[error("TLS cannot use the certificate or its key: {0}")]
    Unusable(String),
    #[error("the certificate is not valid for {host}; its alternative names are {names:?}")]
    OtherNames { host: String, names: Vec<String> },
    #[error("the certificate has expired at {0}")]
    Expired(Timestamp),
    #[error("the certificate is not valid before {0}")]
    Early(Timestamp),
}

impl Facts {
    pub fn check_period(self, now: Timestamp) -> Result<(), Flaw> {
        if now >= self.not_after {
            Err(Flaw::Expired(self.not_after))
        } else if now.after(CLOCK_SKEW) < self.not_before {
            Err(Flaw::Early(self.not_before))
        } else {
            Ok(())
        }
    }
}

/// Checks the format, the key and the names. [`Facts::check_period`] checks the expiry.
pub fn inspect<'a>(
    pair: &KeyPair,
    hosts: impl IntoIterator<Item = &'a str>,
) -> Result<Facts, Flaw> {
    let chain = certificates(&pair.chain.0);
    let first = chain.first().ok_or(Flaw::NoCertificate)?;
    let (_, leaf) = x509_parser::parse_x509_certificate(first).map_err(|_| Flaw::NoCertificate)?;

    let provider = rustls::crypto::aws_lc_rs::default_provider();
    match CertifiedKey::from_der(chain.clone(), key(&pair.key.0)?, &provider) {
        Ok(_) => {}
        Err(rustls::Error::InconsistentKeys(_)) => return Err(Flaw::OtherKey),
        Err(error) => return Err(Flaw::Unusable(error.to_string())),
    }

    let names = names(&leaf);
    let is_covered = |host: &&str| names.iter().any(|name| covers(name, host));
    if let Some(host) = hosts.into_iter().find(|host| !is_covered(host)) {
        let host = host.to_owned();
        return Err(Flaw::OtherNames { host, names });
    }

    Ok(Facts {
        not_before: Timestamp::from_seconds(leaf.validity().not_before.timestamp()),
        not_after: Timestamp::from_seconds(leaf.validity().not_after.timestamp()),
    })
}

/// Returns the name of the first certificate's issuer if the chain lacks its certificate.
pub fn missing_issuer(chain: &str) -> Option<String> {
    let encoded = certificates(chain);
    let parsed = encoded.iter().map(|der| X509Certificate::from_der(der));
    let chain = Vec::from_iter(parsed.flatten().map(|(_, certificate)| certificate));
    let issuer = chain.first()?.issuer().to_string();
    let is_present = chain.iter().any(|one| one.subject().to_string() == issuer);
    (!is_present).then_some(issuer)
}

/// Returns nothing if a block is damaged, because a chain with a gap fails in some clients only.
pub(crate) fn certificates(text: &str) -> Vec<CertificateDer<'static>> {
    let text = mend_pem(text);
    let all: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    all.unwrap_or_default()
}

fn key(text: &str) -> Result<PrivateKeyDer<'static>, Flaw> {
    PrivateKeyDer::from_pem_slice(mend_pem(text).as_bytes()).map_err(|_| {
        if text.contains("ENCRYPTED") {
            Flaw::EncryptedKey
        } else {
            Flaw::NoKey
        }
    })
}

/// Clients ignore the common name.
fn names(leaf: &X509Certificate<'_>) -> Vec<String> {
    let extension = leaf.subject_alternative_name().ok().flatten();
    let all = extension.iter().flat_map(|one| &one.value.general_names);
    all.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress([a, b, c, d]) => Some(format!("{a}.{b}.{c}.{d}")),
        _ => None,
    })
    .collect()
}

/// A star stands for exactly one label.
fn covers(name: &str, host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    name == host || parent.is_some_and(|parent| name.strip_prefix("*.") == Some(parent))
}

#[cfg(test)]
mod tests {
    use shoal_proto::network::route::Private;

    use super::*;

    fn own(name: &str) -> KeyPair {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        KeyPair {
            chain: Private(made.cert.pem()),
            key: Private(made.signing_key.serialize_pem()),
        }
    }

    #[test]
    fn files_from_windows_are_read_in_one_text_and_in_either_order() {
        let pair = own("Example.com");
        let saved = |text: &Private| format!("\u{feff}{}", text.0.replace('\n', "\r\n"));
        for parts in [[&pair.chain, &pair.key], [&pair.key, &pair.chain]] {
            let both = Private(parts.map(saved).concat());
            let joined = KeyPair {
                chain: both.clone(),
                key: both,
            };
            assert!(inspect(&joined, ["example.com"]).is_ok());
        }
    }

    #[test]
    fn parts_without_a_line_break_between_them_are_all_read() {
        let [pair, other] = ["a.test", "b.test"].map(own);
        let parts = [&pair.chain, &other.chain, &pair.key].map(|part| part.0.trim_end());
        let joined = KeyPair {
            chain: Private(parts.concat()),
            key: Private(parts.concat()),
        };
        assert!(inspect(&joined, ["a.test"]).is_ok());
        assert_eq!(certificates(&joined.chain.0).len(), 2);
    }

    #[test]
    fn a_self_signed_certificate_lacks_no_issuer() {
        assert_eq!(missing_issuer(&own("a.test").chain.0), None);
    }

    #[test]
    fn a_wildcard_covers_one_label() {
        let pair = own("*.example.com");
        assert!(inspect(&pair, ["a.example.com", "*.example.com"]).is_ok());
        for host in ["example.com", "a.b.example.com", "*.a.example.com"] {
            let flaw = inspect(&pair, ["a.example.com", host]).unwrap_err();
            assert!(flaw.to_string().contains(&format!("for {host};")), "{flaw}");
        }
        assert!(inspect(&own("a.example.com"), ["*.example.com"]).is_err());
    }

    #[test]
    fn each_flaw_is_named() {
        let pair = own("a.test");
        let flaw = |chain: &str, key: &str| {
            let pair = KeyPair {
                chain: Private(chain.to_owned()),
                key: Private(key.to_owned()),
            };
            inspect(&pair, ["a.test"]).unwrap_err()
        };
        let chain = &pair.chain.0;
        let key = &pair.key.0;
        assert_eq!(flaw(key, key), Flaw::NoCertificate);
        assert_eq!(flaw(&chain[..200], key), Flaw::NoCertificate);
        assert_eq!(flaw(chain, chain), Flaw::NoKey);
        assert_eq!(flaw(chain, &own("a.test").key.0), Flaw::OtherKey);
        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        assert_eq!(flaw(chain, &encrypted), Flaw::EncryptedKey);
    }

    #[test]
    fn the_period_is_checked_at_both_ends() {
        let facts = Facts {
            not_before: Timestamp::from_seconds(1000),
            not_after: Timestamp::from_seconds(2000),
        };
        let results = [699, 700, 2000].map(|now| facts.check_period(Timestamp::from_seconds(now)));
        let early = Err(Flaw::Early(facts.not_before));
        assert_eq!(
            results,
            [early, Ok(()), Err(Flaw::Expired(facts.not_after))]
        );
        assert_eq!(
            inspect(&own("a.test"), []).unwrap().not_after,
            Timestamp::MAX
        );
    }
}
