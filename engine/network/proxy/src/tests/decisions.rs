//! Matching and rewriting, without sockets.

use http::request::Parts;
use proptest::prelude::*;

use super::*;
use crate::check_request;
use crate::request::decision::{Origin, Reply, decide};
use crate::request::rewrite::{compact, rewrite_request};
use crate::routing::{Meters, Routing};

const ROUTES: &str = "shop.example.com:1,redirect-from=www.example.com \
                      shop.example.com/api:2,strip-prefix shop.example.com/api/v2/admin:3 \
                      http://*.example.com:4 http://docs.example.com/manual:5 \
                      own.example.com:6,certificate=own a.test:7";

fn origin(has_tls: bool, is_trusted: bool) -> Origin {
    Origin {
        address: [192, 0, 2, 1].into(),
        visitor: if is_trusted {
            [10, 0, 0, 2]
        } else {
            [192, 0, 2, 1]
        }
        .into(),
        has_tls,
        is_trusted,
        may_name_host: is_trusted,
        https_port: 443,
    }
}

/// Parses `METHOD TARGET`, followed by headers after `|`.
fn head(text: &str) -> Parts {
    let mut lines = text.split('|');
    let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in lines.map(|line| line.split_once(": ").unwrap()) {
        request = request.header(name, value);
    }
    request.body(()).unwrap().into_parts().0
}

fn outcome(request: &str, origin: Origin) -> String {
    let mut table = table(ROUTES, &[]);
    table.settings.acme_thumbprint = Some("print".into());
    let (routing, _) = Routing::default().next(table, &mut Meters::default(), 1);
    match decide(&head(request), origin, &routing.sites, &routing.settings) {
        Ok(destination) => format!("port {}", destination.route.port),
        Err(Reply::Text(status, _)) => status.as_str().into(),
        Err(Reply::Redirect(status, location)) => format!("{} {location}", status.as_str()),
        Err(Reply::Challenge(text)) => text,
    }
}

#[test]
fn the_longest_prefix_wins_unless_the_path_is_ambiguous() {
    for (expected, paths) in [
        (
            "port 1",
            "/ /apix /API /x/api //x /x%2Fapi /a%20b /x;y /... /.x /% /?/../",
        ),
        (
            "port 2",
            "/api /api/ /api?x /api/v2 /api/v2/ /api//x /api/a%2Fb /api/v2/admins",
        ),
        (
            "port 1",
            "/.%23notes.txt /.%2Fsrc /x/./y /;x /%2Fx /a\"b /.%3F/api",
        ),
        ("port 2", "/api/.%23notes.txt /api/./x /api/v2/.%2Fsrc"),
        (
            "400",
            "/./api /.%2Fapi /.;x/api /;%2Fx/api /api/./v2/admin /..%23x",
        ),
        ("port 3", "/api/v2/admin /api/v2/admin//%61;x"),
        (
            "400",
            "/.. /x/../y /%2e%2E/ /x/..;/y /x%2F..%2Fy /x\\..\\y /%252e%252e /..%20/ /..%00",
        ),
        (
            "400",
            "//api /%61pi /api%2Fx /api;x/y /;x/api /api\\x /%2Fapi /api/v2//admin /api%3F",
        ),
    ] {
        for path in paths.split(' ') {
            let request = format!("GET {path}|host: shop.example.com");
            assert_eq!(outcome(&request, origin(true, false)), expected, "{path}");
        }
    }
}

#[test]
fn an_exact_host_wins_and_a_wildcard_is_one_label() {
    for (request, expected) in [
        ("GET /|host: Shop.Example.COM.:8443", "port 1"),
        ("GET https://shop.example.com/", "port 1"),
        ("GET /|host: x.example.com", "port 4"),
        ("GET /|host: x.y.example.com", "404"),
        ("GET /|host: example.com", "404"),
        ("GET /|host: .example.com", "404"),
        ("GET /|host: docs.example.com", "404"),
        ("GET /|host: [2001:db8::1]:80", "404"),
        ("GET /", "400"),
        ("GET /|host: *.example.com", "400"),
        ("GET /|host: a.test:x", "400"),
        ("GET /|host: evil.test/.example.com", "400"),
        ("GET https://user@a.test/", "400"),
        ("GET https://a.test/|host: shop.example.com", "400"),
        ("OPTIONS *|host: a.test", "400"),
        ("CONNECT a.test:443", "501"),
        (
            "GET /a?b|host: www.example.com:8443",
            "301 https://shop.example.com:8443/a?b",
        ),
    ] {
        assert_eq!(outcome(request, origin(true, false)), expected, "{request}");
    }
}

#[test]
fn http_is_redirected_except_for_challenges_and_plain_routes() {
    for (request, expected) in [
        ("GET /a?b|host: a.test:80", "301 https://a.test/a?b"),
        (
            "POST /|host: a.test|x-forwarded-proto: https",
            "308 https://a.test/",
        ),
        (
            "GET //x|host: www.example.com",
            "301 https://shop.example.com//x",
        ),
        ("GET /manual|host: docs.example.com", "port 5"),
        ("GET @t-1|host: shop.example.com", "t-1.print"),
        ("GET @t-1|host: www.example.com", "t-1.print"),
        (
            "GET @t%3C|host: shop.example.com",
            "301 https://shop.example.com@t%3C",
        ),
        (
            "GET @t|host: own.example.com",
            "301 https://own.example.com@t",
        ),
        ("GET @t|host: a.test", "301 https://a.test@t"),
        ("GET @t|host: x.example.com", "port 4"),
        ("GET @t|host: unknown.org", "404"),
    ] {
        let expand = |text: &str| text.replace('@', "/.well-known/acme-challenge/");
        assert_eq!(
            outcome(&expand(request), origin(false, false)),
            expand(expected)
        );
    }

    let claim = "GET /|host: a.test|x-forwarded-proto: https";
    assert_eq!(outcome(claim, origin(false, true)), "port 7");
}

fn rewritten(request: &str, is_trusted: bool) -> String {
    rewritten_for(request, origin(false, is_trusted))
}

fn rewritten_for(request: &str, origin: Origin) -> String {
    let mut head = head(request);
    let route = &parse_routes("a.test/api:1,strip-prefix").unwrap()[0];
    let client = "192.0.2.1".parse().unwrap();
    rewrite_request(&mut head, route, origin, &client, false).unwrap();
    let line =
        |(name, value): (_, &http::HeaderValue)| format!("{name}: {}", value.to_str().unwrap());
    let mut lines = Vec::from_iter(head.headers.iter().map(line));
    lines.sort();
    format!("{}|{}", head.uri, lines.join("|"))
}

#[test]
fn only_trusted_proxies_are_believed() {
    let request = "GET /api?q|host: a.test:80|x-forwarded-for: 10.0.0.1|x-forwarded-for: 10.0.0.2|\
                   x-forwarded-proto: https|x-forwarded-prefix: /outer|x-real-ip: 10.0.0.1|\
                   forwarded: for=x|x_forwarded_for: 1|proxy: x";
    assert_eq!(
        rewritten(request, false),
        "/?q|host: a.test:80|x-forwarded-for: 192.0.2.1|x-forwarded-host: a.test:80|\
         x-forwarded-prefix: /api|x-forwarded-proto: http|x-real-ip: 192.0.2.1"
    );
    assert_eq!(
        rewritten(request, true),
        "/?q|forwarded: for=x|host: a.test:80|x-forwarded-for: 10.0.0.1, 10.0.0.2, 192.0.2.1|\
         x-forwarded-host: a.test:80|x-forwarded-prefix: /outer/api|x-forwarded-proto: https|\
         x-real-ip: 10.0.0.2"
    );
}

#[test]
fn a_trusted_proxy_names_the_host_only_on_request() {
    let request = "GET /api|host: a.test|x-forwarded-for: 10.0.0.2|x-forwarded-proto: https|\
                   x-forwarded-host: b.test|x-forwarded-prefix: /outer|forwarded: host=b.test";
    let cdn = Origin {
        may_name_host: false,
        ..origin(false, true)
    };
    assert_eq!(
        rewritten_for(request, cdn),
        "/|host: a.test|x-forwarded-for: 10.0.0.2, 192.0.2.1|x-forwarded-host: a.test|\
         x-forwarded-prefix: /api|x-forwarded-proto: https|x-real-ip: 10.0.0.2"
    );
    assert!(rewritten(request, true).contains("|x-forwarded-host: b.test|"));
}

#[test]
fn headers_of_the_connection_stay_behind() {
    let plain = rewritten("GET /api|host: a.test", false);
    for headers in [
        "connection: secret, host, x-forwarded-for|secret: 1|keep-alive: 5|te: gzip",
        "connection: upgrade, http2-settings|upgrade: h2c|http2-settings: x",
        "connection: upgrade|upgrade: websocket, H2C",
        "upgrade: websocket",
    ] {
        assert_eq!(
            rewritten(&format!("GET /api|host: a.test|{headers}"), false),
            plain
        );
    }
    assert!(
        rewritten("GET /api|host: a.test|te: gzip, trailers", false).contains("|te: trailers|")
    );
}

#[test]
fn compact_headers_are_equal_and_release_the_buffer() {
    let buffer = Bytes::from(b"a=1".to_vec());
    let mut headers = head("GET /|set-cookie: b=2|empty: |server: x").headers;
    headers.append(
        "set-cookie",
        http::HeaderValue::from_maybe_shared(buffer.clone()).unwrap(),
    );
    let before = format!("{headers:?}");
    compact(&mut headers);
    assert_eq!(format!("{headers:?}"), before);
    assert!(buffer.is_unique());
}

fn words(choices: &'static str) -> impl Strategy<Value = &'static str> {
    prop::sample::select(Vec::from_iter(choices.split(' ')))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn no_reading_of_a_path_leads_to_another_route(
        pieces in prop::collection::vec(words("/ / /a /a /b /b a b . ; \\ ? % %2f %2e %61 %25 %3b %5c 2f 62"), 0..8),
        host in words("a.test a.test a.test A.test.:1 x.a.test b.test b.example.com"),
        header in words("x-forwarded-for:1 X_Real_IP:1 connection:host,x-forwarded-for te:trailers"),
        has_tls in prop::bool::weighted(0.9),
    ) {
        check_request(&format!("/{}\n{host}\n{header}", pieces.concat()), has_tls);
    }

    #[test]
    fn a_plain_path_is_never_refused(segments in prop::collection::vec(words("a b c.d ..."), 0..5)) {
        let port = match segments[..] {
            ["a", "b", ..] => 3,
            ["a", ..] => 2,
            ["b", "a", "b", ..] => 4,
            _ => 1,
        };
        prop_assert_eq!(check_request(&format!("/{}\na.test", segments.join("/")), true), Some(port));
    }
}
