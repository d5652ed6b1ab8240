//! Authenticates requests: keeps the credentials of one operation, and obtains tokens from the token
//! service that a registry names.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use reqwest::Url;
use serde::Deserialize;
use shoal_proto::error::Failure;
use tokio::time::Instant;

use crate::challenge::Challenge;
use crate::credentials::Account;
use crate::endpoint::Endpoint;
use crate::error::{RegistryError, read_error};

/// Name of this client for token services. Some services accept only the names of known clients.
const CLIENT: &str = "docker";

/// Life of a token whose answer does not state one. The specification of the tokens says so.
const DEFAULT_LIFE: u64 = 60;

/// Time to wait for the answer of a token service.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a token service's answer in bytes.
const LONGEST_ANSWER: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    realm: String,
    service: String,
    scopes: Vec<String>,
    account: Account,
}

#[derive(Clone)]
struct Token {
    value: String,
    /// Time from which the token is no longer used.
    end: Instant,
}

impl std::fmt::Debug for Token {
    /// Does not show the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

/// Tokens of all operations, kept until they expire. Token services limit the number of logins.
#[derive(Debug, Default)]
pub(crate) struct Tokens(Mutex<HashMap<Key, Token>>);

impl Tokens {
    fn get(&self, key: &Key) -> Option<String> {
        let mut tokens = self.0.lock();
        let now = Instant::now();
        tokens.retain(|_, token| token.end > now);
        tokens.get(key).map(|token| token.value.clone())
    }

    fn forget(&self, value: &str) {
        let mut tokens = self.0.lock();
        tokens.retain(|_, token| token.value != value);
    }
}

/// The answer of a token service.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Answer {
    token: String,
    access_token: String,
    refresh_token: String,
    expires_in: i64,
}

/// Authentication of the requests of one operation to one endpoint.
#[derive(Debug)]
pub(crate) struct Auth {
    tokens: Arc<Tokens>,
    account: Account,
    /// What the endpoint has asked for; `None` before its first answer.
    challenge: Mutex<Option<Challenge>>,
}

impl Auth {
    pub(crate) fn new(tokens: Arc<Tokens>, account: Account) -> Self {
        Self {
            tokens,
            account,
            challenge: Mutex::new(None),
        }
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.account.is_anonymous()
    }

    /// Makes the next request send the password although the endpoint has not asked for it. Returns
    /// false if the endpoint has asked, or if there is no password.
    pub(crate) fn offer_password(&self) -> bool {
        let is_asked = self.challenge.lock().is_some();
        !is_asked && self.learn(Some(Challenge::Basic), None)
    }

    /// Remembers the challenge of an endpoint that has refused a request. Returns whether the
    /// request is worth repeating. `used` is the refused header.
    pub(crate) fn learn(&self, challenge: Option<Challenge>, used: Option<&HeaderValue>) -> bool {
        let Some(challenge) = challenge else {
            return false;
        };
        let can_answer = match &challenge {
            // The same password would be refused again.
            Challenge::Basic => used.is_none() && self.account.has_password(),
            Challenge::Bearer { .. } => true,
        };
        if let Some(token) = used
            .and_then(|used| used.to_str().ok())
            .and_then(|used| used.strip_prefix("Bearer "))
        {
            self.tokens.forget(token);
        }
        *self.challenge.lock() = Some(challenge);
        can_answer
    }

    /// Returns the header `Authorization` for a request with the given scopes; `None` if the
    /// endpoint has not asked for one.
    pub(crate) async fn header(
        &self,
        endpoint: &Endpoint,
        scopes: &[String],
    ) -> Result<Option<HeaderValue>, RegistryError> {
        let challenge = self.challenge.lock().clone();
        let text = match challenge {
            None => return Ok(None),
            Some(Challenge::Basic) if !self.account.has_password() => return Ok(None),
            Some(Challenge::Basic) => self.account.basic(),
            Some(Challenge::Bearer { .. }) if !self.account.token.is_empty() => {
                format!("Bearer {}", self.account.token)
            }
            Some(Challenge::Bearer {
                realm,
                service,
                scope,
            }) => {
                let key = Key {
                    realm,
                    service,
                    scopes: crate::scope::at(endpoint, scopes, &scope),
                    account: self.account.clone(),
                };
                // A login has no scope. It has to find out whether the password is still valid.
                let token = match self.tokens.get(&key).filter(|_| !scopes.is_empty()) {
                    Some(token) => token,
                    None => self.fetch(endpoint, key).await?,
                };
                format!("Bearer {token}")
            }
        };
        let mut header = HeaderValue::from_str(&text).map_err(|_| RegistryError::BadToken)?;
        header.set_sensitive(true);
        Ok(Some(header))
    }

    async fn fetch(&self, endpoint: &Endpoint, key: Key) -> Result<String, RegistryError> {
        let answer = request_token(endpoint, &key, false).await?;
        let value = if answer.token.is_empty() {
            answer.access_token
        } else {
            answer.token
        };
        if value.is_empty() {
            return Err(RegistryError::BadToken);
        }
        let life = match answer.expires_in {
            ..=0 => DEFAULT_LIFE,
            seconds => seconds.unsigned_abs().min(24 * 3600),
        };
        // Renew the token early, so that it does not expire on its way.
        let token = Token {
            value: value.clone(),
            end: Instant::now() + Duration::from_secs(life).mul_f64(0.8),
        };
        self.tokens.0.lock().insert(key, token);
        Ok(value)
    }

    /// Exchanges the password for a token that clients can store instead. Returns an empty text if
    /// the endpoint has no token service, or the service issues no such tokens.
    pub(crate) async fn identity_token(
        &self,
        endpoint: &Endpoint,
    ) -> Result<String, RegistryError> {
        let challenge = self.challenge.lock().clone();
        let Some(Challenge::Bearer { realm, service, .. }) = challenge else {
            return Ok(String::new());
        };
        let key = Key {
            realm,
            service,
            scopes: Vec::new(),
            account: self.account.clone(),
        };
        Ok(request_token(endpoint, &key, true).await?.refresh_token)
    }
}

/// Asks a token service for a token. `offline` also asks for a token that replaces the password.
async fn request_token(
    endpoint: &Endpoint,
    key: &Key,
    offline: bool,
) -> Result<Answer, RegistryError> {
    let service = endpoint
        .base
        .join(&key.realm)
        .map_err(|_| RegistryError::Realm(key.realm.clone()))?;
    // A token service on a port of its own may really lack TLS.
    let service = match service.port() == endpoint.base.port() {
        true => endpoint.with_tls(service),
        false => service,
    };
    let anonymous = key.account.is_anonymous();
    let allowed = match service.scheme() {
        "https" => true,
        // Without TLS, anybody on the way could read the password.
        "http" => endpoint.insecure || anonymous,
        _ => false,
    };
    if !allowed {
        return Err(RegistryError::Realm(key.realm.clone()));
    }

    let request = if key.account.identity.is_empty() {
        let mut service = service.clone();
        ask(&mut service, key, offline);
        let request = endpoint.http.get(service);
        if key.account.has_password() {
            request.header(http::header::AUTHORIZATION, key.account.basic())
        } else {
            request
        }
    } else {
        let mut form = Url::parse("http://form/").map_err(|_| RegistryError::BadToken)?;
        form.query_pairs_mut()
            .append_pair("grant_type", "refresh_token")
            .append_pair("service", &key.service)
            .append_pair("client_id", CLIENT)
            .append_pair("scope", &key.scopes.join(" "))
            .append_pair("refresh_token", &key.account.identity);
        endpoint
            .http
            .post(service.clone())
            .header(
                http::header::CONTENT_TYPE,
                "application/x-www-form-urlencoded",
            )
            .body(form.query().unwrap_or_default().to_owned())
    };

    let host = service.host_str().unwrap_or_default().to_owned();
    let response = request
        .timeout(TIMEOUT)
        .send()
        .await
        .map_err(|error| RegistryError::unanswered(endpoint, &host, error))?;
    if response.status() != StatusCode::OK {
        return Err(read_error(endpoint, response).await);
    }
    let bytes = crate::client::read_whole(response, LONGEST_ANSWER).await?;
    shoal_model::go_json::from_slice(&bytes).map_err(|_| RegistryError::BadToken)
}

/// Adds the parameters of a token request to the URL of the service.
fn ask(service: &mut Url, key: &Key, offline: bool) {
    let mut query = service.query_pairs_mut();
    if !key.service.is_empty() {
        query.append_pair("service", &key.service);
    }
    for scope in &key.scopes {
        query.append_pair("scope", scope);
    }
    if key.account.has_password() {
        query.append_pair("account", &key.account.user);
    }
    if offline {
        query.append_pair("offline_token", "true");
        query.append_pair("client_id", CLIENT);
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        error.into_failure()
    }
}
