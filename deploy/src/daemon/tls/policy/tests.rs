use std::time::Duration;

use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use shoal_kit::clock::{Clock as _, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::generate_request;
use shoal_kit::tls::{provider, trust};
use shoal_manager::ca::{Request, users};
use shoal_proto::object::UserSpec;
use shoal_proto::time::Timestamp;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::daemon::tls::tests::{authority, issue as issue_operator};

type Identity = Arc<SingleCertAndKey>;

const HOST: &str = "192.0.2.1";

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

fn identity(certificate: &str, key: &str) -> Identity {
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    shoal_kit::tls::identity(vec![der(certificate)], key).unwrap()
}

fn signer() -> UserSigner {
    let now = SystemClock.now();
    let entropy = Entropy::from_system();
    let ca = users::create_authority(now, &entropy).unwrap();
    UserSigner { ca, now, entropy }
}

fn user(signer: &UserSigner) -> (Identity, TlsClient) {
    let name = "ann".to_owned();
    let spec = UserSpec {
        name: name.clone(),
        ..UserSpec::default()
    };
    let (key, request) = generate_request().unwrap();
    let request = Request::parse(&request).unwrap();

    let issued = signer
        .user(spec, &request, Duration::from_secs(600))
        .unwrap();
    let digest = issued.user.certificate_digest;
    (
        identity(&issued.certificate_pem, &key),
        TlsClient::User { name, digest },
    )
}

struct Server {
    policy: Policy,
    signer: Option<UserSigner>,
    /// The authority that clients trust.
    trusted: CertificateDer<'static>,
}

impl Server {
    fn for_users(signer: &UserSigner) -> Self {
        Self {
            policy: Policy::for_users(Some("198.51.100.7".to_owned()), NodeCell::default()),
            signer: Some(signer.clone()),
            trusted: der(&signer.ca.certificate_pem),
        }
    }

    /// Returns the client as the API sees it, or the errors of both sides.
    async fn accept(
        &self,
        host: &'static str,
        shown: Option<&Identity>,
    ) -> Result<TlsClient, String> {
        let client = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(trust::verifier(vec![self.trusted.clone()]).unwrap());
        let client = match shown.cloned() {
            Some(identity) => client.with_client_cert_resolver(identity),
            None => client.with_no_client_auth(),
        };
        let server = self
            .policy
            .config_with(self.signer.clone(), &[HOST.parse().unwrap()]);

        let (near, far) = tokio::io::duplex(64 << 10);
        let accepting = TlsAcceptor::from(server.unwrap()).accept(far);
        let connecting =
            TlsConnector::from(Arc::new(client)).connect(host.try_into().unwrap(), near);
        let (accepted, connected) = tokio::join!(accepting, connecting);

        let stream = accepted.map_err(|error| format!("{error:?}, {:?}", connected.err()))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap();
        Ok(self.policy.client(chain).unwrap())
    }

    async fn assert_refuses(&self, host: &'static str, shown: Option<&Identity>, reason: &str) {
        let errors = self.accept(host, shown).await.unwrap_err();
        assert!(errors.contains(reason), "{reason}: {errors}");
    }
}

#[tokio::test]
async fn users_reach_a_manager_by_its_addresses_and_by_any_name() {
    let signer = signer();
    let (ann, client) = user(&signer);
    let mut server = Server::for_users(&signer);

    for host in [HOST, "198.51.100.7", "prod.example"] {
        assert_eq!(server.accept(host, Some(&ann)).await, Ok(client.clone()));
    }
    server
        .assert_refuses("192.0.2.2", Some(&ann), "NotValidForName")
        .await;

    server.signer = None;
    server
        .assert_refuses(HOST, Some(&ann), "AccessDenied")
        .await;
}

#[tokio::test]
async fn the_listener_for_users_refuses_all_other_clients() {
    let ours = signer();
    let server = Server::for_users(&ours);
    let earlier = UserSigner {
        now: Timestamp::from_seconds(1_500_000_000),
        ..ours.clone()
    };
    let (certificate, key) = issue_operator(&authority().0);
    let of_server = issue(&ours, vec![HOST.to_owned()]).unwrap();

    server.assert_refuses(HOST, None, "NoCertificates").await;
    for (shown, reason) in [
        (user(&signer()).0, "BadSignature"),
        (user(&earlier).0, "Expired"),
        (identity(&certificate, &key), "UnknownIssuer"),
        (Arc::new(of_server.into()), "InvalidPurpose"),
    ] {
        server.assert_refuses(HOST, Some(&shown), reason).await;
    }
}

#[tokio::test]
async fn a_user_cannot_pose_as_a_manager() {
    let signer = signer();
    let mut server = Server::for_users(&signer);
    server.policy.kind = Kind::Verifying {
        identity: user(&signer).0,
        operators: trust::client_verifier(vec![server.trusted.clone()]).unwrap(),
    };

    server.assert_refuses("ann", None, "InvalidPurpose").await;
}

#[tokio::test]
async fn a_user_is_no_operator_even_if_tlscacert_has_its_authority() {
    let signer = signer();
    let (ann, client) = user(&signer);
    let (issuer, pem) = authority();
    let (certificate, key) = issue_operator(&issuer);
    let operator = identity(&certificate, &key);

    let mut server = Server::for_users(&signer);
    server.policy.kind = Kind::Verifying {
        identity: identity(&certificate, &key),
        operators: trust::client_verifier(vec![der(&pem), server.trusted]).unwrap(),
    };
    server.trusted = der(&pem);
    assert_eq!(server.accept("localhost", Some(&ann)).await, Ok(client));

    for signer in [Some(signer), None] {
        server.signer = signer;
        let accepted = server.accept("localhost", Some(&operator)).await;
        assert!(matches!(accepted, Ok(TlsClient::Operator { .. })));
    }
    server
        .assert_refuses("localhost", Some(&ann), "UnknownIssuer")
        .await;
}
