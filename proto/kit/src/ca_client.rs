//! The client of the CA: joins a cluster with a token, and renews the certificate of a node.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::level::LEVEL;
use shoal_proto::spec::{AddressPools, Availability, NodeRole};
use shoal_proto::time::Timestamp;
use shoal_proto::wire::ca_client::CaClient;
use shoal_proto::wire::{CallBack, IssueCertificateRequest};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use crate::backoff::Backoff;
use crate::call_format::CallFormat;
use crate::clock::Clock;
use crate::entropy::Entropy;
use crate::identity::{
    CertificateSubject, IdentityError, Material, NodeIdentity, certificates, generate_request,
    request_for_key,
};
use crate::join_token::JoinToken;
use crate::tls::{self, DialError, DialOptions, TrustError};
use crate::transport::Transport;

/// Status details with which a manager reports that a join token was rotated.
pub const TOKEN_ROTATED: &[u8] = b"token-rotated";
/// Status details with which a manager reports an unknown join token.
pub const TOKEN_UNKNOWN: &[u8] = b"token-unknown";
/// Status details with which a manager reports that the caller's node was removed from the cluster.
pub const NODE_REMOVED: &[u8] = b"node-removed";
/// Status details with which a manager reports that another machine has the caller's identity, and keeps it.
pub const NODE_TWIN: &[u8] = b"node-twin";

/// The reason why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The token belongs to another cluster than the manager.
    #[error(
        "the join token belongs to another cluster, or to a root certificate that was rotated: its fingerprint is \
         not that of the manager at {addr}. Shoal nodes can't join clusters of Docker's Swarm"
    )]
    OtherCluster { addr: String },
    #[error(
        "the join token was rotated or removed: ask a manager for a current one with `swarm join-token`"
    )]
    TokenRotated,
    /// The token names the right cluster, but was never valid there.
    #[error("the join token is wrong: this cluster has never issued it")]
    TokenUnknown,
    #[error("this node was removed from the cluster: it has to leave and join again")]
    NodeRemoved,
    #[error("cannot reach any manager: {}", tried.join("; "))]
    Unreachable {
        /// Each address with the reason of the failure.
        tried: Vec<String>,
    },
    #[error("the manager at {addr} refused: {message}")]
    Refused { addr: String, message: String },
    #[error("the response of the manager is unusable")]
    Answer(#[source] IdentityError),
    /// The key could not be created, or the new identity could not be stored.
    #[error("cannot create or store the identity of this node")]
    Identity(#[source] IdentityError),
}

impl CaError {
    /// Returns whether another attempt with the same arguments would fail, too.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Unreachable { .. })
    }
}

#[derive(Debug, Clone)]
pub struct JoinRequest {
    /// Join token, which also determines the role.
    pub token: JoinToken,
    /// Addresses of managers in the form `host:port`, tried in order.
    pub remotes: Vec<String>,
    /// Initial availability of the new node.
    pub availability: Availability,
    /// Time limit for each manager.
    pub timeout: Duration,
    /// Highest level that the new node supports.
    pub level: u32,
}

/// The identity that a manager issued.
#[derive(Debug)]
pub struct Issued {
    /// Key and certificates, from which a [`NodeIdentity`] can be created.
    pub material: Material,
    pub subject: CertificateSubject,
    /// Address of the manager that issued the certificate.
    pub remote: String,
    /// UDP port of the cluster's overlay data path.
    pub data_path_port: u16,
    /// Address at which the manager has tried to call this node back; `None` if it has not.
    pub called_addr: Option<IpAddr>,
}

/// Requests the identity of a new node. Fails if the token is refused or no manager responds.
pub async fn join(request: &JoinRequest, clock: &Arc<dyn Clock>) -> Result<Issued, CaError> {
    join_over(&Transport::default(), request, None, clock).await
}

/// Works like [`join`], over the given transport.
pub async fn join_over(
    transport: &Transport,
    request: &JoinRequest,
    call_back: Option<CallBack>,
    clock: &Arc<dyn Clock>,
) -> Result<Issued, CaError> {
    let (key_pem, csr_pem) = generate_request().map_err(CaError::Identity)?;
    let message = IssueCertificateRequest {
        csr_pem,
        token: request.token.to_string(),
        availability: request.availability.into_str().to_owned(),
        last_certificate_pem: String::new(),
        level: request.level,
        call_back,
    };
    let mut tried = Vec::new();
    for addr in &request.remotes {
        let dialled = tls::connect_by_digest(
            transport,
            request.token.root_digest,
            Arc::clone(clock),
            addr,
            request.timeout,
        )
        .await;
        match dialled {
            Ok(channel) => match ask(channel, addr, message.clone(), request.timeout).await {
                Ok(answer) => return issued(key_pem, answer, addr),
                Err(CaError::Unreachable { tried: reasons }) => tried.extend(reasons),
                Err(error) => return Err(error),
            },
            Err(DialError::Untrusted {
                source: TrustError::TokenOfOtherCluster,
                ..
            }) => {
                return Err(CaError::OtherCluster { addr: addr.clone() });
            }
            Err(error) => tried.push(shoal_proto::error::chain(&error)),
        }
    }

    Err(CaError::Unreachable { tried })
}

/// Requests a new certificate with a new key for an existing node, and stores it. Returns the role
/// in the certificate, which is the role that the cluster currently demands. Fails if the node was
/// removed or no manager responds.
///
/// If the present certificate has run out, the node first gets one for the old key, which proves its
/// identity.
pub async fn renew(
    identity: &Arc<NodeIdentity>,
    remotes: &[String],
    timeout: Duration,
) -> Result<NodeRole, CaError> {
    let _renewing = identity.renewing.lock().await;
    if !identity.is_valid() && !Flaw::ExpiredWorker.is_planted() {
        let material = identity.current().material.clone();
        let message = IssueCertificateRequest {
            csr_pem: request_for_key(&material.key_pem).map_err(CaError::Identity)?,
            last_certificate_pem: material.chain_pem,
            ..IssueCertificateRequest::default()
        };
        exchange(identity, remotes, timeout, material.key_pem, message).await?;
    }

    let (key_pem, csr_pem) = generate_request().map_err(CaError::Identity)?;
    let message = IssueCertificateRequest {
        csr_pem,
        ..IssueCertificateRequest::default()
    };
    exchange(identity, remotes, timeout, key_pem, message).await
}

/// Sends a request to the managers, one after the other, and stores the first certificate.
async fn exchange(
    identity: &Arc<NodeIdentity>,
    remotes: &[String],
    timeout: Duration,
    key_pem: Zeroizing<String>,
    message: IssueCertificateRequest,
) -> Result<NodeRole, CaError> {
    let mut tried = Vec::new();
    for addr in remotes {
        let options = DialOptions {
            connect_timeout: timeout,
            ..DialOptions::default()
        };
        match tls::connect(identity, addr, options).await {
            Ok(channel) => match ask(channel, addr, message.clone(), timeout).await {
                Ok(answer) => {
                    let issued = issued(key_pem, answer, addr)?;
                    identity
                        .replace(issued.material)
                        .map_err(CaError::Identity)?;
                    return Ok(issued.subject.role);
                }
                Err(CaError::Unreachable { tried: reasons }) => tried.extend(reasons),
                Err(error) => return Err(error),
            },
            Err(error) => tried.push(shoal_proto::error::chain(&error)),
        }
    }

    Err(CaError::Unreachable { tried })
}

/// Longest time without a look at the clock. A timer alone would stand still while the machine sleeps.
const CLOCK_CHECK: Duration = Duration::from_secs(60);
/// Longest pause between two attempts to renew a certificate that has run out.
const EXPIRED_PAUSE: Duration = Duration::from_secs(30);
/// Time in which a manager renews a certificate that has run out from its own store.
const OWN_RENEWAL: Duration = Duration::from_secs(10);

/// Waits until the certificate has to be renewed.
async fn renewal_due(identity: &NodeIdentity, at: Timestamp) {
    if !identity.is_valid() && identity.role() == NodeRole::Manager {
        tokio::time::sleep(OWN_RENEWAL).await;
    }
    while identity.is_valid() {
        let left = at.since(identity.clock().now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(CLOCK_CHECK)).await;
    }
}

/// Renews the certificate regularly, at a random point between 50 and 80 % of its validity period.
/// Failed attempts are repeated with increasing delays. The attempts continue even if the node was
/// removed from the cluster, because only the user can make the node leave. The log gets each reason of
/// a failure once.
pub async fn keep_renewed(
    identity: Arc<NodeIdentity>,
    remotes: impl Fn() -> Vec<String> + Send,
    entropy: Entropy,
    stop: CancellationToken,
) {
    let mut generations = identity.generations();
    let mut backoff = Backoff::new(
        Duration::from_secs(1),
        Duration::from_secs(300),
        entropy.clone(),
    );
    let mut at = identity.renewal_time(&entropy);
    let mut problem = String::new();
    loop {
        generations.borrow_and_update();
        tokio::select! {
            () = stop.cancelled() => return,
            _ = generations.changed() => {
                at = identity.renewal_time(&entropy);
                backoff.reset();
                continue;
            }
            () = renewal_due(&identity, at) => {}
        }
        match renew(&identity, &remotes(), Duration::from_secs(5)).await {
            Ok(_) => {
                tracing::info!(node = %identity.node_id(), "certificate renewed");
                problem.clear();
                at = identity.renewal_time(&entropy);
                backoff.reset();
            }
            Err(error) => {
                let error = shoal_proto::error::chain(&error);
                if error != problem {
                    tracing::warn!(error, "cannot renew the certificate; trying again");
                    problem = error;
                }
                let subject = identity.current().subject.clone();
                let life_left = subject.not_after.since(identity.clock().now());
                let limit = if life_left.is_zero() {
                    EXPIRED_PAUSE
                } else {
                    (life_left / 4).max(Duration::from_millis(200))
                };
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(backoff.next_delay().min(limit)) => {}
                }
            }
        }
    }
}

struct Answer {
    chain_pem: String,
    trust_pem: String,
    data_path_port: u32,
    called_addr: Option<IpAddr>,
}

async fn ask(
    channel: Channel,
    addr: &str,
    message: IssueCertificateRequest,
    timeout: Duration,
) -> Result<Answer, CaError> {
    let mut client = CaClient::new(CallFormat::oldest(LEVEL).on(channel));
    let unreachable = |reason: String| CaError::Unreachable {
        tried: vec![format!("{addr}: {reason}")],
    };
    match tokio::time::timeout(timeout, client.issue_certificate(message)).await {
        Err(_) => Err(unreachable(format!(
            "no answer within {} ms",
            timeout.as_millis()
        ))),
        Ok(Err(status)) => Err(refusal(&status, addr, unreachable)),
        Ok(Ok(response)) => {
            let response = response.into_inner();
            Ok(Answer {
                chain_pem: response.certificate_chain_pem,
                trust_pem: response.root_pem,
                data_path_port: response.data_path_port,
                called_addr: response.called_addr.parse().ok(),
            })
        }
    }
}

fn refusal(status: &Status, addr: &str, unreachable: impl Fn(String) -> CaError) -> CaError {
    match status.details() {
        details if details == TOKEN_ROTATED => return CaError::TokenRotated,
        details if details == TOKEN_UNKNOWN => return CaError::TokenUnknown,
        details if details == NODE_REMOVED => return CaError::NodeRemoved,
        _ => {}
    }

    match status.code() {
        Code::InvalidArgument
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::FailedPrecondition => CaError::Refused {
            addr: addr.to_owned(),
            message: status.message().to_owned(),
        },
        _ => unreachable(status.message().to_owned()),
    }
}

fn issued(key_pem: Zeroizing<String>, answer: Answer, addr: &str) -> Result<Issued, CaError> {
    let chain = certificates(&answer.chain_pem, "certificate chain").map_err(CaError::Answer)?;
    let leaf = chain.first().ok_or(CaError::Answer(IdentityError::Empty {
        what: "certificate chain",
    }))?;
    let subject = CertificateSubject::parse(leaf).map_err(CaError::Answer)?;
    let material = Material {
        key_pem,
        chain_pem: answer.chain_pem,
        trust_pem: answer.trust_pem,
    };
    let default_port = AddressPools::default().data_path_port;
    let data_path_port = u16::try_from(answer.data_path_port)
        .ok()
        .filter(|port| *port != 0)
        .unwrap_or(default_port);
    Ok(Issued {
        material,
        subject,
        remote: addr.to_owned(),
        data_path_port,
        called_addr: answer.called_addr,
    })
}
