//! Options for registries: mirrors, registries without valid TLS, and proxies.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use ipnet::IpNet;
use shoal_engine::options::DOCKER_RELEASE;
use shoal_engine::registry::RegistryOptions;

use super::settings::Reader;

/// Options for pulls and pushes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Registries {
    /// URLs of the mirrors of Docker Hub, each with a trailing slash.
    pub(crate) mirrors: Vec<String>,
    /// Host names and subnets of registries without valid TLS, as the user wrote them.
    pub(crate) insecure: Vec<String>,
    /// Programs that know the credentials for registries, by the address of the registry.
    pub(crate) helpers: BTreeMap<String, String>,
    /// Whether a manager gives the logins of these programs to the nodes that run a service.
    pub(crate) shares_helper_logins: bool,
    /// Whether to keep the packed layers of pulled images.
    pub(crate) keep_packed: bool,
    /// Time in which all packed content of images is checked once; `None` for no checks.
    pub(crate) check_period: Option<Duration>,
    /// Maximum number of bytes per second that the node sends to other nodes for images; `None` for no limit.
    pub(crate) send_rate: Option<u64>,
    /// Maximum number of layers that the daemon downloads at the same time.
    pub(crate) max_downloads: i64,
    /// Maximum number of layers that the daemon uploads at the same time.
    pub(crate) max_uploads: i64,
    /// Maximum number of attempts in a row that bring nothing new to a transfer.
    pub(crate) max_attempts: i64,
}

/// Proxies for the daemon's own downloads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Proxies {
    /// URL of the proxy for HTTP; empty without a proxy.
    pub(crate) http: String,
    /// URL of the proxy for HTTPS; empty without a proxy.
    pub(crate) https: String,
    /// Comma-separated hosts to connect to without a proxy.
    pub(crate) none: String,
}

impl Registries {
    /// Reads and checks the options. Errors have the same texts as in dockerd.
    pub(super) fn read(reader: &Reader) -> anyhow::Result<Self> {
        let insecure = reader.list("insecure-registries");
        let insecure = insecure.iter().map(|registry| insecure_registry(registry));
        let insecure = insecure.collect::<Result<_, _>>()?;
        let positive = |key: &str, default: i64, least: i64| match reader.number(key) {
            Some(number) if number < least => bail!("invalid {}: {number}", key.replace('-', " ")),
            Some(0) | None => Ok(default),
            Some(number) => Ok(number),
        };
        Ok(Self {
            mirrors: mirrors(&reader.list("registry-mirrors"))?,
            insecure,
            helpers: reader.pairs("credential-helpers"),
            shares_helper_logins: reader.switch("share-helper-logins").unwrap_or(false),
            keep_packed: reader.switch("keep-packed-layers").unwrap_or(true),
            check_period: check_period(reader.number("image-check-days"))?,
            send_rate: send_rate(reader.number("image-send-limit"))?,
            max_downloads: positive("max-concurrent-downloads", 3, 0)?,
            max_uploads: positive("max-concurrent-uploads", 5, 0)?,
            max_attempts: positive("max-download-attempts", 5, 0)?,
        })
    }

    /// Returns the subnets of registries without valid TLS, which always include loopback.
    pub(crate) fn insecure_subnets(&self) -> Vec<String> {
        let given = self
            .insecure
            .iter()
            .filter(|registry| registry.parse::<IpNet>().is_ok())
            .cloned();
        let mut all: Vec<String> = given
            .chain(["::1/128", "127.0.0.0/8"].map(str::to_owned))
            .collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns the options of the engine's registry client.
    pub(crate) fn client(&self, proxies: &Proxies, version: &str) -> RegistryOptions {
        let count = |number: i64| usize::try_from(number).unwrap_or(1);
        RegistryOptions {
            mirrors: self.mirrors.clone(),
            insecure_hosts: self.insecure_hosts().cloned().collect(),
            insecure_subnets: self
                .insecure_subnets()
                .iter()
                .filter_map(|subnet| subnet.parse().ok())
                .collect(),
            credential_helpers: self.helpers.clone(),
            shares_helper_logins: self.shares_helper_logins,
            http_proxy: proxies.http.clone(),
            https_proxy: proxies.https.clone(),
            no_proxy: proxies.none.clone(),
            max_downloads: count(self.max_downloads),
            max_uploads: count(self.max_uploads),
            max_attempts: count(self.max_attempts),
            // Some gateways let only Docker through.
            user_agent: format!("docker/{DOCKER_RELEASE} shoal/{version}"),
            keep_packed: self.keep_packed,
            check_period: self.check_period,
            send_rate: self.send_rate,
            ..RegistryOptions::default()
        }
    }

    /// Returns the host names of registries without valid TLS.
    pub(crate) fn insecure_hosts(&self) -> impl Iterator<Item = &String> {
        self.insecure
            .iter()
            .filter(|registry| registry.parse::<IpNet>().is_err())
    }
}

impl Proxies {
    /// Returns the proxy for HTTP, the proxy for HTTPS and the excluded hosts, without passwords.
    pub(crate) fn shown(&self) -> [String; 3] {
        [
            super::merge::mask_credentials(&self.http),
            super::merge::mask_credentials(&self.https),
            self.none.clone(),
        ]
    }

    /// Reads and checks the proxies. As in dockerd, environment variables replace missing options.
    ///
    /// # Errors
    /// Fails if a proxy is not a valid URL.
    pub(super) fn read(reader: &Reader) -> anyhow::Result<Self> {
        let of = |key: &str, names: [&str; 2]| {
            let from_environment = || {
                names
                    .iter()
                    .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
            };
            reader
                .text(key)
                .or_else(from_environment)
                .unwrap_or_default()
        };
        let proxies = Self {
            http: of("http-proxy", ["HTTP_PROXY", "http_proxy"]),
            https: of("https-proxy", ["HTTPS_PROXY", "https_proxy"]),
            none: of("no-proxy", ["NO_PROXY", "no_proxy"]),
        };
        for (name, url) in [
            ("http-proxy", &proxies.http),
            ("https-proxy", &proxies.https),
        ] {
            check_proxy(url).with_context(|| format!("invalid {name}"))?;
        }
        Ok(proxies)
    }
}

/// Returns the period of a number of days; `None` for zero days.
fn check_period(days: Option<i64>) -> anyhow::Result<Option<Duration>> {
    match days.unwrap_or(28) {
        0 => Ok(None),
        days @ 1..=3650 => Ok(Some(Duration::from_secs(days.unsigned_abs() * 24 * 3600))),
        days => bail!("invalid image-check-days {days}: must be between 0 and 3650"),
    }
}

/// Converts a limit in megabytes per second to bytes; `None` for no limit.
fn send_rate(megabytes: Option<i64>) -> anyhow::Result<Option<u64>> {
    match megabytes.unwrap_or(0) {
        0 => Ok(None),
        megabytes @ 1..=1_000_000 => Ok(Some(megabytes.unsigned_abs() * 1_000_000)),
        megabytes => bail!("invalid image-send-limit {megabytes}: must be between 0 and 1000000"),
    }
}

/// Checks the URL of a proxy. `host:port` without a scheme is also valid, as it is for other
/// programs that read the proxy from environment variables.
fn check_proxy(url: &str) -> anyhow::Result<()> {
    if url.is_empty() {
        return Ok(());
    }
    let shown = super::merge::mask_credentials(url);
    let Ok(parsed) = url.parse::<http::Uri>() else {
        bail!("{shown:?} is not a URL")
    };
    let is_known = parsed
        .scheme_str()
        .is_none_or(|scheme| ["http", "https", "socks5", "socks5h"].contains(&scheme));
    if parsed.authority().is_none() || !is_known {
        bail!(
            "{shown:?} is invalid: expected http://host:port, https://host:port or \
             socks5://host:port"
        );
    }
    Ok(())
}

/// Returns the URLs of mirrors in their order, each only once.
fn mirrors(texts: &[String]) -> anyhow::Result<Vec<String>> {
    let mut urls = Vec::new();
    for text in texts {
        let url = mirror(text)?;
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    Ok(urls)
}

fn mirror(text: &str) -> anyhow::Result<String> {
    let Ok(parsed) = text.parse::<http::Uri>() else {
        bail!("invalid mirror: {text:?} is not a valid URI")
    };
    let scheme = parsed.scheme_str().unwrap_or_default();
    if !["http", "https"].contains(&scheme) {
        bail!("invalid mirror: unsupported scheme {scheme:?} in {text:?}");
    }
    if parsed
        .authority()
        .is_some_and(|authority| authority.as_str().contains('@'))
    {
        bail!(
            "invalid mirror: username/password not allowed in URI {:?}",
            super::merge::mask_credentials(text)
        );
    }
    if text.contains(['?', '#']) {
        bail!("invalid mirror: query or fragment at end of the URI {text:?}");
    }
    Ok(format!("{}/", text.trim_end_matches('/')))
}

/// Returns the host or subnet of an insecure registry. As in dockerd, it may be written as a URL.
fn insecure_registry(text: &str) -> anyhow::Result<String> {
    let is_http = |scheme: &str| ["http", "https"].contains(&scheme.to_lowercase().as_str());
    let url = text.split_once("://").filter(|(scheme, _)| is_http(scheme));
    let registry = url.map_or(text, |(_, rest)| rest.trim_end_matches('/'));
    check_insecure(registry)?;
    Ok(registry.to_owned())
}

fn check_insecure(registry: &str) -> anyhow::Result<()> {
    if registry.parse::<IpNet>().is_ok() {
        return Ok(());
    }
    if registry.contains("://") {
        bail!("insecure registry {registry} should not contain '://'");
    }
    let bare = registry.strip_suffix('/').unwrap_or(registry);
    if bare.starts_with('-') || bare.ends_with('-') {
        bail!("invalid index name ({registry}). Cannot begin or end with a hyphen");
    }
    match bare.parse::<http::uri::Authority>() {
        Ok(authority)
            if !bare.contains('@')
                && (authority.port_u16().is_some() || authority.host().len() == bare.len()) =>
        {
            Ok(())
        }
        _ => bail!("insecure registry {registry} is not valid: invalid host {registry:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_and_registries_are_checked_as_dockerd_checks_them() {
        assert_eq!(
            mirror("https://mirror.local/hub").expect("mirror"),
            "https://mirror.local/hub/"
        );
        let twice = ["http://b", "http://a", "http://b/"].map(str::to_owned);
        assert_eq!(
            mirrors(&twice).expect("mirrors"),
            ["http://b/", "http://a/"]
        );
        for (text, expected) in [
            ("ftp://x", "unsupported scheme \"ftp\" in \"ftp://x\""),
            ("https://u:secret@x", "username/password not allowed"),
            ("https://x/y?z", "query or fragment at end"),
        ] {
            let error = mirror(text).expect_err(text).to_string();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
        for fine in ["reg.local:5000", "10.0.0.0/8", "fd00::/8", "localhost"] {
            assert!(check_insecure(fine).is_ok(), "{fine}");
        }
        assert_eq!(insecure_registry("HTTP://x:5/").expect("a URL"), "x:5");
        for wrong in ["ftp://x", "-x", "reg:99999x", "a b"] {
            assert!(insecure_registry(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn images_are_checked_every_four_weeks_by_default() {
        let day = Duration::from_secs(24 * 3600);
        for (days, period) in [
            (None, Some(28 * day)),
            (Some(1), Some(day)),
            (Some(0), None),
        ] {
            assert_eq!(check_period(days).expect("valid"), period);
        }
        for wrong in [-1, 3651] {
            let error = check_period(Some(wrong)).expect_err("accepted").to_string();
            assert!(error.contains("between 0 and 3650"), "{error}");
        }
    }

    #[test]
    fn a_proxy_is_a_url_and_its_password_is_never_shown() {
        assert!(check_proxy("http://user:secret@proxy:3128").is_ok());
        let error = check_proxy("ftp://user:secret@proxy")
            .expect_err("scheme")
            .to_string();
        assert!(
            error.contains("xxxxx:xxxxx@proxy") && !error.contains("secret"),
            "{error}"
        );
    }
}
