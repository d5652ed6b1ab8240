//! The certificates that the cluster signs itself. All keys are ECDSA on P-256.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyUsagePurpose, NameConstraints,
};
use shoal_proto::network::route::{KeyPair, LOCAL_DOMAINS, Private};
use shoal_proto::time::Timestamp;
use time::OffsetDateTime;

use crate::error::Error;
use crate::inspect::Facts;

/// The name by which proxies verify each other.
pub const HOP_NAME: &str = "hop.shoal.internal";

const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
/// Browsers refuse long lifetimes, even below a root that the user has added.
const LEAF_LIFETIME: Duration = Duration::from_hours(90 * 24);
/// A client whose clock is behind must accept a new certificate.
const CLOCK_SKEW: Duration = Duration::from_hours(1);

/// Makes the self-signed certificate that every proxy presents to the others, as server and as client.
pub fn hop(now: Timestamp) -> Result<KeyPair, Error> {
    // A node with a wrong clock must not lose its requests.
    let mut params = leaf_params(HOP_NAME, Timestamp::ZERO, now.after(CENTURY))?;
    params.distinguished_name.push(DnType::CommonName, HOP_NAME);
    params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ClientAuth);

    let key = rcgen::KeyPair::generate()?;
    Ok(pair(&params.self_signed(&key)?, &key))
}

/// Makes the CA for local names. Users add it to their browsers, so its key must be of no use for any other name.
pub fn authority(now: Timestamp) -> Result<KeyPair, Error> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = leaf_params(HOP_NAME, backdated(now), now.after(CENTURY))?;
    params.subject_alt_names.clear();

    // Browsers confuse roots that have the same name.
    let id = params.key_identifier(&key);
    let id = String::from_iter(id.iter().take(4).map(|byte| format!("{byte:02x}")));
    let name = format!("Shoal local CA {id}");
    params.distinguished_name.push(DnType::CommonName, name);

    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let domains = LOCAL_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned()));
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: domains.into(),
        // A kind of name that no constraint mentions would be permitted.
        excluded_subtrees: vec![
            GeneralSubtree::IpAddress(CidrSubnet::V4([0; 4], [0; 4])),
            GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])),
        ],
    });
    Ok(pair(&params.self_signed(&key)?, &key))
}

/// Signs a certificate for a local host, which may be a wildcard.
pub fn issue(authority: &KeyPair, host: &str, now: Timestamp) -> Result<(KeyPair, Facts), Error> {
    let facts = Facts {
        not_before: backdated(now),
        not_after: now.whole_seconds().after(LEAF_LIFETIME),
    };
    let mut params = leaf_params(host, facts.not_before, facts.not_after)?;
    params.use_authority_key_identifier_extension = true;

    let signing_key = rcgen::KeyPair::from_pem(&authority.key.0)?;
    let issuer = Issuer::from_ca_cert_pem(&authority.chain.0, signing_key)?;
    let key = rcgen::KeyPair::generate()?;
    Ok((pair(&params.signed_by(&key, &issuer)?, &key), facts))
}

fn backdated(now: Timestamp) -> Timestamp {
    let elapsed = now.whole_seconds().since(Timestamp::ZERO);
    Timestamp::ZERO.after(elapsed.saturating_sub(CLOCK_SKEW))
}

fn leaf_params(host: &str, from: Timestamp, until: Timestamp) -> Result<CertificateParams, Error> {
    let date = |time: Timestamp| OffsetDateTime::UNIX_EPOCH + time.since(Timestamp::ZERO);
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Shoal");
    params.not_before = date(from);
    params.not_after = date(until);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

fn pair(certificate: &rcgen::Certificate, key: &rcgen::KeyPair) -> KeyPair {
    KeyPair {
        chain: Private(certificate.pem()),
        key: Private(key.serialize_pem()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::RootCertStore;
    use rustls::client::verify_server_cert_signed_by_trust_anchor;
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
    use rustls_pki_types::UnixTime;

    use super::*;
    use crate::inspect::{certificates, inspect};

    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    fn roots(root: &KeyPair) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&root.chain.0));
        roots
    }

    fn unix(time: Timestamp) -> UnixTime {
        UnixTime::since_unix_epoch(time.since(Timestamp::ZERO))
    }

    fn verify(leaf: &KeyPair, root: &KeyPair, now: Timestamp) -> Result<(), rustls::Error> {
        let chain = certificates(&leaf.chain.0);
        let algorithms = default_provider().signature_verification_algorithms.all;
        let leaf = ParsedCertificate::try_from(&chain[0])?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots(root), &[], unix(now), algorithms)
    }

    #[test]
    fn the_local_ca_is_good_for_local_names_only() {
        let root = authority(NOW).unwrap();
        for host in ["localhost", "a.localhost", "*.shop.test", "a.b.internal"] {
            let (leaf, facts) = issue(&root, host, NOW).unwrap();
            assert_eq!(verify(&leaf, &root, NOW), Ok(()), "{host}");
            assert_eq!(inspect(&leaf, [host]), Ok(facts));
        }
        for host in ["example.com", "contest", "test.com", "192.0.2.1", "::1"] {
            let (leaf, _) = issue(&root, host, NOW).unwrap();
            let error = verify(&leaf, &root, NOW).unwrap_err();
            assert!(format!("{error:?}").contains("NameConstraint"), "{host}");
        }
    }

    #[test]
    fn clients_must_obey_the_constraints_and_accept_no_further_ca() {
        let chain = certificates(&authority(NOW).unwrap().chain.0);
        let (_, root) = x509_parser::parse_x509_certificate(&chain[0]).unwrap();
        assert!(root.name_constraints().unwrap().unwrap().critical);
        let basic = root.basic_constraints().unwrap().unwrap();
        assert_eq!(basic.value.path_len_constraint, Some(0));
    }

    #[test]
    fn the_hop_certificate_serves_both_ends_for_decades_and_only_in_its_cluster() {
        let own = hop(NOW).unwrap();
        let late = NOW.after(CENTURY / 2);
        assert!(inspect(&own, [HOP_NAME]).is_ok());
        assert_eq!(verify(&own, &own, late), Ok(()));
        assert!(verify(&hop(NOW).unwrap(), &own, NOW).is_err());

        let provider = Arc::new(default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots(&own).into(), provider);
        let clients = clients.build().unwrap();
        let chain = certificates(&own.chain.0);
        assert!(
            clients
                .verify_client_cert(&chain[0], &[], unix(late))
                .is_ok()
        );
    }
}
