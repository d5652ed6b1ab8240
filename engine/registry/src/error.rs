//! Errors of requests to registries.

use std::time::Duration;

use http::StatusCode;
use rustls::{AlertDescription, InvalidMessage};
use serde::Deserialize;
use shoal_image::Digest;
use shoal_kit::call_format::FormatError;
use shoal_kit::tls::trust::{self, Refusal, tls_error};
use shoal_proto::error::{ErrorKind, Failure, chain};

use crate::endpoint::{Endpoint, Role};

/// Maximum size in bytes of an error document.
const LONGEST_ERROR: usize = 64 << 10;

/// Maximum length of a registry's error message that users see.
const LONGEST_MESSAGE: usize = 500;

/// Error of a request to a registry or its token service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    #[error("cannot reach the registry {host}: {cause}")]
    Unreachable { host: String, cause: String },
    /// The TLS handshake has failed. Another attempt does not help.
    #[error("cannot use the registry {host}: {reason}")]
    Untrusted { host: String, reason: String },
    #[error("the connection to the registry {host} has broken: {cause}")]
    Broken { host: String, cause: String },
    /// The registry has refused the request.
    #[error("{message}")]
    Refused {
        status: StatusCode,
        message: String,
        /// Time after which the registry wants the next request.
        retry_after: Option<Duration>,
    },
    /// The registry has begun an upload, and then has not known it or has refused its bytes. A new one may work.
    #[error("cannot upload {digest}: {message}")]
    UploadLost { digest: Digest, message: String },
    #[error("the registry {0} has stopped answering")]
    Silent(String),
    #[error(
        "{0} has not confirmed that it has stored the manifest: a proxy may answer in place of the registry"
    )]
    Unconfirmed(String),
    #[error(
        "{0} has sent a web page in place of a list: check the registry's address, and whether a proxy answers for it"
    )]
    WebPage(String),
    #[error("the registry's answer has more than {0} bytes")]
    TooLong(usize),
    #[error("the token service has sent an invalid answer")]
    BadToken,
    /// The URL of the token service is invalid, or does not protect the password.
    #[error(
        "refusing to authenticate at {0:?}: the registry has named a token service without TLS. If \
         the registry may lack TLS, add it to insecure-registries"
    )]
    Realm(String),
    #[error("the registry has answered with an invalid redirect")]
    Redirect,
    #[error(
        "the registry has redirected to {0} without TLS. If the registry may lack TLS, add it to \
         insecure-registries"
    )]
    PlainRedirect(String),
    /// Another node has answered in a format that this one cannot read.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// A packed layer that this node does not keep cannot be loaded again.
    #[error("{0}")]
    Lost(Failure),
    #[error("{0}")]
    Content(Failure),
}

impl RegistryError {
    pub(crate) fn unreachable(host: &str, error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::Silent(host.to_owned());
        }
        let is_new = error.is_connect() || error.is_builder();
        let host = host.to_owned();
        // The URL may contain a signature.
        let cause = chain(&error.without_url());
        if is_new {
            Self::Unreachable { host, cause }
        } else {
            Self::Broken { host, cause }
        }
    }

    /// Returns the error of a request to the server `host` that has got no answer. The server may be the token
    /// service of `registry`.
    pub(crate) fn unanswered(registry: &Endpoint, host: &str, error: reqwest::Error) -> Self {
        let refusal = tls_error(&error).and_then(|error| explain(registry, host, error));
        if let Some(reason) = refusal {
            let host = host.to_owned();
            return Self::Untrusted { host, reason };
        }
        let url = error.url().filter(|_| error.is_connect());
        let Some(proxy) = url.and_then(|url| registry.proxy_for(url)) else {
            return Self::unreachable(host, error);
        };
        let cause = format!(
            "no connection through the daemon's proxy {proxy} (add the registry to no-proxy if it needs none): {}",
            // The library does not tell the status of the refusal.
            chain(&error.without_url()).replace(
                "tunnel error: unsuccessful",
                "the proxy has refused CONNECT, and its log may say why"
            )
        );
        let host = host.to_owned();
        Self::Unreachable { host, cause }
    }

    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Returns the time after which the registry wants the next request.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Returns whether no registry has answered.
    pub(crate) fn is_silence(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. } | Self::Untrusted { .. } | Self::Silent(_)
        )
    }

    /// Returns whether the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::Broken { .. }
            | Self::UploadLost { .. }
            | Self::Silent(_) => true,
            Self::Refused { status, .. } => {
                *status == StatusCode::TOO_MANY_REQUESTS
                    || *status == StatusCode::REQUEST_TIMEOUT
                    || status.is_server_error() && *status != StatusCode::INSUFFICIENT_STORAGE
            }
            _ => false,
        }
    }

    pub(crate) fn into_failure(self) -> Failure {
        let kind = match &self {
            Self::Content(failure) | Self::Lost(failure) => return failure.clone(),
            Self::Refused { status, .. } => match *status {
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ErrorKind::PermissionDenied,
                StatusCode::NOT_FOUND => ErrorKind::NotFound,
                _ => ErrorKind::Internal,
            },
            _ => ErrorKind::Internal,
        };
        Failure::new(kind, self.to_string())
    }
}

/// Turns the status 404 into `None`.
pub(crate) fn unless_missing<T>(
    answer: Result<T, RegistryError>,
) -> Result<Option<T>, RegistryError> {
    match answer {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Explains an error of TLS in words, with a remedy. Returns `None` for other errors than those of an
/// administrator.
fn explain(endpoint: &Endpoint, host: &str, error: &rustls::Error) -> Option<String> {
    let registry = endpoint.host();
    let folder = format!("/etc/docker/certs.d/{registry}");
    match error {
        // Nodes never speak plain HTTP, but dockerd has their port while it is in a swarm.
        rustls::Error::InvalidMessage(_) if matches!(endpoint.role, Role::Peer) => {
            Some("another program holds this port of the node: see `shoal doctor`".to_owned())
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(format!(
            "it speaks plain HTTP instead of TLS. If everybody on the network may read and change the \
             images, add {registry:?} to insecure-registries"
        )),
        rustls::Error::InvalidCertificate(why) => Some(match trust::refusal(why, host) {
            Refusal::UnknownAuthority => format!(
                "no authority that this machine trusts has signed its certificate. Copy the authority's \
                 certificate to {folder}/ca.crt. RSA keys need 2048 bits"
            ),
            Refusal::Other(reason) => format!("its certificate {reason}"),
        }),
        rustls::Error::AlertReceived(
            alert @ (AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::UnknownCA),
        ) => Some(format!(
            "it does not accept this client without a valid certificate ({alert:?}). Copy one to \
             {folder}/client.cert, and its private key to {folder}/client.key"
        )),
        rustls::Error::AlertReceived(AlertDescription::HandshakeFailure) => Some(format!(
            "it has refused the TLS handshake. It may demand a client certificate in {folder}, or offer none of \
             the ciphers AES-GCM and ChaCha20 with the curves X25519, P-256 and P-384"
        )),
        _ => None,
    }
}

impl From<Failure> for RegistryError {
    fn from(failure: Failure) -> Self {
        Self::Content(failure)
    }
}

/// The error document of the OCI distribution specification.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Document {
    errors: Vec<Entry>,
    /// Message in the errors of token services and proxies.
    #[serde(alias = "message", alias = "error")]
    details: serde_json::Value,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Entry {
    code: String,
    message: String,
}

/// Reads the error of a registry that has refused a request.
pub(crate) async fn read_error(registry: &Endpoint, response: reqwest::Response) -> RegistryError {
    let status = response.status();
    // With TLS, a proxy cannot answer in the place of the registry.
    let url = Some(response.url()).filter(|url| url.scheme() == "http");
    let proxy = url.and_then(|url| registry.proxy_for(url));
    let retry_after = retry_after(response.headers());
    let bytes = crate::client::read_whole(response, LONGEST_ERROR).await;
    RegistryError::Refused {
        status,
        message: message(status, &bytes.unwrap_or_default(), proxy.as_deref()),
        retry_after,
    }
}

/// Returns the time in the header `Retry-After`, which has a number of seconds or a date.
fn retry_after(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers
        .get(http::header::RETRY_AFTER)?
        .to_str()
        .ok()?
        .trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = httpdate::parse_http_date(text).ok()?;
    // The clock of this node may be wrong, so the time of the answer counts.
    let now = headers.get(http::header::DATE)?.to_str().ok()?;
    date.duration_since(httpdate::parse_http_date(now).ok()?)
        .ok()
}

/// Returns the messages of an error document in the form that Docker shows, such as `manifest
/// unknown: manifest unknown`.
fn message(status: StatusCode, bytes: &[u8], proxy: Option<&str>) -> String {
    let document: Document = serde_json::from_slice(bytes).unwrap_or_default();
    let entries = document.errors.iter().map(|entry| {
        let code = entry.code.to_lowercase().replace('_', " ");
        if entry.message.is_empty() || code.is_empty() {
            code + &entry.message
        } else {
            format!("{code}: {}", entry.message)
        }
    });
    let mut text = entries.collect::<Vec<_>>().join(", ");
    if text.is_empty() {
        text = document.details.as_str().unwrap_or_default().to_owned();
    }
    // Gateways explain in plain text why they block an image.
    if text.is_empty()
        && status == StatusCode::FORBIDDEN
        && let Ok(plain) = std::str::from_utf8(bytes.trim_ascii())
        && plain.starts_with(char::is_alphabetic)
    {
        text = format!("{status}: {plain}");
    }
    let text: String = text
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .take(LONGEST_MESSAGE)
        .collect();
    if text.is_empty() && status == StatusCode::TOO_MANY_REQUESTS {
        "too many requests: the registry limits the number of pulls; log in, or try again later"
            .to_owned()
    } else if text.is_empty() {
        let proxy = proxy.map_or_else(String::new, |name| format!(" or the daemon's proxy {name}"));
        format!("the registry{proxy} has answered with the status {status}")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_a_number_or_a_date() {
        let pause = |text: &str| {
            let value = |text| http::HeaderValue::from_str(text).expect("value");
            let date = value("Wed, 21 Oct 2015 07:28:00 GMT");
            let headers = [
                (http::header::RETRY_AFTER, value(text)),
                (http::header::DATE, date),
            ];
            retry_after(&headers.into_iter().collect())
        };
        assert_eq!(pause("7"), Some(Duration::from_secs(7)));
        for (date, expected) in [
            ("Wed, 21 Oct 2015 07:29:40 GMT", Some(100)),
            ("Wed, 21 Oct 2015 07:00:00 GMT", None),
        ] {
            assert_eq!(pause(date), expected.map(Duration::from_secs), "{date}");
        }
        assert_eq!(pause("soon"), None);
    }

    #[test]
    fn errors_are_shown_as_docker_shows_them() {
        let status = StatusCode::NOT_FOUND;
        for (body, expected) in [
            (
                r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown","detail":{}}]}"#,
                "manifest unknown: manifest unknown",
            ),
            (r#"{"errors":[{"code":"DENIED"}]}"#, "denied"),
            (
                r#"{"details":"incorrect username or password"}"#,
                "incorrect username or password",
            ),
            (r#"{"errors":[{"message":"blocked"}]}"#, "blocked"),
            (r#"{"message":"slow\ndown"}"#, "slow down"),
            (
                "<html>",
                "the registry has answered with the status 404 Not Found",
            ),
            (
                "",
                "the registry has answered with the status 404 Not Found",
            ),
        ] {
            assert_eq!(message(status, body.as_bytes(), None), expected, "{body}");
        }
        assert_eq!(
            message(StatusCode::FORBIDDEN, b"in quarantine\n", None),
            "403 Forbidden: in quarantine"
        );
        assert_eq!(
            message(StatusCode::FORBIDDEN, b"<html>", Some("proxy.test:3128")),
            "the registry or the daemon's proxy proxy.test:3128 has answered with the status 403 Forbidden"
        );
    }
}
