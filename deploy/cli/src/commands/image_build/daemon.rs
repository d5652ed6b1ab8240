//! The daemon and the user's logins, as the build client needs them.

use anyhow::bail;
use futures::future::BoxFuture;
use shoal_build_client::connection::{Daemon, Stream};
use shoal_build_client::session::{Account, Accounts};
use shoal_cli_client::credentials::{Logins, Registry};
use shoal_cli_client::{Client, is_not_found};
use shoal_render::output;

/// Opens connections to the builder through the daemon's API.
pub(crate) struct Api<'a>(pub(crate) &'a Client);

impl Daemon for Api<'_> {
    fn upgrade(
        &self,
        path: &'static str,
        headers: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, anyhow::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let request = self.0.post(path);
            let request = headers.into_iter().fold(request, |request, (name, value)| {
                request.header(name, value)
            });
            match request.upgrade("h2c").await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Stream>),
                Err(error) if is_not_found(&error) => {
                    bail!("the daemon at {} has no builder", self.0.endpoint())
                }
                Err(error) => Err(error),
            }
        })
    }
}

#[derive(Debug)]
pub(crate) struct StoredLogins(pub(crate) Logins);

impl Accounts for StoredLogins {
    fn find(&self, host: String) -> BoxFuture<'_, anyhow::Result<Account>> {
        Box::pin(async move {
            let login = self.0.find(Registry::at(&host)).await;
            output::warnings(login.warning().as_slice());
            let found = login.credentials;
            let (username, secret) = match found.identity_token.is_empty() {
                true => (found.username, found.password),
                // A token stands without a name.
                false => (String::new(), found.identity_token),
            };
            Ok(Account {
                username,
                secret,
                registry_token: found.registry_token,
            })
        })
    }
}
