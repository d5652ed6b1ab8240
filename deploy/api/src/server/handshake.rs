//! The TLS handshake with a client, and what the client and the operator learn if it fails.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Time after which a silent client loses its place among the connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Answer to a request without TLS. Its first sentence is dockerd's.
const NOT_TLS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server. \
    With docker or shoal, use --tlsverify.\n";

/// Completes the handshake. Logs why a client was refused, unless it has only disconnected, as probes do.
pub(super) async fn accept(
    stream: TcpStream,
    acceptor: &TlsAcceptor,
) -> Option<TlsStream<TcpStream>> {
    let client = stream.peer_addr().ok()?;
    let shaken = timeout(HANDSHAKE_TIMEOUT, shake(stream, acceptor))
        .await
        .ok()?;
    if let Err(error) = &shaken
        && error.kind() == io::ErrorKind::InvalidData
    {
        tracing::warn!(%client, %error, "the TLS handshake with a client of the API failed");
    }
    shaken.ok()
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
