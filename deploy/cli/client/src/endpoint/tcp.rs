//! TCP addresses of daemons.

use tokio::net::TcpStream;

/// Host and port, as in a URL: an IPv6 address has brackets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    host: String,
    port: u16,
    /// Path at which a proxy offers the API. Empty, or begins with a slash.
    pub(super) base_path: String,
}

impl Address {
    /// Parses `[host][:port][/path]`. Returns `None` for an invalid address.
    pub(super) fn parse(text: &str, default_port: u16) -> Option<Self> {
        let text = text.trim_end_matches('/');
        let (text, base_path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let is_bare = text.ends_with(']') || !text.contains(':');
        let (host, port) = match is_bare {
            true => (text, default_port),
            false => {
                let (host, port) = text.rsplit_once(':')?;
                (host, port.parse().ok()?)
            }
        };
        let host = if host.is_empty() { "localhost" } else { host };
        Some(Self {
            host: host.to_owned(),
            port,
            base_path: base_path.to_owned(),
        })
    }

    /// Returns the host without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(super) async fn connect(&self) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect((self.host(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}:{}", self.host, self.port)
    }
}
