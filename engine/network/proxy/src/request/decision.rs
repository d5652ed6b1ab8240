//! Decides from the head of a request whether the proxy answers it, or which route gets it.

use std::borrow::Cow;
use std::net::IpAddr;
use std::ops::Deref;

use http::header::{HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, StatusCode};
use shoal_proto::network::route::{HTTPS_PORT, ProxyRecord, Route};

use super::matching::{Ambiguous, Sites};
use super::rewrite::FORWARDED_PROTO;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
const MAX_TOKEN_BYTES: usize = 256;

/// The connection on which a request has arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    /// Equals `address`, unless trusted proxies have named their client.
    pub(crate) visitor: IpAddr,
    pub(crate) has_tls: bool,
    /// Whether the client is a trusted proxy.
    pub(crate) is_trusted: bool,
    /// Whether the client is also believed about the host and the prefix of the visitor's URL.
    pub(crate) may_name_host: bool,
    /// The port of this proxy to which redirects to HTTPS lead.
    pub(crate) https_port: u16,
}

/// An answer of the proxy itself. Its text is sent as plain text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(StatusCode, &'static str),
    Challenge(String),
    Redirect(StatusCode, String),
}

const BAD_HOST: Reply = Reply::Text(
    StatusCode::BAD_REQUEST,
    "the request needs one valid host\n",
);
const BAD_PATH: Reply = Reply::Text(StatusCode::BAD_REQUEST, "the path is ambiguous\n");
pub(crate) const BAD_TARGET: Reply =
    Reply::Text(StatusCode::BAD_REQUEST, "the request needs a valid path\n");
const BAD_CODING: Reply = Reply::Text(
    StatusCode::NOT_IMPLEMENTED,
    "the only supported transfer coding is chunked\n",
);
const NO_TUNNELS: Reply = Reply::Text(StatusCode::NOT_IMPLEMENTED, "CONNECT is not supported\n");
const NO_ROUTE: Reply = Reply::Text(StatusCode::NOT_FOUND, "no route has this host and path\n");

/// Returns the route for a request, or the proxy's own answer.
pub(crate) fn decide<'a, T: Clone + Deref<Target: AsRef<Route>>>(
    head: &Parts,
    origin: Origin,
    sites: &'a Sites<T>,
    settings: &ProxyRecord,
) -> Result<&'a T, Reply> {
    let path = head.uri.path();
    check_form(head)?;
    let (host, port) = authority(head).and_then(split_authority).ok_or(BAD_HOST)?;
    let site = sites.find(&host).ok_or(NO_ROUTE)?;
    if site.uses_acme
        && let Some(thumbprint) = &settings.acme_thumbprint
        && let Some(token) = challenge_token(head)
    {
        return Err(Reply::Challenge(format!("{token}.{thumbprint}")));
    }

    let found = site.find(path).map_err(|Ambiguous| BAD_PATH)?;
    let value = found.or(site.redirect.as_ref()).ok_or(NO_ROUTE)?;
    let route: &Route = (**value).as_ref();
    let is_secure = is_secure(head, origin);
    let host = match found {
        Some(_) if is_secure || route.is_plain => return Ok(value),
        Some(_) => &*host,
        None => &route.host,
    };

    let site = match origin.https_port {
        _ if is_secure => format!("https://{host}{port}"),
        _ if route.is_plain => format!("http://{host}{port}"),
        own if own == HTTPS_PORT || origin.is_trusted => format!("https://{host}"),
        own => format!("https://{host}:{own}"),
    };
    Err(redirect(head, &site))
}

fn check_form(head: &Parts) -> Result<(), Reply> {
    if head.method == Method::CONNECT {
        return Err(NO_TUNNELS);
    }
    if !head.uri.path().starts_with('/') {
        return Err(BAD_TARGET);
    }

    // hyper removes only the last coding, so the task would take the others for the content.
    let mut codings = head.headers.get_all(TRANSFER_ENCODING).iter();
    match (codings.next(), codings.next()) {
        (None, _) => Ok(()),
        (Some(only), None) if only.as_bytes().eq_ignore_ascii_case(b"chunked") => Ok(()),
        _ => Err(BAD_CODING),
    }
}

/// Returns the host and port as the client wrote them; `None` if it names none or several.
pub(crate) fn authority(head: &Parts) -> Option<&str> {
    let mut headers = head.headers.get_all(HOST).iter();
    let header = headers
        .next()
        .map(|value| value.to_str())
        .transpose()
        .ok()?;
    if headers.next().is_some() {
        return None;
    }

    match (head.uri.authority().map(|uri| uri.as_str()), header) {
        (Some(uri), Some(header)) => uri.eq_ignore_ascii_case(header).then_some(uri),
        (uri, header) => uri.or(header),
    }
}

/// Returns the host in lower case and without a final dot, and the port with its colon, if any.
fn split_authority(authority: &str) -> Option<(Cow<'_, str>, &str)> {
    let (host, port) = match authority.rfind(':') {
        Some(colon) if !authority.ends_with(']') => authority.split_at(colon),
        _ => (authority, ""),
    };
    let is_port = |digits: &str| !digits.starts_with('+') && digits.parse::<u16>().is_ok();
    if !port.strip_prefix(':').is_none_or(is_port) {
        return None;
    }

    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let is_valid = match host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => (1..=254).contains(&host.len()) && host.bytes().all(is_name),
    };

    let host = host.strip_suffix('.').unwrap_or(host);
    let host = match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => host.to_ascii_lowercase().into(),
        false => host.into(),
    };
    is_valid.then_some((host, port))
}

fn challenge_token(head: &Parts) -> Option<&str> {
    let token = head.uri.path().strip_prefix(CHALLENGE_PATH)?;
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_token = (1..=MAX_TOKEN_BYTES).contains(&token.len()) && token.bytes().all(is_base64url);
    (is_token && is_read(head)).then_some(token)
}

fn is_read(head: &Parts) -> bool {
    head.method == Method::GET || head.method == Method::HEAD
}

/// Returns whether the client has used HTTPS, to this proxy or to a trusted one in front of it.
fn is_secure(head: &Parts, origin: Origin) -> bool {
    let is_claimed = || {
        let schemes = head.headers.get(FORWARDED_PROTO)?.to_str().ok()?;
        Some(
            schemes
                .split(',')
                .next()?
                .trim()
                .eq_ignore_ascii_case("https"),
        )
    };
    origin.has_tls || origin.is_trusted && is_claimed() == Some(true)
}

fn redirect(head: &Parts, site: &str) -> Reply {
    // After 301, clients would repeat a POST as GET.
    let status = match is_read(head) {
        true => StatusCode::MOVED_PERMANENTLY,
        false => StatusCode::PERMANENT_REDIRECT,
    };
    let path = head.uri.path();
    match head.uri.query() {
        Some(query) => Reply::Redirect(status, format!("{site}{path}?{query}")),
        None => Reply::Redirect(status, format!("{site}{path}")),
    }
}
