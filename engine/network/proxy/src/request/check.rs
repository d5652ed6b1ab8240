//! The properties of matching and rewriting, for property tests and for the fuzzer.

use std::sync::Arc;

use http::header::{CONNECTION, HOST};
use http::request::Parts;
use http::{HeaderValue, Request, Uri, Version};
use shoal_proto::network::route::{ProxyRecord, Route, parse_routes};

use super::decision::{Origin, Reply, authority, decide};
use super::matching::Sites;
use super::rewrite::rewrite_request;

const ROUTES: &str = "a.test:1 a.test/a:2,strip-prefix a.test/a/b:3,h2c a.test/b/a/b:4 \
                      http://*.a.test/a:5,strip-prefix,h2c b.example.com/b:6,redirect-from=b.test";
const CLIENT: &str = "192.0.2.1";
/// The number of steps that a server takes at most to read a path.
const STEPS: usize = 4;

struct Entry(Route);

impl AsRef<Route> for Entry {
    fn as_ref(&self) -> &Route {
        &self.0
    }
}

/// Routes a request of an untrusted client by a fixed table, and panics if a promise is broken.
///
/// The first line of `text` is the request's target, the second its host, and each further one a
/// header. Returns the port of the chosen route; `None` if no task would get the request.
#[doc(hidden)]
pub fn check_request(text: &str, has_tls: bool) -> Option<u16> {
    let routes = parse_routes(ROUTES).ok()?;
    let mut sites = Sites::default();
    routes
        .iter()
        .for_each(|route| sites.insert(Arc::new(Entry(route.clone()))));
    let settings = ProxyRecord {
        acme_thumbprint: Some("thumbprint".into()),
        ..ProxyRecord::default()
    };
    let origin = Origin {
        address: CLIENT.parse().ok()?,
        visitor: CLIENT.parse().ok()?,
        has_tls,
        is_trusted: false,
        may_name_host: false,
        https_port: 443,
    };

    let head = parse(text)?;
    let route = match decide(&head, origin, &sites, &settings) {
        Ok(entry) => &entry.0,
        Err(reply) => {
            check_reply(&reply);
            return None;
        }
    };

    assert!(has_tls || route.is_plain);
    let of_host = Vec::from_iter(routes.iter().filter(|other| other.host == route.host));
    check_readings(head.uri.path().as_bytes(), route, &of_host, STEPS);

    let mut sent = head.clone();
    let client = HeaderValue::from_static(CLIENT);
    assert!(rewrite_request(&mut sent, route, origin, &client, false).is_ok());
    check_rewritten(&head, &sent, route);
    Some(route.port)
}

fn parse(text: &str) -> Option<Parts> {
    let mut lines = text.lines();
    let mut request = Request::get(lines.next()?).header(HOST, lines.next()?);
    for (name, value) in lines.filter_map(|line| line.split_once(':')).take(100) {
        request = request.header(name, value.trim());
    }
    Some(request.body(()).ok()?.into_parts().0)
}

fn check_reply(reply: &Reply) {
    match reply {
        Reply::Text(..) => {}
        Reply::Challenge(text) => {
            assert!(
                text.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            );
        }
        Reply::Redirect(_, location) => {
            let host = location.split(['/', ':']).nth(3).unwrap_or("");
            assert!(host == "a.test" || host == "b.example.com", "{location}");
        }
    }
}

/// Reads a path in all the ways in which servers do, in any order. Each must lead to `route`.
fn check_readings(path: &[u8], route: &Route, routes: &[&Route], steps: usize) {
    let segments = || path.split(|byte| *byte == b'/');
    let shown = path.escape_ascii();
    assert!(!segments().any(|one| one == b".."), "{shown}");
    let is_prefix = |other: &&&Route| {
        matches!(
            path.strip_prefix(other.path.as_bytes()),
            Some([] | [b'/', ..])
        )
    };
    let longest = routes
        .iter()
        .filter(is_prefix)
        .max_by_key(|other| other.path.len());
    assert_eq!(longest, Some(&route), "{shown}");
    if steps == 0 {
        return;
    }

    let mut merged = path.to_vec();
    merged.dedup_by(|next, last| *next == b'/' && *last == b'/');
    let readings = [
        decode_once(path),
        merged,
        Vec::from_iter(segments().filter(|segment| *segment != b".")).join(&b'/'),
        path.iter()
            .map(|&byte| if byte == b'\\' { b'/' } else { byte })
            .collect(),
        Vec::from_iter(segments().map(|segment| before(segment, b";"))).join(&b'/'),
        before(path, b"?#\0").to_vec(),
    ];
    for reading in readings.iter().filter(|reading| *reading != path) {
        check_readings(reading, route, routes, steps - 1);
    }
}

fn before<'a>(text: &'a [u8], ends: &[u8]) -> &'a [u8] {
    text.split(|byte| ends.contains(byte))
        .next()
        .unwrap_or(text)
}

fn decode_once(mut rest: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::new();
    while let [first, after @ ..] = rest {
        let digits = after
            .get(..2)
            .filter(|two| *first == b'%' && two[0] != b'+');
        let escaped = digits.and_then(|two| u8::from_str_radix(str::from_utf8(two).ok()?, 16).ok());
        decoded.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() {
            &after[2..]
        } else {
            after
        };
    }
    decoded
}

fn check_rewritten(got: &Parts, sent: &Parts, route: &Route) {
    let stripped = if route.strips_prefix {
        route.path.len()
    } else {
        0
    };
    let rest = &got.uri.path()[stripped..];
    assert_eq!(sent.uri.path(), if rest.is_empty() { "/" } else { rest });
    assert_eq!(sent.uri.query(), got.uri.query());
    assert!(sent.uri.to_string().parse::<Uri>().is_ok());
    assert_eq!(authority(sent), authority(got));
    assert!(sent.version != Version::HTTP_2 || !sent.headers.contains_key(CONNECTION));

    for (name, value) in &sent.headers {
        let value = value.to_str().ok();
        match name.as_str().replace('_', "-").as_str() {
            "x-forwarded-for" | "x-real-ip" => assert_eq!(value, Some(CLIENT)),
            "x-forwarded-host" => assert_eq!(value, authority(got)),
            "x-forwarded-prefix" => assert_eq!(value, Some(&route.path[..stripped])),
            "x-forwarded-proto" => assert!(matches!(value, Some("http" | "https"))),
            "forwarded" => panic!("the task gets the client's {name}"),
            other => assert!(!other.starts_with("x-forwarded-")),
        }
    }
    assert!(sent.headers.contains_key("x-forwarded-for"));
}
