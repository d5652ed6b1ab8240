//! The daemon's proxies. Users write them for Go, which reads them in another way than the HTTP library and `git` do.

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{ClientBuilder, NoProxy, Proxy};

use crate::endpoint::without_port;
use crate::options::RegistryOptions;

/// Proxies in a form that all users read alike. An empty URL means no proxy.
pub(crate) struct Proxies {
    http: String,
    https: String,
    /// Comma-separated hosts that need no proxy.
    direct: String,
}

impl Proxies {
    pub(crate) fn of(options: &RegistryOptions) -> Self {
        let is_off = options.no_proxy.split(',').any(|entry| entry.trim() == "*");
        let url = |text| {
            if is_off {
                String::new()
            } else {
                translate_url(text)
            }
        };
        Self {
            http: url(&options.http_proxy),
            https: url(&options.https_proxy),
            direct: translate_hosts(&options.no_proxy),
        }
    }

    /// Makes a client use these proxies, and none of the environment.
    ///
    /// # Errors
    /// Fails if a URL is invalid.
    pub(crate) fn apply(&self, builder: ClientBuilder) -> reqwest::Result<ClientBuilder> {
        let direct = NoProxy::from_string(&self.direct);
        let mut builder = builder.no_proxy();
        if !self.http.is_empty() {
            builder = builder.proxy(Proxy::http(&self.http)?.no_proxy(direct.clone()));
        }
        if !self.https.is_empty() {
            builder = builder.proxy(Proxy::https(&self.https)?.no_proxy(direct));
        }
        Ok(builder)
    }

    pub(crate) fn into_matcher(self) -> Matcher {
        Matcher::builder()
            .http(self.http)
            .https(self.https)
            .no(self.direct)
            .build()
    }

    pub(crate) fn into_variables(self) -> Vec<(String, String)> {
        let all = [
            ("http_proxy", self.http),
            ("https_proxy", self.https),
            ("no_proxy", self.direct),
        ];
        let set = all.into_iter().filter(|(_, value)| !value.is_empty());
        set.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// In Go, a SOCKS proxy always resolves the names, and a password ends at the last `@`.
fn translate_url(url: &str) -> String {
    let url = match url.strip_prefix("socks5://") {
        Some(rest) => format!("socks5h://{rest}"),
        None => url.to_owned(),
    };
    match url.rsplit_once('@') {
        Some((login, server)) => format!("{}@{server}", login.replace('@', "%40")),
        None => url,
    }
}

/// Only Go knows `*.` and ports in the list of hosts. An entry with a port counts for all ports. Loopback addresses
/// never need a proxy; older versions of `git` know no subnets.
fn translate_hosts(list: &str) -> String {
    let names = list
        .split(',')
        .map(|entry| without_port(entry.trim().trim_start_matches('*')));
    let loopback = ["localhost", "127.0.0.1", "127.0.0.0/8", "::1"];
    let all = loopback
        .into_iter()
        .chain(names.filter(|name| !name.is_empty()));
    Vec::from_iter(all).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_of_registry(url: &str, no_proxy: &str) -> Option<String> {
        let proxies = Proxies::of(&RegistryOptions {
            https_proxy: url.to_owned(),
            no_proxy: no_proxy.to_owned(),
            ..RegistryOptions::default()
        });
        let found = proxies
            .into_matcher()
            .intercept(&"https://reg.test/".parse().unwrap());
        found.map(|proxy| proxy.uri().to_string())
    }

    #[test]
    fn a_socks_proxy_resolves_the_names() {
        let found = proxy_of_registry("socks5://ann:p@ss@proxy:1080", "");
        assert_eq!(found.unwrap(), "socks5h://proxy:1080/");
    }

    #[test]
    fn exceptions_from_the_proxy_may_have_stars_and_ports() {
        let list = "*.corp.test, reg.test:5000,10.0.0.0/8,fd00::1,[fd00::2]:5000,";
        assert_eq!(
            translate_hosts(list),
            "localhost,127.0.0.1,127.0.0.0/8,::1,.corp.test,reg.test,10.0.0.0/8,fd00::1,fd00::2"
        );
        assert_eq!(proxy_of_registry("proxy:3128", "a, *"), None);
    }
}
