//! The jobs that talk to the authority. Its failures go into the host's record; only those of the store are returned.

use std::time::Duration;

use shoal_manager_core::network::certificates::record::{self, Cause};
use shoal_manager_core::network::certificates::{account, awaits_check};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::network::route::AcmeSpec;
use shoal_proto::object::certificate::{Account, Certificate, Issued, RouteKeys, Setback};
use shoal_proto::time::Timestamp;

use crate::duty::{Rebuff, Work};

/// Time for the nodes to get a new route or account, and to open their ports. A validation that came too early would
/// cost a quarter of an hour.
const SPREAD: Duration = Duration::from_secs(5);
/// The wait after a failure on which no certificate depends, as RFC 9773 suggests it.
const LONG_PAUSE: Duration = Duration::from_hours(6);

impl Work {
    fn settings(&self) -> &AcmeSpec {
        &self.store.routing().acme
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
        self.store_record(&mut record).await?;
        match self.outside.authority().register(&self.store).await {
            Ok(account) => self.replace_account(account).await,
            Err(mut rebuff) => {
                record.order = None;
                rebuff.ends_account = true;
                self.fail(record, rebuff).await
            }
        }
    }

    pub(super) async fn update_contact(&self) -> Result<(), Failure> {
        let email = self.settings().email.clone().unwrap_or_default();
        let update = self.outside.authority().set_contact(&self.store, &email);
        if let Err(Rebuff { message: error, .. }) = update.await {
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
        self.store_record(&mut record).await?;

        let issued = record.issued.as_ref();
        let replaced = issued.filter(|issued| issued.directory == directory);
        let replaced = replaced.map(|issued| &issued.pair);
        let authority = self.outside.authority();
        match authority.order(&self.store, &record.host, replaced).await {
            Ok(order) => record.order = Some(order),
            Err(rebuff) => return self.fail(record, rebuff).await,
        }
        self.store_record(&mut record).await?;
        self.resume(record).await
    }

    pub(super) async fn resume(&self, record: Certificate) -> Result<(), Failure> {
        let Some(order) = record.order.clone() else {
            return Ok(());
        };

        tokio::time::sleep(SPREAD).await;
        let authority = self.outside.authority();
        match authority.complete(&self.store, &record.host, &order).await {
            Ok(issued) => {
                let directory = order.directory;
                self.succeed(
                    record,
                    Issued {
                        directory,
                        ..issued
                    },
                )
                .await
            }
            Err(rebuff) => self.fail(record, rebuff).await,
        }
    }

    async fn fail(&self, mut record: Certificate, rebuff: Rebuff) -> Result<(), Failure> {
        if record.failure.is_none() {
            let error = &rebuff.message;
            tracing::warn!(host = record.host, %error, "cannot get a certificate; trying again");
        }

        let authority = self.outside.authority();
        let hint = match rebuff.is_of_validation {
            true => authority.check(&self.store, &record.host).await,
            false => String::new(),
        };
        let cause = self.cause(&rebuff);
        let now = self.manager.now();
        let failure = Setback {
            retry_at: now.after(rebuff.retry_after.unwrap_or_default()),
            directory: self.settings().directory().to_owned(),
            message: rebuff.message,
            hint,
            is_of_account: rebuff.ends_account,
            ..Setback::default()
        };
        let is_passing = record::fail(&mut record, failure, cause, now);
        if rebuff.ends_order && !is_passing {
            record.order = None;
        }

        // An empty account belongs to no authority, so the plan asks for a new one after the wait.
        self.store_record(&mut record).await?;
        match account(&self.store) {
            Some(_) if rebuff.ends_account => self.replace_account(Account::default()).await,
            _ => Ok(()),
        }
    }

    fn cause(&self, rebuff: &Rebuff) -> Cause {
        if !rebuff.ends_order {
            Cause::Passing
        } else if rebuff.is_of_validation || rebuff.ends_account {
            Cause::Lasting
        } else {
            Cause::Refusal
        }
    }

    /// Ends the wait of a host whose addresses now lead to the cluster.
    pub(super) async fn check(&self, host: &str) -> Result<(), Failure> {
        let before = self.manager.local();
        if !awaits_check(&before, host, self.manager.now()) {
            return Ok(());
        }
        let troubles = self.outside.authority().check(&before, host).await;

        // The wait may have ended meanwhile, and a write would then disturb the next order.
        let store = self.manager.local();
        let now = self.manager.now();
        let is_news = troubles.is_empty() && awaits_check(&store, host, now);
        let Some(stored) = store.certificate(host).filter(|_| is_news) else {
            return Ok(());
        };

        let mut record = Certificate::clone(stored);
        record::pass_check(&mut record, now);
        tracing::info!(host, "the host now leads to the cluster; ordering again");
        self.store_record(&mut record).await
    }

    pub(super) async fn ask(&self, mut record: Certificate) -> Result<(), Failure> {
        let Some(issued) = &mut record.issued else {
            return Ok(());
        };

        let question = self.outside.authority().window(&self.store, &issued.pair);
        let answer = question.await;
        let now = self.manager.now();
        match answer {
            Ok(Some(window)) => {
                record::follow_window(issued, window.start, window.end);
                record::ask_again(issued, window.pause, now);
            }
            Ok(None) => issued.ask_at = Timestamp::ZERO,
            Err(rebuff) => {
                tracing::debug!(
                    host = record.host,
                    rebuff.message,
                    "cannot ask when to renew"
                );
                record::ask_again(issued, rebuff.retry_after.unwrap_or(LONG_PAUSE), now);
            }
        }
        self.store_record(&mut record).await
    }
}
