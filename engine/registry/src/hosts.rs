//! Mirrors of any registry, from the file `hosts.toml` in the registry's folder. containerd reads the same
//! file.

use std::io;
use std::path::{Path, PathBuf};

use http::{HeaderMap, HeaderName, HeaderValue};
use reqwest::Url;
use serde::Deserialize;
use shoal_proto::error::Failure;
use toml::{Table, Value};

/// A mirror of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mirror {
    pub(crate) url: Url,
    /// Whether the mirror may lack valid TLS.
    pub(crate) insecure: bool,
    /// Headers of all requests to the mirror, such as its own credentials.
    pub(crate) headers: HeaderMap,
}

/// The settings of a mirror.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Host {
    #[serde(default)]
    capabilities: Option<Vec<String>>,
    #[serde(default)]
    skip_verify: bool,
    #[serde(default)]
    header: Table,
}

/// Returns the mirrors of the registry `domain` in the order in which to ask them.
///
/// # Errors
/// Fails if a file is invalid or has a setting that is not supported.
pub(crate) fn mirrors(folders: &[PathBuf], domain: &str) -> Result<Vec<Mirror>, Failure> {
    let mut mirrors = Vec::new();
    for folder in folders {
        let path = folder.join(domain).join("hosts.toml");
        match shoal_proto::text::read(&path) {
            Ok(text) => mirrors.extend(read(&path, &text)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let text = format!("cannot read {}: {error}", path.display());
                return Err(Failure::invalid(text));
            }
        }
    }
    Ok(mirrors)
}

fn read(path: &Path, text: &str) -> Result<Vec<Mirror>, Failure> {
    let invalid = |reason: String| Failure::invalid(format!("{}: {reason}", path.display()));
    let file: Table = text.parse().map_err(|error| invalid(format!("{error}")))?;
    let hosts = match file.get("host") {
        None => return Ok(Vec::new()),
        Some(Value::Table(hosts)) => hosts,
        Some(_) => return Err(invalid("\"host\" must be a table".to_owned())),
    };
    let mut mirrors = Vec::new();
    for (url, settings) in hosts {
        let named = |reason: String| invalid(format!("host {url:?}: {reason}"));
        let host: Host = settings
            .clone()
            .try_into()
            .map_err(|error| named(format!("{error}")))?;
        let can_pull = host
            .capabilities
            .is_none_or(|capabilities| capabilities.iter().any(|one| one == "pull"));
        if !can_pull {
            continue;
        }
        let full = if url.contains("://") {
            url.clone()
        } else {
            format!("https://{url}")
        };
        let url = Url::parse(&full).map_err(|error| named(error.to_string()))?;
        mirrors.push(Mirror {
            insecure: host.skip_verify || url.scheme() == "http",
            headers: headers(&host.header).map_err(named)?,
            url,
        });
    }
    Ok(mirrors)
}

/// Reads headers. Each has one value or a list of values.
fn headers(table: &Table) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, values) in table {
        let key: HeaderName = name
            .parse()
            .map_err(|_| format!("invalid name of a header: {name:?}"))?;
        let values = match values {
            Value::Array(values) => values.as_slice(),
            value => std::slice::from_ref(value),
        };
        for value in values {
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
        let found = read(Path::new("hosts.toml"), text).unwrap();
        let urls: Vec<_> = found.iter().map(|mirror| mirror.url.as_str()).collect();
        assert_eq!(urls, ["https://z.test/", "https://a.test:5000/"]);
        assert_eq!(found[0].headers["authorization"], "Basic eA==");
        assert_eq!([found[0].insecure, found[1].insecure], [false, true]);
    }

    #[test]
    fn errors_name_the_file_and_the_mirror() {
        for (text, reason) in [
            ("[host", "hosts.toml"),
            ("host = 1", "must be a table"),
            ("[host.\"https://a.test\"]\nca = \"x\"", "a.test"),
            ("[host.\"https://a.test\".header]\nx = 1", "header"),
        ] {
            let failure = read(Path::new("hosts.toml"), text).unwrap_err();
            assert!(failure.message.contains(reason), "{}", failure.message);
        }
    }
}
