//! Parses the header `WWW-Authenticate`, by which a registry says how clients authenticate.

use http::HeaderMap;
use http::header::WWW_AUTHENTICATE;

/// How a registry wants a client to authenticate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// With the name and the password of the user.
    Basic,
    /// With a token that another service issues.
    Bearer {
        /// URL of the token service.
        realm: String,
        /// Name by which the token service knows the registry; empty if it needs none.
        service: String,
        /// Rights that the refused request needs; empty if the registry does not name them.
        scope: String,
    },
}

impl Challenge {
    /// Returns the challenge to answer. Prefers tokens to passwords. Returns `None` if the response
    /// has no supported challenge.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let mut found = None;
        for value in headers.get_all(WWW_AUTHENTICATE) {
            let Ok(text) = value.to_str() else { continue };
            for (scheme, parameters) in parse(text) {
                let value = |name: &str| {
                    let pair = parameters.iter().find(|(key, _)| key == name);
                    pair.map(|(_, value)| value.clone()).unwrap_or_default()
                };
                match scheme.as_str() {
                    "bearer" if !value("realm").is_empty() => {
                        return Some(Self::Bearer {
                            realm: value("realm"),
                            service: value("service"),
                            scope: value("scope"),
                        });
                    }
                    "basic" => found = Some(Self::Basic),
                    _ => {}
                }
            }
        }
        found
    }
}

type Parameters = Vec<(String, String)>;

/// Splits the header into schemes with their parameters. Schemes and names are in lower case.
fn parse(text: &str) -> Vec<(String, Parameters)> {
    let mut challenges: Vec<(String, Parameters)> = Vec::new();
    for part in split(text) {
        // The first parameter of a challenge follows its scheme: `Bearer realm="x"`.
        let (scheme, parameter) = match part.split_once(char::is_whitespace) {
            Some((scheme, rest)) if !scheme.contains('=') => (Some(scheme), rest.trim()),
            None if !part.contains('=') => (Some(part.as_str()), ""),
            _ => (None, part.as_str()),
        };
        if let Some(scheme) = scheme {
            challenges.push((scheme.to_lowercase(), Vec::new()));
        }
        if let (Some((name, value)), Some((_, parameters))) =
            (parameter.split_once('='), challenges.last_mut())
        {
            parameters.push((name.trim().to_lowercase(), unquoted(value.trim())));
        }
    }
    challenges
}

/// Splits the text at commas outside of quotes.
fn split(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut quoted = false;
    let mut escaped = false;
    for letter in text.chars() {
        if letter == ',' && !quoted {
            parts.push(String::new());
            continue;
        }
        if letter == '"' && !escaped {
            quoted = !quoted;
        }
        escaped = letter == '\\' && !escaped;
        if let Some(part) = parts.last_mut() {
            part.push(letter);
        }
    }
    let parts = parts.iter().map(|part| part.trim().to_owned());
    parts.filter(|part| !part.is_empty()).collect()
}

fn unquoted(text: &str) -> String {
    let Some(inner) = text
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'))
    else {
        return text.to_owned();
    };
    let mut result = String::new();
    let mut letters = inner.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => result.extend(letters.next()),
            _ => result.push(letter),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn of(lines: &[&str]) -> Option<Challenge> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(WWW_AUTHENTICATE, HeaderValue::from_str(line).unwrap());
        }
        Challenge::of(&headers)
    }

    #[test]
    fn challenges_are_read_as_registries_write_them() {
        let bearer = |realm: &str, service: &str, scope: &str| {
            Some(Challenge::Bearer {
                realm: realm.to_owned(),
                service: service.to_owned(),
                scope: scope.to_owned(),
            })
        };
        for (lines, expected) in [
            (
                vec![
                    r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="repository:a/b:pull,push""#,
                ],
                bearer(
                    "https://auth.docker.io/token",
                    "registry.docker.io",
                    "repository:a/b:pull,push",
                ),
            ),
            (vec![r#"Basic realm="a, b""#], Some(Challenge::Basic)),
            (
                vec![r#"Basic realm="x", Bearer realm="https://t/""#],
                bearer("https://t/", "", ""),
            ),
            (
                vec!["BASIC", r#"bearer  Realm = "https://t/" , service=s"#],
                bearer("https://t/", "s", ""),
            ),
            (vec![r#"Bearer error="invalid_token""#], None),
            (vec!["Negotiate"], None),
            (vec![], None),
        ] {
            assert_eq!(of(&lines), expected, "{lines:?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in "[ -~]{0,80}") {
            of(&[&text]);
        }

        #[test]
        fn quoted_values_come_back(value in "[ -~]{1,40}") {
            let quoted = value.replace('\\', "\\\\").replace('"', "\\\"");
            let found = of(&[&format!("Bearer realm=\"{quoted}\",service=\"s\"")]);
            let expected = Challenge::Bearer { realm: value, service: "s".to_owned(), scope: String::new() };
            prop_assert_eq!(found, Some(expected));
        }
    }
}
