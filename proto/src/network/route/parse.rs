//! Reads the value of `shoal.route`. Commas or white space separate its words. A word is a route, or an option of the
//! route before it.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{OwnCertificate, Route};

const MAX_ROUTES: usize = 100;
const MAX_REDIRECTED: usize = 20;
const MAX_ALLOWED: usize = 256;
const MAX_PATH_BYTES: usize = 1024;
const OPTIONS: &str = "strip-prefix, h2c, sticky, allow=SUBNET, password=SECRET, open, \
                       redirect-from=HOST, certificate=SECRET and key=SECRET";

/// Returns the routes, or the cause of the refusal as text for users.
pub fn parse_routes(text: &str) -> Result<Vec<Route>, String> {
    let words = text.split(|one: char| one == ',' || one.is_whitespace());
    let mut routes: Vec<Route> = Vec::new();
    for word in words.filter(|word| !word.is_empty()) {
        match routes.last_mut() {
            Some(route) if is_option(word) => set_option(route, word)?,
            _ => routes.push(parse_route(word)?),
        }
        if routes.len() > MAX_ROUTES {
            return Err(format!("a service can have up to {MAX_ROUTES} routes"));
        }
    }

    if routes.is_empty() {
        return Err("expected [http://]HOST[/PATH]:PORT".into());
    }
    routes.iter_mut().try_for_each(complete)?;
    Ok(routes)
}

fn is_option(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or(word);
    !name.contains([':', '/', '.'])
}

fn parse_route(word: &str) -> Result<Route, String> {
    let (is_plain, rest) = match word.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (true, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (false, rest),
        Some((scheme, _)) => return Err(format!("the scheme {scheme:?} is not http or https")),
        None => (false, word),
    };

    let (place, port) = rest.rsplit_once(':').unwrap_or((rest, ""));
    let port = port.parse().ok().filter(|port| *port != 0);
    let port = port.ok_or_else(|| {
        format!("{word:?} does not end with the port of the task, as in example.com/api:8080")
    })?;

    let (host, path) = place.split_at(place.find('/').unwrap_or(place.len()));
    Ok(Route {
        host: parse_host(host)?,
        path: parse_path(path)?,
        port,
        is_plain,
        ..Route::default()
    })
}

/// Returns a host name in lower case and without a final dot. Its first label may be a star.
pub fn parse_host(text: &str) -> Result<String, String> {
    if !text.is_ascii() {
        return Err(format!(
            "write the host {text:?} in its ASCII form, which begins with xn--"
        ));
    }

    let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let name = host.strip_prefix("*.").unwrap_or(&host);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if host.len() > 253 || !name.split('.').all(is_label) {
        return Err(format!("{text:?} is not a host name"));
    }
    Ok(host)
}

/// Reads a subnet, or a single address.
pub fn parse_subnet(text: &str) -> Option<IpNet> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    Some(address.or_else(|_| text.parse()).ok()?.trunc())
}

/// Paths have no escapes, because a client could write the same path in another way.
fn parse_path(text: &str) -> Result<String, String> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~@".contains(&byte))
    };
    if path.len() > MAX_PATH_BYTES || !path.split('/').skip(1).all(is_segment) {
        return Err(format!(
            "the path {text:?} is not a prefix of whole segments with letters, digits and -._~@"
        ));
    }
    Ok(path.to_owned())
}

fn set_option(route: &mut Route, word: &str) -> Result<(), String> {
    match word.split_once('=') {
        None if word == "strip-prefix" => route.strips_prefix = true,
        None if word == "h2c" => route.uses_http2 = true,
        None if word == "sticky" => route.is_sticky = true,
        None if word == "open" => route.is_open = true,
        Some(("allow", text)) => {
            let refusal = || format!("{text:?} is not an address or a subnet such as 10.0.0.0/8");
            route.allowed.push(parse_subnet(text).ok_or_else(refusal)?);
        }
        Some(("password", _)) if route.password.is_some() => {
            return Err(format!("{route} can have only one password=SECRET"));
        }
        Some(("password", secret)) if !secret.is_empty() => {
            route.password = Some(secret.to_owned());
        }
        Some(("redirect-from", host)) => route.redirected.push(parse_host(host)?),
        Some(("certificate", secret)) if !secret.is_empty() => {
            route.certificate.get_or_insert_default().chain = secret.to_owned();
        }
        Some(("key", secret)) if !secret.is_empty() => {
            route.certificate.get_or_insert_default().key = secret.to_owned();
        }
        _ => return Err(format!("{word:?} is not one of the options {OPTIONS}")),
    }
    Ok(())
}

/// Checks that the options fit together, and fills in the secret of the key.
fn complete(route: &mut Route) -> Result<(), String> {
    if route.redirected.len() > MAX_REDIRECTED {
        return Err(format!("{route} redirects over {MAX_REDIRECTED} hosts"));
    }
    if route.allowed.len() > MAX_ALLOWED {
        return Err(format!("{route} allows over {MAX_ALLOWED} subnets"));
    }
    if route.host.starts_with('*') && !route.redirected.is_empty() {
        return Err(format!("a redirect cannot lead to the wildcard {route}"));
    }

    if let Some(OwnCertificate { chain, key }) = &mut route.certificate {
        if chain.is_empty() {
            return Err(format!("{route} has a key, but no certificate=SECRET"));
        }
        if key.is_empty() {
            key.clone_from(chain);
        }
        return match route.is_plain {
            true => Err(format!("{route} is not encrypted, but has a certificate")),
            false => Ok(()),
        };
    }

    let mut hosts = route.hosts().filter(|_| !route.is_plain);
    match hosts.find(|host| !can_be_certified(host)) {
        Some(host) => Err(format!(
            "the cluster cannot get a certificate for {host}: use a full host name, add \
             certificate=SECRET, or begin the route with http://"
        )),
        None => Ok(()),
    }
}

/// Authorities sign neither single labels nor addresses, and wildcards only after a challenge in DNS.
fn can_be_certified(host: &str) -> bool {
    let is_address = host.parse::<std::net::Ipv4Addr>().is_ok();
    super::is_local(host) || host.contains('.') && !host.starts_with('*') && !is_address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_belong_to_the_route_before_them() {
        let text = "Shop.Example.com./api/:8080,strip-prefix, h2c\r\n http://intranet:80 \
                    *.example.com:81,certificate=site,b.test:82,redirect-from=www.b.test";
        let [api, plain, wildcard, local] = &parse_routes(text).unwrap()[..] else {
            panic!("expected four routes");
        };

        assert_eq!(api.to_string(), "https://shop.example.com/api");
        assert!(api.strips_prefix && api.uses_http2 && api.port == 8080);
        assert_eq!(plain.to_string(), "http://intranet");
        assert!(!plain.strips_prefix);
        assert_eq!(wildcard.certificate.as_ref().unwrap().key, "site");
        assert_eq!(Vec::from_iter(local.hosts()), ["b.test", "www.b.test"]);
    }

    #[test]
    fn a_route_can_be_sticky_and_guarded() {
        let text = "a.test:80,sticky,allow=10.1.2.3/8,allow=2001:db8::1,password=staff b.test:80";
        let routes = parse_routes(text).unwrap();
        let allowed = Vec::from_iter(routes[0].allowed.iter().map(IpNet::to_string));
        assert_eq!(allowed, ["10.0.0.0/8", "2001:db8::1/128"]);
        assert_eq!(routes[0].password.as_deref(), Some("staff"));
        assert!(routes[0].is_sticky && !routes[1].is_sticky && !routes[1].is_guarded());
    }

    #[test]
    fn a_refusal_names_its_cause() {
        for (text, cause) in [
            ("", "expected [http://]HOST"),
            ("a.example.com", "the port of the task"),
            ("a.example.com:8080/api", "the port of the task"),
            ("a.example.com:0", "the port of the task"),
            ("a.test:80,b.test", "the port of the task"),
            ("ftp://a.test:80", "scheme"),
            ("a_b.test:80", "not a host name"),
            ("a.*.test:80", "not a host name"),
            ("bücher.test:80", "xn--"),
            ("a.test/x/../y:80", "whole segments"),
            ("a.test/%61:80", "whole segments"),
            ("a.test/*:80", "whole segments"),
            ("a.test:80,strip", "not one of the options"),
            ("a.test:80,allow=", "not an address or a subnet"),
            ("a.test:80,password=", "not one of the options"),
            ("a.test:80,password=a,password=b", "only one"),
            ("a.test:80,key=k", "no certificate=SECRET"),
            ("http://a.test:80,certificate=c", "not encrypted"),
            ("*.example.com:80", "cannot get a certificate"),
            ("web:80", "cannot get a certificate"),
            ("192.0.2.1:80", "cannot get a certificate"),
            ("*.a.test:80,redirect-from=b.test", "wildcard"),
            (&"a.test:80,".repeat(101), "up to 100"),
        ] {
            let refusal = parse_routes(text).unwrap_err();
            assert!(refusal.contains(cause), "{text}: {refusal}");
        }
    }
}
