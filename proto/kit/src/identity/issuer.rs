//! The authority that issued a node's certificate, as `docker node inspect` shows it.

use std::sync::Arc;

use rustls_pki_types::CertificateDer;

use super::{IdentityError, certificates, root_store, verify_origin};

/// Subject and public key of a certificate authority, each in DER format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Issuer {
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
}

impl Issuer {
    /// Reads the first root certificate of a PEM text.
    pub fn of(trust_pem: &str) -> Result<Self, IdentityError> {
        Self::parse(&certificates(trust_pem, "trust bundle")?[0])
    }

    /// Returns the root that has signed a chain; the default if none has. The names of roots can be equal.
    pub(super) fn among(
        roots: &[CertificateDer<'static>],
        chain: &[CertificateDer<'_>],
    ) -> Result<Self, IdentityError> {
        for root in roots {
            let alone = Arc::new(root_store(std::slice::from_ref(root))?);
            if verify_origin(chain, alone).is_ok() {
                return Self::parse(root);
            }
        }
        Ok(Self::default())
    }

    fn parse(root: &[u8]) -> Result<Self, IdentityError> {
        let (_, certificate) =
            x509_parser::parse_x509_certificate(root).map_err(|error| IdentityError::Subject {
                reason: error.to_string(),
            })?;
        Ok(Self {
            subject: certificate.subject().as_raw().to_vec(),
            public_key: certificate.public_key().raw.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::spec::NodeRole;
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::clock::ManualClock;
    use crate::identity::NodeIdentity;
    use crate::test_ca::TestCa;

    #[tokio::test]
    async fn the_issuer_follows_the_certificate_and_a_renewal_keeps_the_roots() {
        let now = Timestamp::from_seconds(1_800_000_000);
        let [old, new] = [now; 2].map(TestCa::new);
        let clock = Arc::new(ManualClock::at(now));
        let node = NodeIdentity::in_memory(clock, old.issue(5, NodeRole::Worker)).unwrap();
        let both = format!("Rotation 1\n{}{}", new.root_pem, old.root_pem);
        node.set_trust(&both).await.unwrap();
        assert_eq!(node.current().issuer, Issuer::of(&old.root_pem).unwrap());
        assert_ne!(node.current().issuer, Issuer::of(&both).unwrap());

        node.replace(new.issue(5, NodeRole::Worker)).unwrap();
        assert_eq!(node.current().issuer, Issuer::of(&both).unwrap());
        assert_eq!(node.current().material.trust_pem, both);
    }
}
