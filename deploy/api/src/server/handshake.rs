//! The TLS handshake with a client, and what the client and the operator learn if it fails.

use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::access::{Caller, Peer};

/// Time after which a silent client loses its place among the connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Answer to a request without TLS. Its first sentence is dockerd's.
const NOT_TLS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server. \
    With docker or shoal, use --tlsverify.\n";

/// Decides which clients a TLS listener accepts. The daemon implements it.
pub trait TlsPolicy: Debug + Send + Sync {
    /// Returns the configuration for a connection to the address `local`. `None` closes the connection.
    fn config(&self, local: IpAddr) -> Option<Arc<ServerConfig>>;

    /// Classifies the chain that a handshake has verified, which is empty if the client showed no certificate.
    /// `None` closes the connection.
    fn client(&self, chain: &[CertificateDer<'_>]) -> Option<TlsClient>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsClient {
    /// A client of a listener that needs no certificate. It has all rights.
    Anonymous,
    /// A certificate from the operator's own authority. It has all rights.
    Operator { common_name: String },
    /// A certificate from the users' CA. `digest` has the form of `User::certificate_digest`.
    User { name: String, digest: String },
}

/// Completes the handshake. Logs why a client was refused, unless it has only disconnected, as probes do.
pub(super) async fn accept(
    stream: TcpStream,
    policy: &dyn TlsPolicy,
) -> Option<(TlsStream<TcpStream>, Peer)> {
    let local = stream.local_addr().ok()?.ip().to_canonical();
    let acceptor = TlsAcceptor::from(policy.config(local)?);
    let client = stream.peer_addr().ok()?;
    let shaken = timeout(HANDSHAKE_TIMEOUT, shake(stream, &acceptor))
        .await
        .ok()?;
    if let Err(error) = &shaken
        && error.kind() == io::ErrorKind::InvalidData
    {
        tracing::warn!(%client, %error, "the TLS handshake with a client of the API failed");
    }

    let stream = shaken.ok()?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = match policy.client(chain)? {
        TlsClient::Anonymous => Peer::Known(Caller::Tcp),
        TlsClient::Operator { common_name } => Peer::Known(Caller::Operator { common_name }),
        TlsClient::User { name, digest } => Peer::user(&name, &digest),
    };
    Some((stream, peer))
}

async fn shake(mut stream: TcpStream, acceptor: &TlsAcceptor) -> io::Result<TlsStream<TcpStream>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if !first[0].is_ascii_uppercase() {
        return acceptor.accept(stream).await;
    }
    stream.write_all(NOT_TLS).await?;
    stream.shutdown().await?;
    // Closing with an unread request would reset the connection, and the client might miss the answer.
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    let reason = "the client speaks HTTP without TLS";
    Err(io::Error::new(io::ErrorKind::InvalidData, reason))
}
