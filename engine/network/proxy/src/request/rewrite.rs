//! Turns the head of a client's request into the one for a task, and likewise for the answer.

use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, Version, request, response};
use shoal_proto::network::route::Route;

use super::decision::{Origin, authority};

pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Rewrites a request that `decide` has given to `route`. `client` is the text of the origin's
/// address. Afterwards the request's version tells the protocol for the task.
pub(crate) fn rewrite_request(
    head: &mut request::Parts,
    route: &Route,
    origin: Origin,
    client: &HeaderValue,
    has_unknown_length: bool,
) -> Result<(), http::Error> {
    let host = HeaderValue::from_str(authority(head).unwrap_or(""))?;
    let upgrade = wanted_upgrade(head);
    let takes_trailers = tokens(&head.headers, TE).any(|one| one.eq_ignore_ascii_case(b"trailers"));
    let is_http2 = route.uses_http2 && upgrade.is_none();

    let headers = &mut head.headers;
    // First, because `Connection` could name the headers that the proxy adds.
    remove_hop_by_hop(headers, |name| is_not_for_tasks(name, origin));
    join(headers, COOKIE, b"; ", None)?;
    add_forwarded(headers, route, origin, client, &host)?;
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }

    let mut uri = http::uri::Parts::default();
    uri.path_and_query = Some(task_path(&head.uri, route)?);
    if is_http2 {
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(host.as_bytes().try_into()?);
        headers.remove(HOST);
        head.version = Version::HTTP_2;
    } else {
        headers.insert(HOST, host);
        add_http1_framing(headers, upgrade, takes_trailers, has_unknown_length);
        head.version = Version::HTTP_11;
    }

    head.uri = Uri::from_parts(uri)?;
    Ok(())
}

pub(crate) fn rewrite_response(head: &mut response::Parts) {
    let is_switch = head.status == StatusCode::SWITCHING_PROTOCOLS;
    let upgrade = is_switch.then(|| head.headers.remove(UPGRADE)).flatten();
    // The coding has told the length of the body, so the number can be wrong.
    if head.headers.contains_key(TRANSFER_ENCODING) {
        head.headers.remove(CONTENT_LENGTH);
    }

    remove_hop_by_hop(&mut head.headers, |_| false);
    add_http1_framing(&mut head.headers, upgrade, false, false);
    // A task's HTTP/1.0 must not end the client's connection.
    head.version = Version::HTTP_11;
}

/// Moves the values of an answer's headers out of the buffer into which they were read. HTTP/2 keeps
/// them for compression, so each idle client would otherwise hold on to at least one such buffer.
pub(crate) fn compact(headers: &mut HeaderMap) {
    let mut all = Vec::with_capacity(headers.values().map(HeaderValue::len).sum());
    for value in headers.values() {
        all.extend_from_slice(value.as_bytes());
    }

    let mut all = Bytes::from(all);
    for value in headers.values_mut() {
        if let Ok(mut copy) = HeaderValue::from_maybe_shared(all.split_to(value.len())) {
            copy.set_sensitive(value.is_sensitive());
            *value = copy;
        }
    }
}

fn add_http1_framing(
    headers: &mut HeaderMap,
    upgrade: Option<HeaderValue>,
    takes_trailers: bool,
    has_unknown_length: bool,
) {
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    } else if takes_trailers {
        headers.insert(CONNECTION, HeaderValue::from_static("te"));
    }

    // Without the header, hyper would drop such a body of a GET.
    if has_unknown_length {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}

/// Returns the protocol to which a client wants to switch. A switch to another version of HTTP is
/// ignored, because the client could then send the task requests for any path, with any headers.
fn wanted_upgrade(head: &request::Parts) -> Option<HeaderValue> {
    let protocol = head.headers.get(UPGRADE)?;
    let is_http = |name: &[u8]| {
        let name = name.to_ascii_lowercase();
        [&b"h2"[..], b"http", b"tls"]
            .iter()
            .any(|start| name.starts_with(start))
    };

    let is_wanted = head.version == Version::HTTP_11
        && tokens(&head.headers, CONNECTION).any(|one| one.eq_ignore_ascii_case(b"upgrade"))
        && !tokens(&head.headers, UPGRADE).any(is_http);
    is_wanted.then(|| protocol.clone())
}

/// Returns the items of a header that is a list with commas.
fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii)
}

/// Removes the headers that concern only one connection (RFC 9110, 7.6.1), and further ones.
fn remove_hop_by_hop(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    let is_hop_by_hop = |name: &HeaderName| {
        matches!(
            name.as_str(),
            "connection"
                | "http2-settings"
                | "keep-alive"
                | "proxy-authenticate"
                | "proxy-authorization"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
        )
    };

    let named = tokens(headers, CONNECTION).filter(|one| !one.eq_ignore_ascii_case(b"keep-alive"));
    let named = named.filter_map(|name| HeaderName::from_bytes(name).ok());
    let listed = headers
        .keys()
        .filter(|name| is_hop_by_hop(name) || is_unwanted(name));
    for name in Vec::from_iter(listed.cloned().chain(named)) {
        headers.remove(name);
    }
}

fn is_not_for_tasks(name: &HeaderName, origin: Origin) -> bool {
    // CGI and its heirs read an underscore as a hyphen.
    let begins_with = |start: &str| {
        let hyphenated = name
            .as_str()
            .bytes()
            .map(|byte| if byte == b'_' { b'-' } else { byte });
        hyphenated.take(start.len()).eq(start.bytes())
    };
    let is_claim = name == "forwarded"
        || begins_with("x-forwarded-")
        || begins_with("x-real-ip") && name.as_str().len() == "x-real-ip".len();
    // CDNs neither set nor remove these headers, so they may be the visitor's own. Frameworks build links from them.
    let is_believed = match name.as_str() {
        "forwarded" | "x-forwarded-host" | "x-forwarded-prefix" => origin.may_name_host,
        other => origin.is_trusted && !other.contains('_'),
    };

    // The proxy answers `Expect` itself. CGI would turn `Proxy` into the variable `HTTP_PROXY`.
    name == EXPECT || name == "proxy" || is_claim && !is_believed
}

/// Only the headers of trusted proxies are still there.
fn add_forwarded(
    headers: &mut HeaderMap,
    route: &Route,
    origin: Origin,
    client: &HeaderValue,
    host: &HeaderValue,
) -> Result<(), http::Error> {
    let scheme = HeaderValue::from_static(if origin.has_tls { "https" } else { "http" });
    headers.entry(FORWARDED_PROTO).or_insert(scheme);
    headers
        .entry(FORWARDED_HOST)
        .or_insert_with(|| host.clone());
    join(headers, FORWARDED_FOR, b", ", Some(client.clone()))?;
    let visitor = match origin.visitor == origin.address {
        true => client.clone(),
        false => HeaderValue::try_from(origin.visitor.to_string())?,
    };
    headers.insert(REAL_IP, visitor);
    if route.strips_prefix && !route.path.is_empty() {
        let prefix = HeaderValue::from_str(&route.path)?;
        join(headers, FORWARDED_PREFIX, b"", Some(prefix))?;
    }
    Ok(())
}

/// Makes one line of all lines of a header and of `last`.
fn join(
    headers: &mut HeaderMap,
    name: HeaderName,
    separator: &[u8],
    last: Option<HeaderValue>,
) -> Result<(), http::Error> {
    let has_several = match last {
        Some(last) => headers.append(&name, last),
        None => headers.get_all(&name).iter().nth(1).is_some(),
    };
    if has_several {
        let lines = Vec::from_iter(headers.get_all(&name).iter().map(HeaderValue::as_bytes));
        let line = Bytes::from(lines.join(separator));
        headers.insert(name, HeaderValue::from_maybe_shared(line)?);
    }
    Ok(())
}

fn task_path(uri: &Uri, route: &Route) -> Result<PathAndQuery, http::Error> {
    let whole = uri.path_and_query().map_or("", PathAndQuery::as_str);
    let rest = match route.strips_prefix {
        true => whole.strip_prefix(&route.path[..]).unwrap_or(whole),
        false => whole,
    };
    Ok(match uri.path_and_query() {
        _ if !rest.starts_with('/') => format!("/{rest}").try_into()?,
        Some(unchanged) if rest.len() == whole.len() => unchanged.clone(),
        _ => rest.try_into()?,
    })
}
