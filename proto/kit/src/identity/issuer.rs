//! The authority that issued a node's certificate, as `docker node inspect` shows it.

use super::{IdentityError, Material, certificates};

/// Subject and public key of a certificate authority, each in DER format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Issuer {
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
}

impl Material {
    /// Returns the first trusted root, which issues the certificates of a cluster.
    ///
    /// # Errors
    /// The trusted roots are not certificates.
    pub fn issuer(&self) -> Result<Issuer, IdentityError> {
        let roots = certificates(&self.trust_pem, "trust bundle")?;
        let Some(root) = roots.first() else {
            return Ok(Issuer::default());
        };
        let (_, certificate) =
            x509_parser::parse_x509_certificate(root).map_err(|error| IdentityError::Subject {
                reason: error.to_string(),
            })?;
        Ok(Issuer {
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
    use crate::test_ca::TestCa;

    #[test]
    fn the_issuer_of_a_certificate_is_its_root() {
        let ca = TestCa::new(Timestamp::from_seconds(1_800_000_000));
        let material = ca.issue(5, NodeRole::Worker);
        let issuer = material.issuer().unwrap();
        let chain = certificates(&material.chain_pem, "certificate chain").unwrap();
        let (_, leaf) = x509_parser::parse_x509_certificate(&chain[0]).unwrap();
        assert_eq!(leaf.issuer().as_raw(), issuer.subject);
        let key = x509_parser::parse_x509_certificate(
            &certificates(&material.trust_pem, "trust bundle").unwrap()[0],
        )
        .map(|(_, root)| root.public_key().raw.to_vec());
        assert_eq!(key.unwrap(), issuer.public_key);
    }
}
