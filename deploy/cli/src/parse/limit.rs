//! Parsers for `--ulimit nofile=1024:2048`, `--add-host name:ip` and `--cap-add NET_ADMIN`.

use shoal_api_types::Ulimit;

/// Parses `name=soft[:hard]` into the API's `Ulimit`.
pub(crate) fn ulimit(text: &str) -> Result<Ulimit, String> {
    let invalid = |why: &str| {
        format!(
            "invalid ulimit argument '{text}': {why} (expected name=soft[:hard], for example \
             nofile=1024:2048)"
        )
    };

    let (name, limits) = text.split_once('=').ok_or_else(|| invalid("no value"))?;
    let name = name.to_ascii_lowercase();
    if !shoal_proto::spec::Ulimit::NAMES.contains(&name.as_str()) {
        return Err(invalid("unknown name"));
    }

    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| {
        text.parse::<i64>()
            .ok()
            .filter(|limit| *limit >= -1)
            .ok_or_else(|| invalid("not a number"))
    };

    let soft = number(soft)?;
    let hard = number(hard)?;
    if hard != -1 && (soft == -1 || soft > hard) {
        return Err(invalid("the soft limit is above the hard limit"));
    }

    Ok(Ulimit { name, hard, soft })
}

/// Parses `name:ip` or `name=ip` into a host name and an address. The address may also be
/// `host-gateway`, which the daemon replaces with the host's address.
pub(crate) fn extra_host(text: &str) -> Result<(String, String), String> {
    let invalid = || format!("bad format for add-host: '{text}' (expected name:ip)");
    let (name, address) = text
        .split_once('=')
        .or_else(|| text.split_once(':'))
        .ok_or_else(invalid)?;
    let bare = address.trim_start_matches('[').trim_end_matches(']');
    if name.is_empty() || (bare != "host-gateway" && bare.parse::<std::net::IpAddr>().is_err()) {
        return Err(invalid());
    }
    Ok((name.to_owned(), bare.to_owned()))
}

/// Returns the last of the ulimits with each name.
pub(crate) fn last_ulimits(flags: &[Ulimit]) -> Vec<Ulimit> {
    let mut limits: Vec<Ulimit> = Vec::new();
    for flag in flags {
        limits.retain(|earlier| earlier.name != flag.name);
        limits.push(flag.clone());
    }
    limits
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn ulimits() {
        assert_eq!(
            ulimit("noFile=1024:2048"),
            Ok(typed(json!({"Name": "nofile", "Soft": 1024, "Hard": 2048})))
        );
        assert_eq!(
            ulimit("core=-1"),
            Ok(typed(json!({"Name": "core", "Soft": -1, "Hard": -1})))
        );
        for text in ["nofile", "weird=1", "nofile=2:1", "nofile=-2", "nofile=x"] {
            assert!(ulimit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn extra_hosts() {
        assert_eq!(
            extra_host("db:10.0.0.1"),
            Ok(("db".to_owned(), "10.0.0.1".to_owned()))
        );
        assert_eq!(
            extra_host("db=[::1]"),
            Ok(("db".to_owned(), "::1".to_owned()))
        );
        assert_eq!(extra_host("db:host-gateway").unwrap().1, "host-gateway");
        assert!(extra_host("db").is_err() && extra_host(":1.2.3.4").is_err());
    }
}
