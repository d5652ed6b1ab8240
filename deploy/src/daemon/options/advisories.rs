//! The options for advisories.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use shoal_operations::advisories::{AdvisoryOptions, Ecosystem};
use shoal_proto::syntax::duration;
use strum::IntoEnumIterator;

use super::settings::Reader;

const OSV_BUCKET: &str = "https://osv-vulnerabilities.storage.googleapis.com";

pub(super) fn read(reader: &Reader<'_>) -> anyhow::Result<AdvisoryOptions> {
    let text = |key, default: &str| reader.text(key).unwrap_or_else(|| default.to_owned());

    let source = text("advisory-source", OSV_BUCKET);
    let source = source.trim_end_matches('/').to_owned();
    ensure!(
        source.starts_with("https://") || source.starts_with("http://"),
        "invalid advisory-source: expected a URL with https:// or http://"
    );

    let ecosystems = match reader.text("advisory-ecosystems") {
        Some(names) => names.split(',').map(|name| name.trim().parse()).collect(),
        None => Ok(Ecosystem::iter().collect()),
    };
    let update_every = match text("advisory-update-every", "off").as_str() {
        "off" => None,
        every => Some(time("advisory-update-every", every)?),
    };

    Ok(AdvisoryOptions {
        source,
        ecosystems: ecosystems.map_err(|error: String| anyhow!("advisory-ecosystems: {error}"))?,
        update_every,
        max_age: time("advisory-max-age", &text("advisory-max-age", "14d"))?,
    })
}

fn time(key: &str, text: &str) -> anyhow::Result<Duration> {
    let time = duration::positive(text).ok();
    time.with_context(|| format!("invalid {key} {text:?}: expected a time such as 24h"))
}

#[cfg(test)]
mod tests {
    use serde_json::Map;

    use super::*;

    #[test]
    fn nothing_is_downloaded_unasked() {
        assert_eq!(read(&Reader::new(&Map::new())).unwrap().update_every, None);
    }

    #[test]
    fn errors_name_their_option() {
        for (key, value) in [
            ("advisory-source", "/srv/osv"),
            ("advisory-ecosystems", "Debian,Fedora"),
            ("advisory-update-every", "0s"),
            ("advisory-max-age", "long"),
        ] {
            let given = Map::from_iter([(key.into(), value.into())]);
            let error = read(&Reader::new(&given)).unwrap_err();
            assert!(error.to_string().contains(key), "{error}");
        }
    }
}
