//! Gets the certificates of routes from [`shoal_acme`], with the settings in the store.

use shoal_acme::{Error, Facts, Loss, Server, Session, local, self_check};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_manager::duty::{Authority, Rebuff, async_trait};
use shoal_manager_core::network::certificates::account;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::network::route::{HTTP_PORT, KeyPair};
use shoal_proto::object::certificate::{Account, Issued, Order, Window};
use shoal_proto::syntax::text;
use shoal_proto::time::Timestamp;

pub(super) struct Issuers;

async fn server(store: &Store) -> Result<Server, Error> {
    let settings = &store.routing().acme;
    let roots = settings.root.as_deref().map(|name| {
        let config = store.config_by_name(name);
        let missing = || Error::new(format!("the config {name} of --acme-root does not exist"));
        Ok::<_, Error>(text::decode_unchecked(
            &config.ok_or_else(missing)?.spec.data,
        ))
    });
    let roots = roots.transpose()?;
    let directory = settings.directory().to_owned();
    let server = tokio::task::spawn_blocking(move || Server::new(&directory, roots.as_deref()));
    server
        .await
        .map_err(|error| Error::new(error.to_string()))?
}

async fn session(store: &Store) -> Result<Session, Error> {
    let account = account(store).ok_or_else(|| Error::new("there is no account"))?;
    Session::open(&server(store).await?, account).await
}

async fn new_account(store: &Store) -> Result<Account, Error> {
    let settings = &store.routing().acme;
    let external = settings.external_account.as_deref().map(|name| {
        let secret = store.secret_by_name(name).ok_or_else(|| {
            Error::new(format!(
                "the secret {name} of --acme-external-account does not exist"
            ))
        })?;
        Ok::<_, Error>(text::decode_unchecked(&secret.spec.data))
    });
    let external = external.transpose()?;
    let email = settings.email.as_deref().unwrap_or_default();
    shoal_acme::register(&server(store).await?, email, external.as_deref()).await
}

fn issued((pair, facts): (KeyPair, Facts)) -> Issued {
    Issued {
        pair,
        not_before: facts.not_before,
        not_after: facts.not_after,
        ..Issued::default()
    }
}

fn rebuff(error: Error) -> Rebuff {
    let now = SystemClock.now();
    Rebuff {
        message: error.message,
        retry_after: error.retry_after.map(|after| after.time(now).since(now)),
        ends_order: error.loss != Loss::Nothing,
        is_of_validation: error.loss == Loss::Validation,
        ends_account: error.loss == Loss::Account,
    }
}

#[async_trait]
impl Authority for Issuers {
    fn make_hop_key(&self, now: Timestamp) -> Result<KeyPair, Failure> {
        local::hop(now).map_err(|error| Failure::internal(&error))
    }

    fn make_local_ca(&self, now: Timestamp) -> Result<KeyPair, Failure> {
        local::authority(now).map_err(|error| Failure::internal(&error))
    }

    fn sign(&self, local_ca: &KeyPair, host: &str, now: Timestamp) -> Result<Issued, Failure> {
        let signed = local::issue(local_ca, host, now).map(issued);
        signed.map_err(|error| Failure::internal(&error))
    }

    async fn register(&self, store: &Store) -> Result<Account, Rebuff> {
        new_account(store).await.map_err(rebuff)
    }

    async fn set_contact(&self, store: &Store, email: &str) -> Result<(), Rebuff> {
        let update = async { session(store).await?.set_contact(email).await };
        update.await.map_err(rebuff)
    }

    async fn order(
        &self,
        store: &Store,
        host: &str,
        replaced: Option<&KeyPair>,
    ) -> Result<Order, Rebuff> {
        let order = async { session(store).await?.order(host, replaced).await };
        order.await.map_err(rebuff)
    }

    async fn complete(&self, store: &Store, host: &str, order: &Order) -> Result<Issued, Rebuff> {
        let completion = async { session(store).await?.complete(host, order).await };
        completion.await.map(issued).map_err(rebuff)
    }

    async fn check(&self, store: &Store, host: &str) -> String {
        let thumbprint = account(store).map_or("", |account| &account.thumbprint);
        self_check(host, HTTP_PORT, thumbprint).await
    }

    async fn window(&self, store: &Store, pair: &KeyPair) -> Result<Option<Window>, Rebuff> {
        let question = async { session(store).await?.window(pair).await };
        question.await.map_err(rebuff)
    }
}
