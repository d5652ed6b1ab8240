//! The servers that have the images of a registry: its mirrors, and the registry itself.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use http::HeaderMap;
use hyper_util::client::proxy::matcher::Matcher;
use ipnet::IpNet;
use reqwest::Url;
use shoal_proto::error::Failure;

use crate::credentials::Account;
use crate::hosts::{self, Host, Hosts};
use crate::options::RegistryOptions;
use crate::proxy::Proxies;
use crate::tls::{self, Files};

/// Name of Docker Hub in references.
pub(crate) const DOCKER_HUB: &str = "docker.io";

/// Host of Docker Hub's registry.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// Time to wait for a connection to a server.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

/// Relation of a server to a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Registry,
    /// A copy of the registry.
    Mirror,
    /// Another node of the cluster.
    Peer,
}

/// A server that has the images of a registry.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    /// URL before `prefix`, such as `https://registry.example:5000/`.
    pub(crate) base: Url,
    /// `v2/`, unless `base` has this part or its replacement.
    pub(crate) prefix: &'static str,
    /// Whether the server is not asked what a tag means.
    pub(crate) is_for_digests: bool,
    /// Whether the server may lack valid TLS.
    pub(crate) insecure: bool,
    pub(crate) role: Role,
    /// Parameter that all requests for images must have.
    pub(crate) parameter: Option<(&'static str, String)>,
    /// Headers that all requests to this server have.
    pub(crate) headers: HeaderMap,
    pub(crate) http: reqwest::Client,
    /// The proxies of `http`, for messages.
    pub(crate) proxies: Option<Arc<Matcher>>,
}

impl Endpoint {
    /// Returns the name of the server, with the port if it has one.
    pub(crate) fn host(&self) -> String {
        host_of(&self.base)
    }

    /// Returns the account for this server and its token service. Only the registry under its own name gets the
    /// user's `login`; another server is told that name in a parameter. The server's headers may name an account, too.
    pub(crate) fn account(&self, login: &Account) -> Account {
        if self.role == Role::Registry && self.parameter.is_none() && !login.is_anonymous() {
            return login.clone();
        }
        let header = self.headers.get(http::header::AUTHORIZATION);
        header.and_then(Account::from_basic).unwrap_or_default()
    }

    /// Returns the URL of a path of the distribution specification, which is given without `/v2/`.
    pub(crate) fn url(&self, path: &str) -> Option<Url> {
        self.base.join(&format!("./{}{path}", self.prefix)).ok()
    }

    /// Returns the proxy through which a URL is requested, without its password.
    pub(crate) fn proxy_for(&self, url: &Url) -> Option<String> {
        let proxy = self
            .proxies
            .as_ref()?
            .intercept(&url.as_str().parse().ok()?)?;
        proxy.uri().authority().map(ToString::to_string)
    }

    /// Corrects the URL of a registry behind a TLS proxy, which names itself without TLS. A server on another port
    /// may really lack it.
    pub(crate) fn with_tls(&self, mut url: Url) -> Url {
        let is_own = url.host() == self.base.host()
            && url
                .port()
                .is_none_or(|port| Some(port) == self.base.port_or_known_default());
        if self.base.scheme() == "https" && url.scheme() == "http" && is_own {
            // This fails only for changes between special and other schemes.
            let _ = url.set_scheme("https");
        }
        url
    }
}

/// Returns the server that a URL names, with the port if it has one.
pub(crate) fn host_of(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// Returns the servers for the images of a registry in the order in which to ask them. `domain` is
/// the registry's name in references. Mirrors are left out for pushes and logins.
///
/// # Errors
/// Fails if a URL, a proxy or a certificate is invalid.
pub(crate) async fn endpoints(
    options: &RegistryOptions,
    domain: &str,
    with_mirrors: bool,
) -> Result<Vec<Endpoint>, Failure> {
    let mut endpoints = Vec::new();
    if domain == DOCKER_HUB && with_mirrors {
        for mirror in &options.mirrors {
            let base = Url::parse(mirror)
                .map_err(|error| Failure::invalid(format!("invalid mirror {mirror:?}: {error}")))?;
            endpoints.push(endpoint(options, base, None, &Host::default(), Role::Mirror).await?);
        }
    }
    let hosts = match hosts::find(&options.certificates, domain) {
        // A mistake in the settings of a mirror must not stop pushes and logins.
        Err(failure) if !with_mirrors => {
            tracing::warn!(%failure, "ignoring the settings of a registry");
            Hosts::default()
        }
        found => found?,
    };
    // Another server may have images of several registries.
    let namespace = || Some(("ns", domain.to_owned()));
    let host = if domain == DOCKER_HUB {
        DOCKER_HUB_HOST
    } else {
        domain
    };
    let own = base_of(host)?;
    let address = hosts.server.as_ref().unwrap_or(&own);
    for (url, host) in hosts.mirrors.iter().filter(|_| with_mirrors) {
        // The registry itself may be listed with settings for pulls only. It then needs the login.
        let is_own = url == address && is_same_server(url, &own);
        let role = if is_own { Role::Registry } else { Role::Mirror };
        endpoints.push(Endpoint {
            parameter: namespace().filter(|_| !is_own),
            ..endpoint(options, url.clone(), None, host, role).await?
        });
    }
    // containerd's own examples name Docker Hub's server so.
    let named = hosts.server.filter(|url| host_of(url) != DOCKER_HUB);
    let base = named.unwrap_or_else(|| own.clone());
    let spelled = is_same_server(&base, &own).then_some(host);
    endpoints.push(match spelled {
        Some(_) => endpoint(options, base, spelled, &hosts.own, Role::Registry).await?,
        None if with_mirrors => Endpoint {
            parameter: namespace(),
            ..endpoint(options, base, None, &hosts.own, Role::Registry).await?
        },
        None => server(options, host).await?,
    });
    Ok(endpoints)
}

/// Returns the server of a registry. `host` is its name, with the port if it has one.
///
/// # Errors
/// Fails if the name, a proxy or a certificate is invalid.
pub(crate) async fn server(options: &RegistryOptions, host: &str) -> Result<Endpoint, Failure> {
    endpoint(
        options,
        base_of(host)?,
        Some(host),
        &Host::default(),
        Role::Registry,
    )
    .await
}

/// Returns whether two URLs name the same server, with or without TLS.
fn is_same_server(one: &Url, other: &Url) -> bool {
    one.host() == other.host()
        && (one.port() == other.port()
            || one.port_or_known_default() == other.port_or_known_default())
}

fn base_of(host: &str) -> Result<Url, Failure> {
    Url::parse(&format!("https://{host}/"))
        .map_err(|error| Failure::invalid(format!("invalid registry {host:?}: {error}")))
}

/// Prepares a server. `spelled` is its name in a reference, which may have the default port, unlike a URL.
async fn endpoint(
    options: &RegistryOptions,
    mut base: Url,
    spelled: Option<&str>,
    settings: &Host,
    role: Role,
) -> Result<Endpoint, Failure> {
    base.set_path(&format!("{}/", base.path().trim_end_matches('/')));
    let host = host_of(&base);
    let has_tls = base.scheme() != "http";
    let is_listed = is_insecure(options, spelled.unwrap_or(&host)).await;
    let insecure = is_listed || settings.skips_verify || !has_tls;
    let redirects = reqwest::redirect::Policy::none();
    let has_prefix = settings.overrides_path || base.path().ends_with("/v2/");
    let endpoint = Endpoint {
        base,
        prefix: if has_prefix { "" } else { "v2/" },
        is_for_digests: settings.is_for_digests,
        insecure,
        role,
        parameter: None,
        headers: settings.headers.clone(),
        http: client(options, &host, &settings.files, insecure, redirects)?,
        proxies: Some(Arc::new(Proxies::of(options).into_matcher())),
    };
    Ok(if role == Role::Registry && is_listed && has_tls {
        with_scheme(endpoint).await
    } else {
        endpoint
    })
}

/// Returns an HTTP client with the proxies and the certificates for a server.
///
/// # Errors
/// Fails if a proxy or a certificate is invalid.
pub(crate) fn client(
    options: &RegistryOptions,
    host: &str,
    files: &Files,
    insecure: bool,
    redirect: reqwest::redirect::Policy,
) -> Result<reqwest::Client, Failure> {
    let tls = tls::settings(&options.certificates, host, files, insecure)?;
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(redirect)
        .referer(false)
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(&options.user_agent);
    let builder = Proxies::of(options)
        .apply(builder)
        .map_err(|error| Failure::invalid(format!("invalid proxy: {error}")))?;
    builder.build().map_err(|error| Failure::internal(&error))
}

/// Returns the name in `name[:port]`, without the brackets around an IPv6 address.
pub(crate) fn without_port(host: &str) -> &str {
    let name = host.rsplit_once(':').map(|(name, _)| name);
    let name = name.filter(|name| name.ends_with(']') || !name.contains(':'));
    name.unwrap_or(host).trim_matches(['[', ']'])
}

/// Returns whether a registry may lack valid TLS, because its name or one of its addresses is
/// configured so. Loopback addresses count only if the reference contains them: a false answer of a
/// name server must not switch TLS off.
async fn is_insecure(options: &RegistryOptions, host: &str) -> bool {
    if options
        .insecure_hosts
        .iter()
        .any(|insecure| insecure.trim_end_matches('/').eq_ignore_ascii_case(host))
    {
        return true;
    }
    let name = without_port(host);
    let contains = |address: &IpAddr| {
        let address = address.to_canonical();
        let mut subnets = options.insecure_subnets.iter();
        subnets.any(|subnet| subnet.contains(&address))
    };
    if let Ok(address) = name.parse() {
        return contains(&address);
    }
    if name == "localhost" {
        return contains(&Ipv4Addr::LOCALHOST.into());
    }
    if name.ends_with(".localhost") {
        let found = tokio::net::lookup_host((name, 0)).await;
        let is_here = found.is_ok_and(|mut all| all.all(|address| address.ip().is_loopback()));
        return is_here && contains(&Ipv4Addr::LOCALHOST.into());
    }
    let is_configured = |subnet: &IpNet| !subnet.addr().is_loopback();
    if host == DOCKER_HUB_HOST || !options.insecure_subnets.iter().any(is_configured) {
        return false;
    }
    match tokio::net::lookup_host((name, 0)).await {
        Ok(addresses) => {
            let mut addresses = addresses.map(|address| address.ip());
            addresses.any(|address| !address.is_loopback() && contains(&address))
        }
        Err(_) => false,
    }
}

/// Selects HTTP for an insecure registry that does not answer over TLS.
async fn with_scheme(registry: Endpoint) -> Endpoint {
    let Some(url) = registry.url("") else {
        return registry;
    };
    let answer = tokio::time::timeout(CONNECT_TIMEOUT, registry.http.get(url).send()).await;
    if matches!(answer, Ok(Ok(_))) {
        return registry;
    }
    let mut plain = registry.clone();
    // `set_scheme` refuses only changes between special and other schemes.
    if plain.base.set_scheme("http").is_err() {
        return registry;
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_and_configured_registries_may_lack_tls() {
        let options = RegistryOptions {
            insecure_hosts: vec!["reg.test:5000".to_owned()],
            insecure_subnets: ["127.0.0.0/8", "::1/128", "10.1.0.0/16"]
                .map(|subnet| subnet.parse().unwrap())
                .to_vec(),
            ..RegistryOptions::default()
        };
        for (host, insecure) in [
            ("reg.test:5000", true),
            ("reg.test", false),
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("10.1.2.3", true),
            ("10.2.2.3:443", false),
            ("localhost:5000", true),
        ] {
            assert_eq!(is_insecure(&options, host).await, insecure, "{host}");
        }
    }
}
