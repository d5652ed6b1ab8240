//! The client of external CAs, which have the signing API of CFSSL.

use std::sync::Arc;

use http::{StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use shoal_kit::identity::role_name;
use shoal_kit::transport::Transport;
use shoal_proto::object::ExternalCa;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::{Grant, Request};

/// The members of a request that users may set.
const OPTIONS: [&str; 2] = ["profile", "label"];
const ANSWER_LIMIT_BYTES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum ExternalError {
    #[error("the URL must have the form https://HOST[:PORT]/PATH")]
    Url,
    #[error("unknown option {0:?}: the known ones are profile and label")]
    UnknownOption(String),
    #[error("cannot connect")]
    Connect(#[source] std::io::Error),
    #[error("TLS failed, for which the server needs a certificate from the root")]
    Tls(#[source] std::io::Error),
    #[error("the request failed")]
    Http(#[from] hyper::Error),
    #[error("cannot read the answer")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the server sent no certificate, but the status {status}: {message}")]
    Refused { status: StatusCode, message: String },
}

/// The parts of a URL.
struct Endpoint {
    name: ServerName<'static>,
    /// Host and port.
    addr: String,
    path: String,
}

impl Endpoint {
    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let host = uri.host().filter(|_| uri.scheme_str() == Some("https"))?;
        let addr = format!("{host}:{}", uri.port_u16().unwrap_or(443));
        // A user name or an invalid port would be dropped in silence.
        if ![host, addr.as_str()].contains(&uri.authority()?.as_str()) {
            return None;
        }

        Some(Self {
            name: host.trim_matches(['[', ']']).to_owned().try_into().ok()?,
            addr,
            path: uri.path_and_query()?.to_string(),
        })
    }
}

fn body(ca: &ExternalCa, request: &Request, grant: &Grant) -> Result<String, ExternalError> {
    let node = grant.node.to_string();
    let role = role_name(grant.role);
    let mut body = json!({
        "certificate_request": request.pem,
        "hosts": [role, node],
        "subject": {"CN": node, "names": [{"O": grant.cluster.to_string(), "OU": role}]},
    });
    for (name, value) in &ca.options {
        if !OPTIONS.contains(&name.as_str()) {
            return Err(ExternalError::UnknownOption(name.clone()));
        }
        body[name] = json!(value);
    }
    Ok(body.to_string())
}

/// Returns the certificate that the server has sent, in PEM format. The caller has to check it, and to limit the time.
pub(super) async fn sign(
    ca: &ExternalCa,
    transport: &Transport,
    tls: Arc<ClientConfig>,
    request: &Request,
    grant: &Grant,
) -> Result<String, ExternalError> {
    let endpoint = Endpoint::parse(&ca.url).ok_or(ExternalError::Url)?;
    let message = http::Request::post(endpoint.path)
        .header(header::HOST, endpoint.addr.as_str())
        .header(header::CONTENT_TYPE, "application/json")
        .body(body(ca, request, grant)?)
        .map_err(|_| ExternalError::Url)?;

    let stream = transport
        .connect(&endpoint.addr)
        .await
        .map_err(ExternalError::Connect)?;
    let stream = TlsConnector::from(tls)
        .connect(endpoint.name, stream)
        .await
        .map_err(ExternalError::Tls)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, String>(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));

    let response = sender.send_request(message).await?;
    let status = response.status();
    let answer = Limited::new(response.into_body(), ANSWER_LIMIT_BYTES)
        .collect()
        .await;
    certificate_in(status, &answer.map_err(ExternalError::Body)?.to_bytes())
}

fn certificate_in(status: StatusCode, answer: &[u8]) -> Result<String, ExternalError> {
    let answer = serde_json::from_slice::<Value>(answer).ok();
    let text = |path| Some(answer.as_ref()?.pointer(path)?.as_str()?.to_owned());
    let certificate = text("/result/certificate").filter(|_| status.is_success());
    certificate.ok_or_else(|| ExternalError::Refused {
        status,
        message: text("/errors/0/message")
            .unwrap_or_else(|| "check that the URL ends in /api/v1/cfssl/sign".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_https_urls_are_accepted() {
        let addr = |url| Endpoint::parse(url).map(|endpoint| endpoint.addr);
        assert_eq!(addr("https://localhost/sign").unwrap(), "localhost:443");
        assert_eq!(addr("https://[::1]:8888/sign").unwrap(), "[::1]:8888");
        for bad in [
            "",
            "localhost",
            "http://localhost/",
            "https://me@localhost/",
            "https://localhost:99999/",
        ] {
            assert_eq!(addr(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_refusal_has_the_reason_of_the_server() {
        let reason = |answer: &str| {
            certificate_in(StatusCode::BAD_REQUEST, answer.as_bytes())
                .unwrap_err()
                .to_string()
        };
        assert!(reason(r#"{"result":null,"errors":[{"message":"policy"}]}"#).ends_with("policy"));
        assert!(reason("<html>").contains("/api/v1/cfssl/sign"));
    }
}
