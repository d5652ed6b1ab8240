//! The ways to reach a daemon: a Unix socket, TCP, TLS and SSH. The rest of the client sees only
//! [`Endpoint`] and the [`Stream`] that it opens.

mod tcp;
pub mod tls;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

use crate::ssh::remote::Remote;
use crate::ssh::shell::Dial;

/// Connection to a daemon.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Address of a daemon, with everything that a connection needs.
#[derive(Debug, Clone)]
pub enum Endpoint {
    /// Path of a Unix socket.
    Unix(PathBuf),
    Tcp(tcp::Address),
    Tls(Box<tls::Server>),
    Ssh(Remote),
    /// A socket that root reaches through an open login.
    Shell(Dial),
}

impl Endpoint {
    /// Parses `unix:///path`, `tcp://host:port/path`, `http://host:port`, `ssh://user@host:port/path`,
    /// `[host][:port]` or an absolute path. With `tls`, a TCP address uses TLS. Other addresses ignore
    /// `tls`, as docker does.
    pub fn parse(text: &str, tls: Option<&tls::Settings>) -> anyhow::Result<Self> {
        let invalid = || {
            format!(
                "unable to parse docker host '{text}' (expected unix:///path, tcp://host:port or \
                 ssh://user@host)"
            )
        };

        if let Some(path) = text
            .strip_prefix("unix://")
            .or(text.starts_with('/').then_some(text))
            && !path.is_empty()
        {
            return Ok(Self::Unix(path.into()));
        }
        if let Some(rest) = text.strip_prefix("ssh://") {
            let remote = Remote::parse(rest)
                .map_err(|why| anyhow::anyhow!("invalid SSH address '{text}': {why}"))?;
            return Ok(Self::Ssh(remote));
        }

        let is_host = !(text.is_empty() || text.contains('/') || text.ends_with(".sock"));
        let address = text
            .strip_prefix("tcp://")
            .or_else(|| text.strip_prefix("http://"))
            .or(is_host.then_some(text))
            .with_context(invalid)?;
        match tls {
            None => {
                let address = tcp::Address::parse(address, 2375).with_context(invalid)?;
                Ok(Self::Tcp(address))
            }
            Some(settings) => {
                let address = tcp::Address::parse(address, 2376).with_context(invalid)?;
                Ok(Self::Tls(Box::new(tls::Server::new(address, settings)?)))
            }
        }
    }

    /// Opens a connection.
    pub async fn connect(&self) -> anyhow::Result<Box<dyn Stream>> {
        match self {
            Self::Unix(path) => match UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(self.unreachable(&error)),
            },
            Self::Tcp(address) => match address.connect().await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(self.unreachable(&error)),
            },
            Self::Tls(server) => {
                let stream = server.address.connect().await;
                let stream = stream.map_err(|error| self.unreachable(&error))?;
                match server.handshake(stream, tls::HANDSHAKE_LIMIT).await {
                    Ok(stream) => Ok(Box::new(stream)),
                    Err(error) => Err(self.explain(error.into())),
                }
            }
            Self::Ssh(remote) => Ok(Box::new(remote.connect().await?)),
            Self::Shell(dial) => Ok(Box::new(dial.connect().await?)),
        }
    }

    /// Names the person who uses this client, for the history of revisions. On a socket, the daemon sees only a number.
    pub(crate) fn author(&self) -> String {
        let named = |variable| std::env::var(variable).ok().filter(|name| !name.is_empty());
        let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(named);
        let user = user.unwrap_or_else(|| match rustix::process::getuid().as_raw() {
            0 => "root".to_owned(),
            number => number.to_string(),
        });
        let local = format!(
            "{user}@{}",
            rustix::system::uname().nodename().to_string_lossy()
        );
        match self {
            Self::Ssh(remote) => format!("{local} via {}", remote.login()),
            Self::Unix(_) | Self::Tcp(_) | Self::Tls(_) | Self::Shell(_) => local,
        }
    }

    /// Returns the value of the header `Host`.
    pub(crate) fn host_header(&self) -> String {
        match self {
            Self::Unix(_) | Self::Ssh(_) | Self::Shell(_) => "api.moby.localhost".to_owned(),
            Self::Tcp(address) => address.to_string(),
            Self::Tls(server) => server.address.to_string(),
        }
    }

    /// Returns the text that precedes the path of each request.
    pub(crate) fn base_path(&self) -> &str {
        match self {
            Self::Unix(_) | Self::Ssh(_) | Self::Shell(_) => "",
            Self::Tcp(address) => &address.base_path,
            Self::Tls(server) => &server.address.base_path,
        }
    }

    /// Adds the probable cause and a remedy to an error of a connection.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let failed = format!("error during connect: {self}");
        match self {
            Self::Tls(server) => match server.cause(&error) {
                Some(cause) => anyhow::anyhow!("{failed}: {cause}"),
                None => error.context(failed),
            },
            Self::Tcp(_) if error.downcast_ref().is_some_and(is_no_http) => anyhow::anyhow!(
                "{failed}: the answer is not HTTP. If the daemon expects TLS, use --tlsverify or set \
                 DOCKER_TLS_VERIFY=1"
            ),
            Self::Unix(_) | Self::Tcp(_) | Self::Ssh(_) | Self::Shell(_) => error.context(failed),
        }
    }

    fn unreachable(&self, error: &std::io::Error) -> anyhow::Error {
        if error.kind() == std::io::ErrorKind::PermissionDenied {
            return anyhow::anyhow!(
                "permission denied while trying to connect to the Shoal daemon at {self}: run as \
                 root, or as a member of the socket's group"
            );
        }
        anyhow::anyhow!(
            "Cannot connect to the Shoal daemon at {self}. Is the daemon running? ({error})\n\
             Start it with 'shoal daemon', or name another one with -H, SHOAL_HOST or DOCKER_HOST."
        )
    }
}

/// Returns whether the other side closed the connection instead of an answer, or sent something
/// other than HTTP. Servers do so that expect TLS.
fn is_no_http(error: &hyper::Error) -> bool {
    error.is_parse() || error.is_incomplete_message()
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => write!(formatter, "unix://{}", path.display()),
            Self::Tcp(_) | Self::Tls(_) => {
                write!(
                    formatter,
                    "tcp://{}{}",
                    self.host_header(),
                    self.base_path()
                )
            }
            Self::Ssh(remote) => write!(formatter, "ssh://{remote}"),
            Self::Shell(dial) => dial.fmt(formatter),
        }
    }
}

/// Sockets that are tried if the user names no daemon, in this order. The daemon listens on the
/// first one by default. The second one is the path at which containers mount the daemon's socket.
const DEFAULT_HOSTS: [&str; 2] = ["unix:///run/shoal/shoal.sock", "unix:///run/shoal.sock"];

/// Returns the first default socket that exists. If none exists, returns the first default socket,
/// which the error message then names.
pub fn default_host() -> String {
    let is_there = |host: &str| {
        host.strip_prefix("unix://")
            .is_some_and(|path| Path::new(path).exists())
    };
    let [first, ..] = DEFAULT_HOSTS;
    DEFAULT_HOSTS
        .into_iter()
        .find(|host| is_there(host))
        .unwrap_or(first)
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        Endpoint::parse(text, None).unwrap().to_string()
    }

    #[test]
    fn every_kind_of_address_is_understood() {
        for (text, expected) in [
            ("unix:///run/x.sock", "unix:///run/x.sock"),
            ("unix://x.sock", "unix://x.sock"),
            ("/run/x.sock", "unix:///run/x.sock"),
            ("tcp://10.0.0.1:2375/", "tcp://10.0.0.1:2375"),
            ("tcp://node:80/docker/", "tcp://node:80/docker"),
            ("tcp://node", "tcp://node:2375"),
            ("node", "tcp://node:2375"),
            (":2376", "tcp://localhost:2376"),
            ("tcp://", "tcp://localhost:2375"),
            ("node:2376", "tcp://node:2376"),
            ("tcp://[::1]", "tcp://[::1]:2375"),
            (
                "ssh://me@node:2222/run/x.sock",
                "ssh://me@node:2222/run/x.sock",
            ),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
        for text in ["", "x.sock", "ssh://", "foo://x", "tcp://a:b"] {
            assert!(Endpoint::parse(text, None).is_err(), "{text}");
        }
    }
}
