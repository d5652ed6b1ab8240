//! Carries out one job of the plan, and writes its result.

use std::time::Duration;

use shoal_acme::{Facts, local};
use shoal_manager::ManagerHandle;
use shoal_manager_core::network::certificates::{Job, record};
use shoal_manager_core::store::Store;
use shoal_proto::certificate::{Certificate, CertificateRequest, Issued, KeyPair, RouteKeys};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};

use crate::admission::send_own;

/// A job that could not store its outcome is still due, and would otherwise repeat at once.
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);
/// Keys are part of the cluster's object, which others change, too.
const WRITES_OF_KEYS: usize = 5;

pub(super) struct Work {
    pub manager: ManagerHandle,
    /// The state from which the job was planned.
    pub store: Store,
}

impl Work {
    pub(super) async fn run(self, job: Job) {
        if let Err(failure) = Box::pin(self.perform(&job)).await {
            tracing::warn!(?job, %failure, "a job for certificates has stopped; trying again");
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }

    async fn perform(&self, job: &Job) -> Result<(), Failure> {
        let now = self.manager.now();
        let internal = |error| Failure::internal(&error);
        match job {
            Job::MakeHopKey => {
                let keys = RouteKeys {
                    hop: Some(local::hop(now).map_err(internal)?),
                    ..RouteKeys::default()
                };
                self.store_keys(keys).await
            }
            Job::MakeLocalCa => {
                let keys = RouteKeys {
                    local_ca: Some(local::authority(now).map_err(internal)?),
                    ..RouteKeys::default()
                };
                self.store_keys(keys).await
            }
            Job::Sign(host) => {
                let keys = self.store.cluster().map(|cluster| &cluster.route_keys);
                let authority = keys.and_then(|keys| keys.local_ca.as_ref());
                let authority = authority.ok_or_else(|| Failure::not_found("no local CA"))?;
                let signed = local::issue(authority, host, now).map_err(internal)?;
                self.succeed(self.record(host), "", signed).await
            }
            Job::Remove(host) => self.send(CertificateRequest::Remove(host.clone())).await,
            Job::Register(host) => self.register(self.record(host)).await,
            Job::UpdateContact => self.update_contact().await,
            Job::Order(host) => self.order(self.record(host)).await,
            Job::Continue(host) => self.resume(self.record(host)).await,
            Job::Ask(host) => self.ask(self.record(host)).await,
        }
    }

    fn record(&self, host: &str) -> Certificate {
        match self.store.certificate(host) {
            Some(record) => Certificate::clone(record),
            None => Certificate {
                host: host.to_owned(),
                ..Certificate::default()
            },
        }
    }

    /// `directory` is empty for the local CA.
    pub(super) async fn succeed(
        &self,
        mut record: Certificate,
        directory: &str,
        (pair, facts): (KeyPair, Facts),
    ) -> Result<(), Failure> {
        let issued = Issued {
            pair,
            directory: directory.to_owned(),
            not_before: facts.not_before,
            not_after: facts.not_after,
            ..Issued::default()
        };
        record::succeed(&mut record, issued, self.manager.now());
        self.write(&mut record).await?;
        tracing::info!(host = record.host, until = %facts.not_after, "a certificate was issued");
        Ok(())
    }

    /// Stores a record, and gives it its new version. Fails if another leader has written it since.
    pub(super) async fn write(&self, record: &mut Certificate) -> Result<(), Failure> {
        let request = CertificateRequest::Store(Box::new(record.clone()));
        self.send(request).await?;

        let store = self.manager.read().await?;
        let stored = store.certificate(&record.host).filter(|stored| {
            (&stored.tally, &stored.order) == (&record.tally, &record.order)
                && (&stored.issued, &stored.failure) == (&record.issued, &record.failure)
        });
        let stored = stored.ok_or_else(|| Failure::conflict("the record has changed meanwhile"))?;
        record.meta.clone_from(&stored.meta);
        Ok(())
    }

    pub(super) async fn store_keys(&self, keys: RouteKeys) -> Result<(), Failure> {
        let request = CertificateRequest::StoreKeys(Box::new(keys));
        for _ in 1..WRITES_OF_KEYS {
            match self.send(request.clone()).await {
                Err(failure) if failure.kind == ErrorKind::StaleVersion => {}
                result => return result,
            }
        }
        self.send(request).await
    }

    async fn send(&self, request: CertificateRequest) -> Result<(), Failure> {
        // A follower would forward the request.
        if !self.manager.is_leader() {
            return Err(Failure::unavailable("this manager does not lead any more"));
        }
        send_own(&self.manager, ControlRequest::Certificates(request)).await
    }
}
