//! Refuses the requests that pages of other sites make a browser send.

use http::{Method, Request, StatusCode};

use crate::response::Error;

/// Another site can point its own name at 127.0.0.1, but cannot get one of these names.
const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Returns the value of a header, or an empty text if the header is absent or no text.
pub(crate) fn header<'a, B>(request: &'a Request<B>, name: &str) -> &'a str {
    let value = request.headers().get(name);
    value.and_then(|value| value.to_str().ok()).unwrap_or("")
}

/// Checks a request for the server on loopback.
pub(crate) fn check<B>(request: &Request<B>) -> Result<(), Error> {
    check_for(request, "http://", &HOSTS)
}

/// Checks `Host` and `Origin`. The port is free, because `ssh -L` or a balancer may forward another one.
pub(crate) fn check_for<B>(
    request: &Request<B>,
    scheme: &str,
    hosts: &[&str],
) -> Result<(), Error> {
    let host = header(request, "host");
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    if !hosts.contains(&name) {
        let message = format!("refused a request for the host {host:?}: use {}", hosts[0]);
        return Err(Error::new(StatusCode::FORBIDDEN, message));
    }

    // Browsers omit the origin only from plain GET requests.
    let has = |name| request.headers().contains_key(name);
    let needs_origin = request.method() != Method::GET || has("upgrade") || has("origin");
    let origin = header(request, "origin");
    if needs_origin && origin.strip_prefix(scheme) != Some(host) {
        let message =
            format!("refused a request from the origin {origin:?}: expected {scheme}{host}");
        return Err(Error::new(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(method: &str, headers: &[(&str, &str)]) -> bool {
        let mut request = Request::builder().method(method);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check(&request.body(()).unwrap()).is_ok()
    }

    #[test]
    fn the_host_is_loopback_with_any_port() {
        for host in [
            "127.0.0.1:80",
            "localhost:9000",
            "localhost",
            "[::1]:1",
            "[::1]",
        ] {
            assert!(passes("GET", &[("host", host)]), "{host}");
        }
        for host in ["", "a.test:80", "localhost.a.test", "localhost:1@a.test"] {
            assert!(!passes("GET", &[("host", host)]), "{host}");
        }
    }

    #[test]
    fn changes_and_websockets_need_the_own_origin() {
        let host = ("host", "localhost:1");
        assert!(passes("POST", &[host, ("origin", "http://localhost:1")]));
        assert!(!passes("POST", &[host]));
        assert!(!passes("GET", &[host, ("upgrade", "websocket")]));

        for origin in ["null", "", "http://localhost:2", "http://a.test"] {
            assert!(!passes("GET", &[host, ("origin", origin)]), "{origin}");
        }
    }
}
