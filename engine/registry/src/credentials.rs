//! Credentials that a client of the API sends for one registry.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use serde::Deserialize;
use shoal_model::go_json;

use crate::endpoint::DOCKER_HUB;

/// Credentials for one registry: the document in the header `X-Registry-Auth` and in the body of
/// `POST /auth`. All fields are empty for anonymous access.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Credentials {
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub username: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub password: String,
    /// Base64 of `username:password`, which replaces empty fields.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub auth: String,
    /// Address of the registry that the credentials belong to.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub serveraddress: String,
    /// Token that the token service exchanges for access tokens.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub identitytoken: String,
    /// Access token to send to the registry as it is.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub registrytoken: String,
}

impl std::fmt::Debug for Credentials {
    /// Shows the registry and the user, but no secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials")
            .field("serveraddress", &self.serveraddress)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// Decoder that accepts texts with and without padding.
fn decode(text: &str) -> Option<Vec<u8>> {
    let lenient =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let standard = GeneralPurpose::new(&base64::alphabet::STANDARD, lenient);
    let url_safe = GeneralPurpose::new(&base64::alphabet::URL_SAFE, lenient);
    let text = text.trim();
    url_safe
        .decode(text)
        .or_else(|_| standard.decode(text))
        .ok()
}

impl Credentials {
    /// Parses the header `X-Registry-Auth`: a JSON document in Base64. An empty or invalid header
    /// means anonymous access, as in dockerd.
    pub fn from_header(text: &str) -> Self {
        let document = decode(text).and_then(|bytes| go_json::from_slice(&bytes).ok());
        document.unwrap_or_default()
    }

    /// Returns whether the credentials name no account. Clients send such ones for a registry without a login.
    pub fn is_empty(&self) -> bool {
        let fields = [
            &self.username,
            &self.password,
            &self.auth,
            &self.identitytoken,
            &self.registrytoken,
        ];
        fields.iter().all(|field| field.is_empty())
    }

    /// Parses the header `X-Registry-Config`: credentials by the address of their registry, as a JSON
    /// document in Base64. An empty or invalid header means anonymous access.
    pub fn all_from_header(text: &str) -> BTreeMap<String, Self> {
        let document = decode(text).and_then(|bytes| go_json::from_slice(&bytes).ok());
        document.unwrap_or_default()
    }

    /// Returns the registry that the credentials belong to if it is not `domain`.
    pub(crate) fn other_owner(&self, domain: &str) -> Option<String> {
        let owner = registry_of(&self.serveraddress);
        (!owner.is_empty() && !is_same_registry(&owner, domain)).then_some(owner)
    }

    /// Returns the account for requests to the registry `domain`. Returns an anonymous account if
    /// the credentials belong to another registry.
    pub(crate) fn account_for(&self, domain: &str) -> Account {
        if self.other_owner(domain).is_some() {
            return Account::default();
        }
        let (user, password) = user_and_password(&self.auth)
            .filter(|_| self.username.is_empty())
            .unwrap_or_else(|| (self.username.clone(), self.password.clone()));
        Account {
            user,
            password,
            identity: self.identitytoken.clone(),
            token: self.registrytoken.clone(),
        }
    }
}

/// Returns the registry that an address in a client's configuration means, as references name it.
/// People write such addresses with a scheme, a path, or both.
pub(crate) fn registry_of(address: &str) -> String {
    let address = address
        .trim()
        .trim_start_matches("https://")
        .trim_start_matches("http://");
    let host = address.split('/').next().unwrap_or_default().to_lowercase();
    match host.as_str() {
        "index.docker.io" | "registry-1.docker.io" | "auth.docker.io" => DOCKER_HUB.to_owned(),
        _ => host,
    }
}

/// Returns whether two names of registries differ at most by letter case and by the port 443.
pub(crate) fn is_same_registry(one: &str, other: &str) -> bool {
    let one = one.trim_end_matches(":443");
    one.eq_ignore_ascii_case(other.trim_end_matches(":443"))
}

/// Decodes `USER:PASSWORD` in Base64.
fn user_and_password(encoded: &str) -> Option<(String, String)> {
    let both = String::from_utf8(decode(encoded)?).ok()?;
    let (user, password) = both.split_once(':')?;
    Some((user.to_owned(), password.trim_end_matches('\0').to_owned()))
}

/// A user of one registry. All fields are empty for anonymous access.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Account {
    pub(crate) user: String,
    pub(crate) password: String,
    /// Token that the token service exchanges for access tokens.
    pub(crate) identity: String,
    /// Access token to send to the registry as it is.
    pub(crate) token: String,
}

impl std::fmt::Debug for Account {
    /// Shows the user, but no secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl Account {
    /// Returns the user and the password in a header `Authorization`; `None` if it has another form.
    pub(crate) fn from_basic(header: &http::HeaderValue) -> Option<Self> {
        let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
        let (user, password) = user_and_password(encoded)?;
        scheme.eq_ignore_ascii_case("basic").then(|| Self {
            user,
            password,
            ..Self::default()
        })
    }

    pub(crate) fn has_password(&self) -> bool {
        !self.user.is_empty() || !self.password.is_empty()
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the value of the header `X-Registry-Auth`, which [`Credentials::from_header`] reads.
    pub(crate) fn header(&self, domain: &str) -> String {
        let document = serde_json::json!({
            "username": self.user,
            "password": self.password,
            "identitytoken": self.identity,
            "registrytoken": self.token,
            "serveraddress": domain,
        });
        URL_SAFE.encode(document.to_string())
    }

    /// Returns the value of the header `Authorization` for the user's password.
    pub(crate) fn basic(&self) -> String {
        let both = format!("{}:{}", self.user, self.password);
        format!("Basic {}", STANDARD.encode(both))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_that_the_python_sdk_sends_are_read() {
        let json = r#"{"Username": "anna", "Password": "secret", "ServerAddress": "reg.test"}"#;
        let header = base64::engine::general_purpose::URL_SAFE.encode(json);
        assert!(
            Credentials::from_header(&header)
                .account_for("reg.test")
                .has_password()
        );
    }

    #[test]
    fn credentials_belong_to_one_registry() {
        let credentials = |address: &str| Credentials {
            username: "user".to_owned(),
            password: "pass".to_owned(),
            serveraddress: address.to_owned(),
            ..Credentials::default()
        };
        for (address, domain, fits) in [
            ("", "reg.test", true),
            ("reg.test:5000", "reg.test:5000", true),
            ("https://reg.test:5000/v2/", "reg.test:5000", true),
            ("http://Reg.test", "reg.test", true),
            ("https://index.docker.io/v1/", "docker.io", true),
            ("https://reg.test:443", "reg.test", true),
            ("reg.test", "reg.test:443", true),
            ("reg.test", "reg.test:5000", false),
            ("https://index.docker.io/v1/", "reg.test", false),
        ] {
            let account = credentials(address).account_for(domain);
            assert_eq!(!account.is_anonymous(), fits, "{address} for {domain}");
        }
    }

    #[test]
    fn the_header_is_read_in_every_form_that_clients_send() {
        let document = br#"{"username":"a?","password":"p>>","serveraddress":null}"#;
        let padded = URL_SAFE.encode(document);
        for text in [
            padded.as_str(),
            padded.trim_end_matches('='),
            &STANDARD.encode(document),
        ] {
            let read = Credentials::from_header(text);
            assert_eq!(
                (read.username.as_str(), read.password.as_str()),
                ("a?", "p>>")
            );
        }
        for text in ["", "e30=", "nonsense!", "bnVsbA=="] {
            assert_eq!(
                Credentials::from_header(text),
                Credentials::default(),
                "{text}"
            );
        }
    }

    #[test]
    fn an_account_can_be_sent_to_another_node() {
        let account = Account {
            user: "us:er".to_owned(),
            password: "pä>>?".to_owned(),
            ..Account::default()
        };
        let sent = Credentials::from_header(&account.header("reg.test:5000"));
        assert_eq!(sent.account_for("reg.test:5000"), account);
        assert!(sent.account_for("other.test").is_anonymous());
    }

    #[test]
    fn auth_replaces_missing_fields() {
        let credentials = Credentials {
            auth: STANDARD.encode("user:pa:ss"),
            ..Credentials::default()
        };
        let account = credentials.account_for("reg.test");
        assert_eq!(
            (account.user.as_str(), account.password.as_str()),
            ("user", "pa:ss")
        );
    }

    #[test]
    fn secrets_are_not_shown() {
        let credentials = Credentials {
            password: "secret".to_owned(),
            identitytoken: "secret".to_owned(),
            ..Credentials::default()
        };
        assert!(!format!("{credentials:?}").contains("secret"));
        assert!(!format!("{:?}", credentials.account_for("x")).contains("secret"));
    }
}
