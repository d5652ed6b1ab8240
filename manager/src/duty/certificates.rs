//! Gets and renews the certificates of routes. The core decides what is due, and the [`Authority`](super::Authority)
//! issues them.

mod order;

use std::time::Duration;

use shoal_manager_core::network::certificates::{self, Job, record};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::certificate::{Certificate, CertificateRequest, Issued, RouteKeys};
use shoal_proto::time::Timestamp;
use tokio::sync::Semaphore;

use super::{Duty, PERIOD, Work, write};
use crate::inner::ManagerHandle;

/// Keys are part of the cluster's object, which others change, too.
const WRITES_OF_KEYS: usize = 5;
/// Largest number of jobs that sign or remove at a time. They never wait for the jobs that talk to the authority.
const LOCAL_AT_ONCE: usize = 8;
const CHECK_PERIOD: Duration = Duration::from_mins(1);
/// Largest number of hosts whose addresses are asked for a challenge at a time.
const CHECKS_AT_ONCE: usize = 16;

pub(super) struct Certificates {
    local_turns: Semaphore,
    check_turns: Semaphore,
}

impl Default for Certificates {
    fn default() -> Self {
        Self {
            local_turns: Semaphore::new(LOCAL_AT_ONCE),
            check_turns: Semaphore::new(CHECKS_AT_ONCE),
        }
    }
}

impl Duty for Certificates {
    const NAME: &str = "certificates";
    type Job = Job;

    fn due(store: &Store, now: Timestamp, running: &[Job]) -> Vec<Job> {
        certificates::due(store, now, running)
    }

    fn acts_outside(job: &Job) -> bool {
        job.talks_to_authority()
    }

    fn is_wanted(job: &Job, store: &Store) -> bool {
        job.is_wanted(store)
    }

    /// Requests between nodes wait for the hop key, so the first route and its certificate do not wait for the period.
    async fn pause(manager: &ManagerHandle) {
        let stage = |store: &Store| {
            let keys = store.cluster().map(|cluster| &cluster.route_keys);
            (store.has_routes(), keys.map(|keys| keys.local_ca.is_some()))
        };
        let before = stage(&manager.local());
        let is_unchanged = |store: &Store| stage(store) == before;
        manager.wait_while(PERIOD, is_unchanged).await;
    }

    async fn work(&self, work: Work, job: Job) -> Result<(), Failure> {
        let _turn = match job {
            Job::Check(_) => {
                tokio::time::sleep(CHECK_PERIOD).await;
                Some(self.check_turns.acquire().await)
            }
            _ if job.talks_to_authority() => None,
            _ => Some(self.local_turns.acquire().await),
        };
        // Many jobs can wait for their turn, and the steps need much memory.
        let result = Box::pin(work.perform(&job)).await;
        result.map_err(|failure| Failure {
            message: format!("{job:?}: {failure}"),
            ..failure
        })
    }
}

impl Work {
    async fn perform(&self, job: &Job) -> Result<(), Failure> {
        let now = self.manager.now();
        let authority = self.outside.authority();
        match job {
            Job::MakeHopKey => {
                let keys = RouteKeys {
                    hop: Some(authority.make_hop_key(now)?),
                    ..RouteKeys::default()
                };
                self.store_keys(keys).await
            }
            Job::MakeLocalCa => {
                let keys = RouteKeys {
                    local_ca: Some(authority.make_local_ca(now)?),
                    ..RouteKeys::default()
                };
                self.store_keys(keys).await
            }
            Job::Sign(host) => {
                let keys = self.store.cluster().map(|cluster| &cluster.route_keys);
                let local_ca = keys.and_then(|keys| keys.local_ca.as_ref());
                let local_ca = local_ca.ok_or_else(|| Failure::not_found("no local CA"))?;
                let signed = authority.sign(local_ca, host, now)?;
                self.succeed(self.record(host), signed).await
            }
            Job::Remove(host) => self.send(CertificateRequest::Remove(host.clone())).await,
            Job::Register(host) => self.register(self.record(host)).await,
            Job::UpdateContact => self.update_contact().await,
            Job::Order(host) => self.order(self.record(host)).await,
            Job::Continue(host) => self.resume(self.record(host)).await,
            Job::Ask(host) => self.ask(self.record(host)).await,
            Job::Check(host) => self.check(host).await,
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

    async fn succeed(&self, mut record: Certificate, issued: Issued) -> Result<(), Failure> {
        let until = issued.not_after;
        record::succeed(&mut record, issued, self.manager.now());
        self.store_record(&mut record).await?;
        tracing::info!(host = record.host, %until, "a certificate was issued");
        Ok(())
    }

    /// Stores a record, and gives it its new version. Fails if another leader has written it since.
    async fn store_record(&self, record: &mut Certificate) -> Result<(), Failure> {
        let request = CertificateRequest::Store(Box::new(record.clone()));
        self.send(request).await?;

        let store = self.manager.local();
        let stored = store.certificate(&record.host).filter(|stored| {
            (&stored.tally, &stored.order) == (&record.tally, &record.order)
                && (&stored.issued, &stored.failure) == (&record.issued, &record.failure)
        });
        let stored = stored.ok_or_else(|| Failure::conflict("the record has changed meanwhile"))?;
        record.meta.clone_from(&stored.meta);
        Ok(())
    }

    async fn store_keys(&self, keys: RouteKeys) -> Result<(), Failure> {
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
        write(&self.manager, ControlRequest::Certificates(request)).await
    }
}
