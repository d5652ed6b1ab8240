//! Query strings, decoded as dockerd does.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use shoal_engine::model::Filters;
use shoal_proto::time::Timestamp;

use crate::error::ApiError;

/// Seconds from 1970 back to the year 1.
const GO_ZERO_TIME: &str = "-62135596800";

/// The parameters of a request, in their order. If a parameter is repeated, its first value counts.
/// Only [`Query::all`] returns all values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<Parameter>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Parameter {
    name: String,
    value: String,
    /// The value before bytes that are not UTF-8 were replaced.
    bytes: Vec<u8>,
}

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        Self(
            pairs
                .map(|pair| {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    let bytes = decode_bytes(value, true);
                    Parameter {
                        name: decode(key, true),
                        value: String::from_utf8_lossy(&bytes).into_owned(),
                        bytes,
                    }
                })
                .collect(),
        )
    }

    /// Adds the parameters of a form. As in Go, they count before those of the URL.
    pub(crate) fn prepend(&mut self, form: &[u8]) {
        self.0
            .splice(..0, Self::parse(&String::from_utf8_lossy(form)).0);
    }

    /// Returns a text that [`Self::parse`] reads as the same parameters.
    pub(crate) fn encoded(&self) -> String {
        let pair =
            |one: &Parameter| format!("{}={}", encode(one.name.as_bytes()), encode(&one.bytes));
        self.0.iter().map(pair).collect::<Vec<_>>().join("&")
    }

    fn parameter(&self, key: &str) -> Option<&Parameter> {
        self.0.iter().find(|parameter| parameter.name == key)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.parameter(key)
            .map(|parameter| parameter.value.as_str())
    }

    /// Returns the path in a parameter, or an empty path if the parameter is absent. The path has
    /// exactly the bytes of the request.
    pub(crate) fn path(&self, key: &str) -> &Path {
        let bytes = self.parameter(key).map(|parameter| &parameter.bytes[..]);
        Path::new(OsStr::from_bytes(bytes.unwrap_or_default()))
    }

    /// Returns the value, or an empty text if the parameter is absent.
    pub(crate) fn text(&self, key: &str) -> &str {
        self.get(key).unwrap_or("")
    }

    /// Returns the value if the parameter is present and not empty.
    pub(crate) fn non_empty(&self, key: &str) -> Option<String> {
        self.get(key)
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
    }

    /// Returns all values of a repeated parameter.
    pub(crate) fn all(&self, key: &str) -> Vec<String> {
        self.0
            .iter()
            .filter(|parameter| parameter.name == key)
            .map(|parameter| parameter.value.clone())
            .collect()
    }

    /// Returns whether the parameter is true. As in dockerd's `BoolValue`, every value is true
    /// except an empty one, `0`, `no`, `false` and `none`.
    pub(crate) fn flag(&self, key: &str) -> bool {
        let value = self.text(key).trim().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Returns whether the parameter is true, or `default` if it is absent, as dockerd's
    /// `BoolValueOrDefault` does.
    pub(crate) fn flag_or(&self, key: &str, default: bool) -> bool {
        if self.get(key).is_some() {
            self.flag(key)
        } else {
            default
        }
    }

    /// Returns the number in a parameter, or `None` if the parameter is absent or empty. Fails if
    /// the value is not a number.
    pub(crate) fn number<T: std::str::FromStr>(&self, key: &str) -> Result<Option<T>, ApiError> {
        let Some(value) = self.non_empty(key) else {
            return Ok(None);
        };
        value
            .parse()
            .map(Some)
            .map_err(|_| ApiError::invalid(format!("invalid value {value:?} of parameter {key}")))
    }

    /// Returns the `version` parameter, which every request to update a cluster object must have.
    /// Fails with dockerd's message if it is missing or not a number.
    pub(crate) fn version(&self, what: &str) -> Result<u64, ApiError> {
        let value = self.text("version");
        value.parse().map_err(|_| {
            ApiError::invalid(format!(
                "invalid {what} version '{value}': strconv.ParseUint: parsing {value:?}: invalid \
                 syntax"
            ))
        })
    }

    /// Returns the `filters` parameter. Fails if it is not JSON in one of the two forms that
    /// dockerd accepts.
    pub(crate) fn filters(&self) -> Result<Filters, ApiError> {
        Ok(Filters::parse(self.text("filters"))?)
    }

    /// Returns a point in time, given as `seconds`, `seconds.fraction` or in RFC 3339, or `None` if
    /// the parameter is absent, empty, 0 or Go's zero time. Fails on other values.
    pub(crate) fn instant(&self, key: &str) -> Result<Option<Timestamp>, ApiError> {
        let text = self.text(key).trim();
        if text.is_empty() || text == "0" || text.split('.').next() == Some(GO_ZERO_TIME) {
            return Ok(None);
        }
        parse_instant(text).map(Some).ok_or_else(|| {
            ApiError::invalid(format!(
                "invalid value {text:?} of parameter {key}: expected seconds or an RFC 3339 instant"
            ))
        })
    }
}

fn parse_instant(text: &str) -> Option<Timestamp> {
    if let Ok(instant) = Timestamp::parse(text) {
        return Some(instant);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanoseconds: i64 = format!("{fraction:0<9.9}").parse().ok()?;
    // Clients send the first and the last day of their calendar for "always".
    let whole = seconds.saturating_mul(1_000_000_000);
    Some(Timestamp(whole.saturating_add(nanoseconds)))
}

/// Decodes percent-encoding and, in queries, `+` as a space. Replaces bytes that are not UTF-8.
pub(crate) fn decode(text: &str, plus_is_space: bool) -> String {
    String::from_utf8_lossy(&decode_bytes(text, plus_is_space)).into_owned()
}

fn decode_bytes(text: &str, plus_is_space: bool) -> Vec<u8> {
    let text = text.replace('+', if plus_is_space { " " } else { "+" });
    percent_encoding::percent_decode_str(&text).collect()
}

/// Encodes bytes as one segment of a path, or as a name or value of a query.
pub(crate) fn encode(bytes: &[u8]) -> String {
    percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_keeps_every_byte() {
        let query = Query::parse("path=/a+b%2B%26%FF%2525&path=&x");
        assert_eq!(Query::parse(&query.encoded()), query);
    }

    #[test]
    fn values_are_decoded() {
        let query = Query::parse("name=a%2Fb+c&t=1&t=2&empty=&bare");
        assert_eq!(query.text("name"), "a/b c");
        assert_eq!(query.all("t"), ["1", "2"]);
        assert_eq!(query.get("empty"), Some(""));
        assert_eq!(query.get("bare"), Some(""));
        assert_eq!(query.get("absent"), None);
        assert_eq!(decode("a%zz%2", true), "a%zz%2");

        let latin = Query::parse("path=K%FCche");
        assert_eq!(latin.text("path"), "K\u{fffd}che");
        assert_eq!(latin.path("path").as_os_str().as_bytes(), b"K\xfcche");
        assert_eq!(latin.path("absent"), Path::new(""));
        assert_eq!(decode("a+b", false), "a+b");
    }

    #[test]
    fn booleans_read_as_dockerd_reads_them() {
        for (text, expected) in [
            ("1", true),
            ("true", true),
            ("True", true),
            ("yes", true),
            ("anything", true),
            ("0", false),
            ("no", false),
        ] {
            assert_eq!(
                Query::parse(&format!("f={text}")).flag("f"),
                expected,
                "{text}"
            );
        }
        assert!(!Query::parse("f=").flag("f"));
        assert!(!Query::parse("f=%20False%20").flag("f"));
        assert!(Query::parse("").flag_or("f", true));
        assert!(!Query::parse("f=").flag_or("f", true));
    }

    #[test]
    fn instants_in_all_forms() {
        let instant = |text: &str| Query::parse(&format!("since={text}")).instant("since");
        assert_eq!(
            instant("1700000000"),
            Ok(Some(Timestamp(1_700_000_000_000_000_000)))
        );
        assert_eq!(
            instant("1700000000.000000001"),
            Ok(Some(Timestamp(1_700_000_000_000_000_001)))
        );
        assert_eq!(
            instant("1700000000.5"),
            Ok(Some(Timestamp(1_700_000_000_500_000_000)))
        );
        assert_eq!(
            instant("2023-11-14T22:13:20Z"),
            Ok(Some(Timestamp(1_700_000_000_000_000_000)))
        );
        assert_eq!(instant(""), Ok(None));
        assert_eq!(instant("0"), Ok(None));
        assert_eq!(instant("-62135596800.000000000"), Ok(None));
        assert_eq!(instant("253402300799"), Ok(Some(Timestamp(i64::MAX))));
        assert!(instant("yesterday").is_err());
        assert_eq!(instant("1.0000000019"), Ok(Some(Timestamp(1_000_000_001))));
    }

    #[test]
    fn numbers_say_which_parameter_is_wrong() {
        assert_eq!(Query::parse("h=24").number::<u16>("h"), Ok(Some(24)));
        assert_eq!(Query::parse("h=").number::<u16>("h"), Ok(None));
        let error = Query::parse("h=-1")
            .number::<u16>("h")
            .expect_err("accepted");
        assert!(error.message().contains("parameter h"));
        assert!(Query::parse("version=x").version("service").is_err());
    }
}
