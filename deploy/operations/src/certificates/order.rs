//! The jobs that talk to the authority. Its failures go into the host's record; only those of the store are returned.

use std::time::Duration;

use shoal_acme::{Error, Loss, Server, Session, self_check};
use shoal_manager_core::network::certificates::{account, record};
use shoal_manager_core::store::Store;
use shoal_proto::certificate::{Account, AcmeSpec, Certificate, RouteKeys, Setback};
use shoal_proto::error::Failure;
use shoal_proto::route::HTTP_PORT;
use shoal_proto::text;
use shoal_proto::time::Timestamp;

use super::work::Work;

/// Time for the nodes to get a new route or account, and to open their ports. A validation that came too early would
/// cost a quarter of an hour.
const SPREAD: Duration = Duration::from_secs(5);
/// The wait after a failure on which no certificate depends, as RFC 9773 suggests it.
const LONG_PAUSE: Duration = Duration::from_hours(6);

impl Work {
    fn settings(&self) -> &AcmeSpec {
        &self.store.routing().acme
    }

    async fn server(&self) -> Result<Server, Error> {
        let roots = self.settings().root.as_deref().map(|name| {
            let config = self.store.config_by_name(name);
            let missing = || Error::new(format!("the config {name} of --acme-root does not exist"));
            Ok::<_, Error>(text::decode(&config.ok_or_else(missing)?.spec.data))
        });
        let roots = roots.transpose()?;
        let directory = self.settings().directory().to_owned();
        let server = tokio::task::spawn_blocking(move || Server::new(&directory, roots.as_deref()));
        server
            .await
            .map_err(|error| Error::new(error.to_string()))?
    }

    async fn session(&self) -> Result<Session, Error> {
        let account = account(&self.store).ok_or_else(|| Error::new("there is no account"))?;
        Session::open(&self.server().await?, account).await
    }

    /// Stores an account, unless another job has changed the stored one since this job began.
    async fn replace_account(&self, new: Account) -> Result<(), Failure> {
        if account(&self.manager.local()) != account(&self.store) {
            return Ok(());
        }
        let keys = RouteKeys {
            account: Some(new),
            ..RouteKeys::default()
        };
        self.store_keys(keys).await
    }

    pub(super) async fn register(&self, mut record: Certificate) -> Result<(), Failure> {
        // A cluster that cannot write would create accounts without end.
        self.write(&mut record).await?;
        match self.new_account().await {
            Ok(account) => self.replace_account(account).await,
            Err(mut error) => {
                error.loss = Loss::Account;
                self.fail(record, error).await
            }
        }
    }

    async fn new_account(&self) -> Result<Account, Error> {
        let external = self.settings().external_account.as_deref().map(|name| {
            let secret = self.store.secret_by_name(name).ok_or_else(|| {
                Error::new(format!(
                    "the secret {name} of --acme-external-account does not exist"
                ))
            })?;
            Ok::<_, Error>(text::decode(&secret.spec.data))
        });
        let external = external.transpose()?;
        let email = self.settings().email.as_deref().unwrap_or_default();
        shoal_acme::register(&self.server().await?, email, external.as_deref()).await
    }

    pub(super) async fn update_contact(&self) -> Result<(), Failure> {
        let email = self.settings().email.clone().unwrap_or_default();
        let update = async { self.session().await?.set_contact(&email).await };
        if let Err(error) = update.await {
            tracing::warn!(email, %error, "the certificate authority has not taken the contact");
            let is_unchanged = |store: &Store| store.routing().acme == *self.settings();
            self.manager.wait_while(LONG_PAUSE, is_unchanged).await;
            return Ok(());
        }

        match account(&self.store).cloned() {
            Some(account) => self.replace_account(Account { email, ..account }).await,
            None => Ok(()),
        }
    }

    pub(super) async fn order(&self, mut record: Certificate) -> Result<(), Failure> {
        let directory = self.settings().directory();
        record::count_order(&mut record, directory, self.manager.now());
        self.write(&mut record).await?;

        let issued = record.issued.as_ref();
        let replaced = issued.filter(|issued| issued.directory == directory);
        let replaced = replaced.map(|issued| &issued.pair);
        let order = async { self.session().await?.order(&record.host, replaced).await };
        match order.await {
            Ok(order) => record.order = Some(order),
            Err(error) => return self.fail(record, error).await,
        }
        self.write(&mut record).await?;
        self.resume(record).await
    }

    pub(super) async fn resume(&self, record: Certificate) -> Result<(), Failure> {
        let Some(order) = record.order.clone() else {
            return Ok(());
        };

        tokio::time::sleep(SPREAD).await;
        let completion = async { self.session().await?.complete(&record.host, &order).await };
        match completion.await {
            Ok(issued) => self.succeed(record, &order.directory, issued).await,
            Err(error) => self.fail(record, error).await,
        }
    }

    async fn fail(&self, mut record: Certificate, error: Error) -> Result<(), Failure> {
        let hint = match account(&self.store) {
            Some(account) if error.loss == Loss::Validation => {
                self_check(&record.host, HTTP_PORT, &account.thumbprint).await
            }
            _ => String::new(),
        };
        if record.failure.is_none() {
            tracing::warn!(host = record.host, %error, "cannot get a certificate; trying again");
        }

        let now = self.manager.now();
        let failure = Setback {
            retry_at: error.retry_after.map_or(now, |after| after.time(now)),
            directory: self.settings().directory().to_owned(),
            message: error.message,
            hint,
            is_of_account: error.loss == Loss::Account,
            ..Setback::default()
        };
        record::fail(&mut record, failure, now);
        if error.loss != Loss::Nothing {
            record.order = None;
        }

        // An empty account belongs to no authority, so the plan asks for a new one after the wait.
        self.write(&mut record).await?;
        match account(&self.store) {
            Some(_) if error.loss == Loss::Account => {
                self.replace_account(Account::default()).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn ask(&self, mut record: Certificate) -> Result<(), Failure> {
        let Some(issued) = &mut record.issued else {
            return Ok(());
        };

        let question = async { self.session().await?.window(&issued.pair).await };
        let answer = question.await;
        let now = self.manager.now();
        match answer {
            Ok(Some(window)) => {
                record::follow_window(issued, window.start, window.end);
                record::ask_again(issued, window.pause, now);
            }
            Ok(None) => issued.ask_at = Timestamp::ZERO,
            Err(error) => {
                tracing::debug!(host = record.host, %error, "cannot ask when to renew");
                let wished = error.retry_after.map(|after| after.time(now).since(now));
                record::ask_again(issued, wished.unwrap_or(LONG_PAUSE), now);
            }
        }
        self.write(&mut record).await
    }
}
