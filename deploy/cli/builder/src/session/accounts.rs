//! Credentials of the user for registries.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_buildkit::filesync::{
    CredentialsRequest, CredentialsResponse, FetchTokenRequest, FetchTokenResponse,
    GetTokenAuthorityRequest, GetTokenAuthorityResponse, VerifyTokenAuthorityRequest,
    VerifyTokenAuthorityResponse, auth_server,
};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// User name and password for a registry. The name is empty if the secret is a token.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Account {
    pub username: String,
    pub secret: String,
    /// Token that the registry takes as it is; empty if the user has none.
    pub registry_token: String,
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// The logins of the user.
pub trait Accounts: Send + Sync {
    /// Returns the credentials for the registry at `host`; empty ones if the user has none.
    fn find(&self, host: String) -> BoxFuture<'_, anyhow::Result<Account>>;
}

/// Answers the daemon's questions for credentials.
pub(super) struct Service {
    accounts: Arc<dyn Accounts>,
    /// Registry tokens of the accounts that the daemon has asked for, by host. Another search would run the
    /// credential helper again.
    tokens: Mutex<BTreeMap<String, String>>,
}

impl Service {
    pub(super) fn new(accounts: Arc<dyn Accounts>) -> Self {
        Self {
            accounts,
            tokens: Mutex::default(),
        }
    }
}

/// The daemon then gets tokens itself, with the credentials.
fn no_tokens() -> Status {
    Status::unavailable("this client does not get tokens for the daemon")
}

#[tonic::async_trait]
impl auth_server::Auth for Service {
    async fn credentials(
        &self,
        request: Request<CredentialsRequest>,
    ) -> Result<Response<CredentialsResponse>, Status> {
        let host = request.into_inner().host;
        let account = self.accounts.find(host.clone()).await;
        let account = account.map_err(|error| Status::unknown(format!("{error:#}")))?;
        if !account.registry_token.is_empty() {
            self.tokens
                .lock()
                .await
                .insert(host, account.registry_token);
        }
        Ok(Response::new(CredentialsResponse {
            username: account.username,
            secret: account.secret,
        }))
    }

    async fn fetch_token(
        &self,
        request: Request<FetchTokenRequest>,
    ) -> Result<Response<FetchTokenResponse>, Status> {
        let tokens = self.tokens.lock().await;
        let token = tokens.get(&request.get_ref().host).ok_or_else(no_tokens)?;
        Ok(Response::new(FetchTokenResponse {
            token: token.clone(),
            ..FetchTokenResponse::default()
        }))
    }

    async fn get_token_authority(
        &self,
        _: Request<GetTokenAuthorityRequest>,
    ) -> Result<Response<GetTokenAuthorityResponse>, Status> {
        Err(no_tokens())
    }

    async fn verify_token_authority(
        &self,
        _: Request<VerifyTokenAuthorityRequest>,
    ) -> Result<Response<VerifyTokenAuthorityResponse>, Status> {
        Err(no_tokens())
    }
}
