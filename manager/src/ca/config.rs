//! Turns a user's `CAConfig` into a root that is known to work.

use std::collections::HashSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use shoal_kit::identity::certificates;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::ClusterId;
use shoal_proto::object::{ExternalCa, Root, RootCa};
use shoal_proto::time::Timestamp;

use super::signer::EXTERNAL_LIMIT;
use super::{Signer, create_root};
use crate::inner::ManagerHandle;

const CERTIFICATE: &str = "CAConfig.SigningCACert";
const KEY: &str = "CAConfig.SigningCAKey";
const EXTERNAL: &str = "CAConfig.ExternalCAs";
/// Every handshake and every description of a node carries the roots.
const ROOT_LIMIT_BYTES: usize = 4 << 10;
const KEY_LIMIT_BYTES: usize = 32 << 10;

/// The wishes of a user for the root, as the API names them. Empty texts are absent.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct CaConfig {
    pub certificate_pem: String,
    pub key_pem: String,
    /// Each server with the root certificate for which it signs.
    pub external_cas: Vec<(ExternalCa, String)>,
    /// Whether the managers create a new root if no certificate is given.
    pub rotates: bool,
}

impl fmt::Debug for CaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaConfig").finish_non_exhaustive()
    }
}

fn invalid(member: &str, reason: &str) -> Failure {
    Failure::invalid(format!("invalid {member}: {reason}"))
}

fn only_certificate(member: &str, pem: &str) -> Result<CertificateDer<'static>, Failure> {
    match certificates(pem, "root certificate").as_deref() {
        Ok([der]) if der.len() <= ROOT_LIMIT_BYTES => Ok(der.clone()),
        _ => Err(invalid(
            member,
            "expected exactly one certificate of at most 4 KiB, in PEM format",
        )),
    }
}

/// Encodes a certificate anew. The user's file may also contain the key, which must not reach the workers.
fn normalized(member: &str, pem: &str) -> Result<String, Failure> {
    let der = only_certificate(member, pem)?;
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    Ok(format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        lines.join("\n")
    ))
}

/// Checks the properties of a root that TLS ignores, or would report without a useful reason.
fn check_root(root: &Root, now: Timestamp) -> Result<(), Failure> {
    let der = only_certificate(CERTIFICATE, &root.certificate_pem)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&der)
        .map_err(|error| invalid(CERTIFICATE, &error.to_string()))?;
    let may_sign = parsed
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    if !parsed.is_ca() || !may_sign {
        return Err(invalid(
            CERTIFICATE,
            "the certificate may not sign others: it needs CA:TRUE and keyCertSign",
        ));
    }
    let begin = Timestamp::from_seconds(parsed.validity().not_before.timestamp());
    let end = Timestamp::from_seconds(parsed.validity().not_after.timestamp());
    if !(begin..end).contains(&now) {
        return Err(invalid(
            CERTIFICATE,
            &format!("the certificate is valid only from {begin} to {end}"),
        ));
    }

    // The library that signs keeps one value of each attribute, and would name another issuer.
    let mut seen = HashSet::new();
    let is_plain = parsed
        .subject()
        .iter_attributes()
        .all(|one| seen.insert(one.attr_type().to_id_string()));
    if !is_plain && !root.key_pem.is_empty() {
        return Err(invalid(
            CERTIFICATE,
            "the subject repeats an attribute, which works only with an external CA",
        ));
    }
    if root.key_pem.is_empty() && root.external_cas.is_empty() {
        return Err(invalid(
            CERTIFICATE,
            "the root needs its key or an external CA",
        ));
    }
    if root.key_pem.len() > KEY_LIMIT_BYTES {
        return Err(invalid(KEY, "the key is longer than 32 KiB"));
    }
    if root.external_cas.len() > EXTERNAL_LIMIT {
        return Err(invalid(
            EXTERNAL,
            &format!("a root can have at most {EXTERNAL_LIMIT} servers"),
        ));
    }
    Ok(())
}

impl CaConfig {
    /// Returns the root of a new cluster.
    pub(super) async fn first_root(
        &self,
        signer: &Signer,
        cluster: ClusterId,
    ) -> Result<Root, Failure> {
        let mut config = self.clone();
        if let Some((_, certificate)) = self.external_cas.first()
            && self.certificate_pem.is_empty()
        {
            if certificate.is_empty() {
                return Err(invalid(
                    EXTERNAL,
                    "a new cluster needs the server's root (cacert=FILE). If your client drops it, create the \
                     cluster first, and run `swarm ca --rotate --ca-cert FILE --external-ca …`",
                ));
            }
            config.certificate_pem.clone_from(certificate);
        }

        let root = config.wanted(None, signer)?;
        if !config.certificate_pem.is_empty() {
            prove(&root, signer, cluster).await?;
        }
        Ok(root)
    }

    /// Returns the root that the cluster should have in the end. `present` is `None` for a new cluster.
    fn wanted(&self, present: Option<&RootCa>, signer: &Signer) -> Result<Root, Failure> {
        let known = present.map(RootCa::roots).unwrap_or_default();
        let find = |pem: &str| known.iter().find(|root| root.certificate_pem == pem);
        let mut root = if !self.certificate_pem.is_empty() {
            let certificate_pem = normalized(CERTIFICATE, &self.certificate_pem)?;
            find(&certificate_pem).cloned().unwrap_or(Root {
                certificate_pem,
                ..Root::default()
            })
        } else if !self.key_pem.is_empty() {
            return Err(invalid(KEY, "the key needs its certificate (--ca-cert)"));
        } else if let Some(present) = present.filter(|_| !self.rotates) {
            present.target()
        } else {
            create_root(signer.clock.now(), &signer.entropy)
                .map_err(|error| Failure::internal(&error))?
        };

        let mut servers = Vec::new();
        for (ca, pem) in &self.external_cas {
            let named = (!pem.is_empty())
                .then(|| normalized(EXTERNAL, pem))
                .transpose()?;
            match named.filter(|named| *named != root.certificate_pem) {
                None => servers.push(ca.clone()),
                // Clients send back the servers of the root that they replace.
                Some(other) if find(&other).is_some_and(|old| old.external_cas.contains(ca)) => {}
                Some(_) => {
                    return Err(invalid(
                        EXTERNAL,
                        &format!("{} is for another root than the wanted one", ca.url),
                    ));
                }
            }
        }

        // A certificate with servers and without a key makes the managers forget the key, as in Swarm.
        if !self.key_pem.is_empty() || !self.certificate_pem.is_empty() && !servers.is_empty() {
            root.key_pem.clone_from(&self.key_pem);
        }
        // A client that omits the servers must not leave a root without any means to sign.
        if !servers.is_empty() || !root.key_pem.is_empty() {
            root.external_cas = servers;
        }
        Ok(root)
    }
}

async fn prove(root: &Root, signer: &Signer, cluster: ClusterId) -> Result<(), Failure> {
    check_root(root, signer.clock.now())?;
    signer
        .try_out(root, cluster)
        .await
        .map_err(|error| invalid("CAConfig", &chain(&error)))
}

impl ManagerHandle {
    /// Returns the root for an `UpdateCluster` request; `None` if `config` changes nothing. Fails if the root does not
    /// sign a certificate on trial.
    pub async fn prepare_root(&self, config: &CaConfig) -> Result<Option<Box<Root>>, Failure> {
        let store = self.local();
        let present = store.cluster().map(|cluster| &cluster.root_ca);
        let root = config.wanted(present, &self.inner.signer)?;
        if present.is_some_and(|present| present.target() == root) {
            return Ok(None);
        }

        prove(
            &root,
            &self.inner.signer,
            self.inner.identity().cluster_id(),
        )
        .await?;
        Ok(Some(Box::new(root)))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SignatureAlgorithm};

    use super::*;
    use crate::ca::tests::signer;
    use crate::ca::with_tokens;

    fn own(algorithm: &'static SignatureAlgorithm, change: fn(&mut CertificateParams)) -> CaConfig {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        CaConfig {
            certificate_pem: params.self_signed(&key).unwrap().pem(),
            key_pem: key.serialize_pem(),
            ..CaConfig::default()
        }
    }

    fn ecdsa(change: fn(&mut CertificateParams)) -> CaConfig {
        own(&rcgen::PKCS_ECDSA_P384_SHA384, change)
    }

    fn server() -> ExternalCa {
        ExternalCa {
            url: "no URL".to_owned(),
            ..ExternalCa::default()
        }
    }

    #[tokio::test]
    async fn own_roots_work_and_publish_only_their_certificate() {
        for mut config in [ecdsa(|_| {}), own(&rcgen::PKCS_RSA_SHA256, |_| {})] {
            let certificate = config.certificate_pem.clone();
            config.certificate_pem =
                format!("{}{certificate}", config.key_pem).replace('\n', "\r\n");
            let root = config.first_root(&signer(), ClusterId::from_bits(1)).await;
            assert_eq!(root.unwrap().certificate_pem, certificate);
        }
    }

    #[tokio::test]
    async fn bad_roots_are_refused_with_their_reason() {
        let changed = |change: fn(&mut CaConfig)| {
            let mut config = ecdsa(|_| {});
            change(&mut config);
            config
        };
        for (config, reason) in [
            (ecdsa(|params| params.is_ca = IsCa::ExplicitNoCa), "CA:TRUE"),
            (
                ecdsa(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1)),
                "to 2020-01-01",
            ),
            (
                changed(|one| one.key_pem = ecdsa(|_| {}).key_pem),
                "does not belong",
            ),
            (
                changed(|one| one.key_pem = "key".into()),
                "without a password",
            ),
            (changed(|one| one.key_pem.clear()), "needs its key"),
            (
                changed(|one| one.certificate_pem.clear()),
                "needs its certificate",
            ),
            (
                changed(|one| one.certificate_pem = one.certificate_pem.repeat(2)),
                "exactly one",
            ),
            (
                changed(|one| one.external_cas.push((server(), String::new()))),
                "https://",
            ),
            (
                changed(|one| {
                    one.external_cas
                        .push((server(), ecdsa(|_| {}).certificate_pem))
                }),
                "another root",
            ),
        ] {
            let refusal = config
                .first_root(&signer(), ClusterId::from_bits(1))
                .await
                .unwrap_err();
            assert!(refusal.message.contains(reason), "{reason}: {refusal}");
        }
    }

    #[test]
    fn servers_stay_with_their_root() {
        let signer = signer();
        let root = Root {
            certificate_pem: ecdsa(|_| {}).certificate_pem,
            key_pem: String::new(),
            external_cas: vec![server()],
        };
        let present = with_tokens(root.clone(), &signer.entropy).unwrap();
        let wanted = |config: &CaConfig| config.wanted(Some(&present), &signer).unwrap();
        let mut config = CaConfig::default();
        assert_eq!(wanted(&config), root);

        config
            .external_cas
            .push((server(), root.certificate_pem.clone()));
        assert_eq!(wanted(&config), root);

        config.rotates = true;
        let new = wanted(&config);
        assert!(new.external_cas.is_empty() && !new.key_pem.is_empty());
    }
}
