//! Servers of any registry, from the file `hosts.toml` in the registry's folder. containerd reads the same
//! file.

use std::io;
use std::path::{Path, PathBuf};

use http::{HeaderMap, HeaderName, HeaderValue};
use reqwest::Url;
use serde::Deserialize;
use shoal_proto::error::Failure;
use toml::{Table, Value};

use crate::tls::Files;

/// The servers of a registry.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    /// Mirrors in the order in which to ask them.
    pub(crate) mirrors: Vec<(Url, Host)>,
    /// Address of the registry itself, if the file names one.
    pub(crate) server: Option<Url>,
    /// Settings for the registry itself.
    pub(crate) own: Host,
}

impl Hosts {
    /// Takes the last mirror for the registry itself if it has that address and all capabilities. It then gets
    /// logins and pushes.
    fn find_own(&mut self, domain: &str) {
        let is_own = |(url, host): &mut (Url, Host)| {
            let plain = format!("{}://{domain}", url.scheme());
            let server = self.server.clone().or_else(|| url_of(&plain).ok());
            server.as_ref() == Some(url) && host.takes_pushes && !host.is_for_digests
        };
        if let Some((url, mut host)) = self.mirrors.pop_if(is_own) {
            let top = std::mem::take(&mut self.own);
            host.skips_verify |= top.skips_verify;
            host.files.authorities.extend(top.files.authorities);
            host.files.identity = host.files.identity.or(top.files.identity);
            let mut headers = top.headers;
            headers.extend(host.headers);
            (self.server, self.own) = (Some(url), Host { headers, ..host });
        }
    }
}

/// The settings of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// Whether the server may lack valid TLS.
    pub(crate) skips_verify: bool,
    /// Whether the server is not trusted to say what a tag means.
    pub(crate) is_for_digests: bool,
    takes_pushes: bool,
    /// Whether the path of the URL takes the place of `/v2`.
    pub(crate) overrides_path: bool,
    /// Headers of all requests to the server, such as its own credentials.
    pub(crate) headers: HeaderMap,
    pub(crate) files: Files,
}

/// The settings of a server as the file has them.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    capabilities: Option<Vec<String>>,
    skip_verify: bool,
    override_path: bool,
    header: Table,
    ca: Option<Value>,
    client: Option<Value>,
    /// All servers have the same time limit.
    #[serde(rename = "dial_timeout")]
    _dial_timeout: Option<Value>,
}

impl Written {
    fn parse(settings: Value) -> Result<Self, String> {
        settings.try_into().map_err(|error| format!("{error}"))
    }

    fn can(&self, capability: &str) -> bool {
        let listed = self.capabilities.as_deref().unwrap_or_default();
        listed.is_empty()
            || listed
                .iter()
                .any(|one| one.eq_ignore_ascii_case(capability))
    }

    /// Checks the settings. Paths may be relative to `folder`.
    fn host(&self, folder: &Path) -> Result<Host, String> {
        let path = |value: &Value| {
            let path = value.as_str().map(|path| folder.join(path));
            path.ok_or_else(|| "ca and client take the names of files".to_owned())
        };
        // Without a file for the key, that of the certificate has it.
        let identity = |value: &Value| match several(value) {
            [certificate, key] if key.as_str() != Some("") => Ok((path(certificate)?, path(key)?)),
            [both] | [both, _] => Ok((path(both)?, path(both)?)),
            _ => Err("client takes a certificate and its key".to_owned()),
        };
        let authorities = self.ca.iter().flat_map(several).map(path);
        let client = self.client.iter().flat_map(several).next();
        Ok(Host {
            skips_verify: self.skip_verify,
            is_for_digests: !self.can("resolve"),
            takes_pushes: self.can("push"),
            overrides_path: self.override_path,
            headers: headers(&self.header)?,
            files: Files {
                authorities: authorities.collect::<Result<_, _>>()?,
                identity: client.map(identity).transpose()?,
            },
        })
    }
}

/// Returns the servers of the registry `domain`. The first file decides about the registry itself.
///
/// # Errors
/// Fails if a file is invalid or has a setting that is not supported.
pub(crate) fn find(folders: &[PathBuf], domain: &str) -> Result<Hosts, Failure> {
    let mut found: Option<Hosts> = None;
    for folder in folders {
        let folder = folder.join(domain);
        let path = folder.join("hosts.toml");
        let hosts = match shoal_proto::syntax::text::read(&path) {
            Ok(text) => read(&folder, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => Err(format!("cannot read the file: {error}")),
        };
        let hosts =
            hosts.map_err(|reason| Failure::invalid(format!("{}: {reason}", path.display())))?;
        match &mut found {
            Some(first) => first.mirrors.extend(hosts.mirrors),
            None => found = Some(hosts),
        }
    }
    let mut hosts = found.unwrap_or_default();
    hosts.find_own(domain);
    Ok(hosts)
}

fn read(folder: &Path, text: &str) -> Result<Hosts, String> {
    let mut file: Table = text.parse().map_err(|error| format!("{error}"))?;
    let listed = match file.remove("host") {
        None => Table::new(),
        Some(Value::Table(hosts)) => hosts,
        Some(_) => return Err("\"host\" must be a table".to_owned()),
    };
    let server = match file.remove("server") {
        None => None,
        Some(Value::String(url)) => Some(url).filter(|url| !url.is_empty()),
        Some(_) => return Err("\"server\" must be a text".to_owned()),
    };
    // Other keys at the top have no effect in containerd either.
    file.retain(|key, _| ["skip_verify", "override_path", "header", "ca", "client"].contains(&key));
    let mut hosts = Hosts {
        mirrors: Vec::new(),
        server: server.as_deref().map(url_of).transpose()?,
        own: Written::parse(Value::Table(file))?.host(folder)?,
    };
    for (url, settings) in listed {
        let mirror = || {
            let written = Written::parse(settings)?;
            let mirror = (url_of(&url)?, written.host(folder)?);
            Ok::<_, String>(written.can("pull").then_some(mirror))
        };
        hosts
            .mirrors
            .extend(mirror().map_err(|reason| format!("host {url:?}: {reason}"))?);
    }
    Ok(hosts)
}

fn url_of(text: &str) -> Result<Url, String> {
    let scheme = if text.contains("://") { "" } else { "https://" };
    Url::parse(&format!("{scheme}{text}")).map_err(|error| format!("invalid URL {text:?}: {error}"))
}

/// Returns the elements of a list, or the value itself.
fn several(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Reads headers. Each has one value or a list of values.
fn headers(table: &Table) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, values) in table {
        let key: HeaderName = name
            .parse()
            .map_err(|_| format!("invalid name of a header: {name:?}"))?;
        for value in several(values) {
            let value = value
                .as_str()
                .and_then(|text| HeaderValue::from_str(text).ok());
            let value = value.ok_or_else(|| format!("invalid value of the header {name:?}"))?;
            headers.append(key.clone(), value);
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_read_in_their_order() {
        let text = "\u{feff}server = \"https://reg.test\"\r\n\r\n\
            [host.\"https://z.test\"]\r\ncapabilities = [\"pull\", \"resolve\"]\r\n\
            [host.\"https://z.test\".header]\r\nAuthorization = \"Basic eA==\"\r\n\
            [host.\"https://push.test\"]\r\ncapabilities = [\"push\"]\r\n\
            [host.\"a.test:5000\"]\r\nskip_verify = true\r\n";
        let found = read(Path::new("/"), text).unwrap().mirrors;
        let urls: Vec<_> = found.iter().map(|(url, _)| url.as_str()).collect();
        assert_eq!(urls, ["https://z.test/", "https://a.test:5000/"]);
        assert_eq!(found[0].1.headers["authorization"], "Basic eA==");
        assert_eq!(
            [found[0].1.skips_verify, found[1].1.skips_verify],
            [false, true]
        );
    }

    #[test]
    fn only_an_equal_host_that_takes_pushes_is_the_registry_itself() {
        for (text, is_own) in [
            ("[host.'http://reg.test']", true),
            ("server = 'https://reg.test'\n[host.'reg.test']", true),
            (
                "server = 'https://reg.test'\n[host.'http://reg.test']",
                false,
            ),
            (
                "[host.'reg.test']\ncapabilities = ['pull', 'resolve']",
                false,
            ),
            ("[host.'reg.test/cache']", false),
        ] {
            let mut hosts = read(Path::new("/"), text).unwrap();
            hosts.find_own("reg.test");
            assert_eq!(hosts.mirrors.is_empty(), is_own, "{text}");
        }
    }

    #[test]
    fn certificates_are_named_in_every_form() {
        for (client, key) in [
            ("'c.pem'", "/in/c.pem"),
            ("['c.pem']", "/in/c.pem"),
            ("[['c.pem', '']]", "/in/c.pem"),
            ("[['c.pem', '/k.pem']]", "/k.pem"),
        ] {
            let text = format!("ca = ['a.pem', '/b.pem']\nclient = {client}");
            let files = read(Path::new("/in"), &text).unwrap().own.files;
            assert_eq!(
                files.authorities,
                ["/in/a.pem", "/b.pem"].map(PathBuf::from)
            );
            assert_eq!(files.identity, Some(("/in/c.pem".into(), key.into())));
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, reason) in [
            ("[host", "line 1"),
            ("host = 1", "must be a table"),
            ("[host.\"https://a.test\"]\nca = 1", "a.test"),
            ("[host.a]\nskip_verfy = true", "skip_verfy"),
            ("[host.\"https://a.test\".header]\nx = 1", "header"),
        ] {
            let error = read(Path::new("/"), text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
