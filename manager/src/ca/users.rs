//! The certificate authority of users. It signs their certificates, and those that managers show to them.
//!
//! ## Design notes
//! This authority is not the cluster's root. An operator may have given the root to `--tlscacert`, where an older
//! daemon would grant every user full rights. A rotation of the root also leaves the users alone.
//!
//! A certificate holds no rights. The store has the role beside the certificate's digest, so a removal needs no list
//! of revoked certificates, and the authority's key alone cannot make a user.

use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use shoal_kit::entropy::Entropy;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{Failure, chain};
use shoal_proto::object::{Root, User, UserCa, UserSpec};
use shoal_proto::time::Timestamp;

use super::{Authority, BACKDATE, CaError, Request, before, date, digest, named_root, serial};
use crate::inner::ManagerHandle;

/// Common name of the authority in every cluster.
pub const AUTHORITY_NAME: &str = "shoal-users-ca";

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const SHORTEST_LIFE: Duration = Duration::from_secs(1);
const LONGEST_LIFE: Duration = YEAR.saturating_mul(10);

/// A new user with the certificates for its context, in PEM format.
#[derive(Debug)]
pub struct IssuedUser {
    pub user: User,
    pub certificate_pem: String,
    pub authority_pem: String,
}

pub fn create_authority(now: Timestamp, entropy: &Entropy) -> Result<UserCa, CaError> {
    let root = named_root(AUTHORITY_NAME, now, entropy)?;

    Ok(UserCa {
        certificate_pem: root.certificate_pem,
        key_pem: root.key_pem,
    })
}

/// Signs certificates at one point in time.
#[derive(Debug, Clone)]
pub struct UserSigner {
    pub ca: UserCa,
    pub now: Timestamp,
    pub entropy: Entropy,
}

impl UserSigner {
    /// Issues a certificate that is valid only for a client.
    pub fn user(
        &self,
        spec: UserSpec,
        request: &Request,
        life: Duration,
    ) -> Result<IssuedUser, CaError> {
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = self.sign(params, &spec.name, &request.key, life)?;

        Ok(IssuedUser {
            user: User {
                spec,
                certificate_digest: digest(certificate.der()),
                sessions: Vec::new(),
                created_at: self.now,
                expires_at: self.now.after(life),
            },
            certificate_pem: certificate.pem(),
            authority_pem: self.ca.certificate_pem.clone(),
        })
    }

    /// Creates a key, and a certificate that is valid only for a server with these DNS names and IP addresses.
    pub fn server(
        &self,
        names: Vec<String>,
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), CaError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(CaError::Issue)?;
        let mut params = CertificateParams::new(names).map_err(CaError::Issue)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        // The certificate serves one handshake, so its life only has to cover a client's wrong clock.
        let certificate = self.sign(params, "shoal-manager", &key, BACKDATE)?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Ok((certificate.into(), key))
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        name: &str,
        key: &impl PublicKeyData,
        life: Duration,
    ) -> Result<rcgen::Certificate, CaError> {
        let authority = Authority::new(&Root {
            certificate_pem: self.ca.certificate_pem.clone(),
            key_pem: self.ca.key_pem.clone(),
            external_cas: Vec::new(),
        })?;

        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date(before(self.now, BACKDATE))?;
        params.not_after = date(self.now.after(life))?;
        params.serial_number = Some(serial(&self.entropy));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;

        params
            .signed_by(key, &authority.issuer)
            .map_err(CaError::Issue)
    }
}

impl ManagerHandle {
    /// Returns a signer with the authority in this manager's store; `None` before the first user is created.
    pub fn user_signer(&self) -> Option<UserSigner> {
        let ca = self.local().cluster()?.user_ca.clone()?;
        Some(self.signer_with(ca))
    }

    fn signer_with(&self, ca: UserCa) -> UserSigner {
        UserSigner {
            ca,
            now: self.now(),
            entropy: self.inner.options.entropy.clone(),
        }
    }

    /// Creates a user for the key of a certificate request. Without `life`, the user expires after a year.
    pub async fn create_user(
        &self,
        spec: UserSpec,
        request_pem: &str,
        life: Option<Duration>,
    ) -> Result<IssuedUser, Failure> {
        let life = life.unwrap_or(YEAR);
        if !(SHORTEST_LIFE..=LONGEST_LIFE).contains(&life) {
            return Err(Failure::invalid(
                "the TTL of a user must be between 1s and 87600h (ten years)",
            ));
        }
        let request =
            Request::parse(request_pem).map_err(|error| Failure::invalid(chain(&error)))?;

        self.read().await?;
        if let Some(signer) = self.user_signer() {
            return self.store_user(signer, spec, &request, life).await;
        }

        let first = create_authority(self.now(), &self.inner.options.entropy)
            .map_err(|error| Failure::internal(&error))?;
        let signer = self.signer_with(first.clone());
        let failure = match self.store_user(signer, spec.clone(), &request, life).await {
            Ok(issued) => return Ok(issued),
            Err(failure) => failure,
        };

        // Another request may have stored its authority first, so this user needs a certificate from that one.
        self.read().await?;
        match self.user_signer().filter(|signer| signer.ca != first) {
            Some(signer) => self.store_user(signer, spec, &request, life).await,
            None => Err(failure),
        }
    }

    async fn store_user(
        &self,
        signer: UserSigner,
        spec: UserSpec,
        request: &Request,
        life: Duration,
    ) -> Result<IssuedUser, Failure> {
        let issued = signer.user(spec, request, life);
        let issued = issued.map_err(|error| Failure::internal(&error))?;

        self.control(ControlRequest::CreateUser {
            user: Box::new(issued.user.clone()),
            ca: Box::new(signer.ca),
        })
        .await?;
        Ok(issued)
    }
}
