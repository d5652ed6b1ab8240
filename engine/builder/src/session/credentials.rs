//! Secrets, and logins of registries.

use std::collections::BTreeMap;

use shoal_buildkit::filesync::auth_client::AuthClient;
use shoal_buildkit::filesync::{CredentialsRequest, FetchTokenRequest};
use shoal_buildkit::secrets::GetSecretRequest;
use shoal_buildkit::secrets::secrets_client::SecretsClient;
use shoal_registry::Credentials;
use tonic::Code;

use super::Session;
use super::caller::{Caller, MAX_MESSAGE, refused};
use crate::BuildError;

/// Request for a token of a registry, which the client gets with its own credentials.
#[derive(Debug, Clone, Default)]
pub struct TokenRequest {
    pub client_id: String,
    pub registry: String,
    /// Address of the token server.
    pub realm: String,
    pub service: String,
    pub scopes: Vec<String>,
}

/// A token for a registry.
#[derive(Clone, Default)]
pub struct Token {
    pub token: String,
    /// Seconds from `issued_at` on.
    pub expires_in: i64,
    /// Seconds since 1970.
    pub issued_at: i64,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token")
            .field("expires_in", &self.expires_in)
            .finish_non_exhaustive()
    }
}

/// Returns the name under which clients keep the credentials for a registry.
fn client_name(registry: &str) -> String {
    let name = match registry {
        "docker.io" | "index.docker.io" => "registry-1.docker.io",
        other => other,
    };
    name.to_owned()
}

impl Session {
    fn auth(&self) -> AuthClient<Caller> {
        AuthClient::with_origin(self.caller.clone(), Caller::origin())
            .max_decoding_message_size(MAX_MESSAGE)
    }

    /// Returns a secret, or `None` if the client has none with this name.
    ///
    /// # Errors
    /// Fails if the client ends, or cannot read the secret.
    pub async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, BuildError> {
        let request = GetSecretRequest {
            id: id.to_owned(),
            annotations: BTreeMap::new(),
        };
        self.wait(async {
            let mut client = SecretsClient::with_origin(self.caller.clone(), Caller::origin())
                .max_decoding_message_size(MAX_MESSAGE);
            match client.get_secret(request).await {
                Ok(response) => Ok(Some(response.into_inner().data.into())),
                // Clients without any secret do not serve the method.
                Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                    Ok(None)
                }
                Err(status) => Err(refused(&format!("cannot get the secret {id}"), &status)),
            }
        })
        .await
    }

    /// Returns the client's credentials for a registry; `None` if it has none.
    ///
    /// # Errors
    /// Fails if the client ends, or cannot read its credentials.
    pub async fn login(&self, registry: &str) -> Result<Option<Credentials>, BuildError> {
        let request = CredentialsRequest {
            host: client_name(registry),
        };
        self.wait(async {
            match self.auth().credentials(request).await {
                Ok(response) => {
                    let found = response.into_inner();
                    // A client that has a token instead of a password sends no name.
                    let (password, identitytoken) = match found.username.as_str() {
                        "" => (String::new(), found.secret),
                        _ => (found.secret, String::new()),
                    };
                    let login = Credentials {
                        username: found.username,
                        password,
                        identitytoken,
                        serveraddress: registry.to_owned(),
                        ..Credentials::default()
                    };
                    let has_secret = !login.password.is_empty() || !login.identitytoken.is_empty();
                    Ok(has_secret.then_some(login))
                }
                Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                    Ok(None)
                }
                Err(status) => Err(refused(
                    &format!("cannot get the credentials for {registry}"),
                    &status,
                )),
            }
        })
        .await
    }

    /// Returns the `registrytoken` in the client's configuration; `None` if it has none. A client gives it in place
    /// of any token that it is asked to get. Otherwise the request fails, because it names no token service.
    pub async fn fixed_token(&self, registry: &str) -> Option<Credentials> {
        let request = TokenRequest {
            registry: registry.to_owned(),
            ..TokenRequest::default()
        };
        Some(Credentials {
            registrytoken: self.token(request).await.ok()?.token,
            serveraddress: registry.to_owned(),
            ..Credentials::default()
        })
    }

    /// Lets the client get a token of a registry, so that its password stays there.
    ///
    /// # Errors
    /// Fails if the client ends, or the registry refuses it.
    pub async fn token(&self, request: TokenRequest) -> Result<Token, BuildError> {
        let what = format!("cannot get a token for {}", request.registry);
        let request = FetchTokenRequest {
            client_id: request.client_id,
            host: client_name(&request.registry),
            realm: request.realm,
            service: request.service,
            scopes: request.scopes,
        };
        self.wait(async {
            let token = self.auth().fetch_token(request).await;
            let token = token
                .map_err(|status| refused(&what, &status))?
                .into_inner();
            Ok(Token {
                token: token.token,
                expires_in: token.expires_in,
                issued_at: token.issued_at,
            })
        })
        .await
    }
}
