//! Gives the leader duties while the faults happen. Afterwards, it has to have done them, and two days pass.

use std::time::Duration;

use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::backup::Chore;
use shoal_proto::object::certificate::CertificateRequest;
use shoal_proto::spec::ServiceMode;
use shoal_proto::spec::autoscale::Target;
use shoal_proto::time::Timestamp;
use tokio::time::sleep;

use super::pick;
use super::run::Run;
use crate::clock;
use crate::volumes::PROTECTED;
use crate::workload::duties::{self, LOCAL_HOST, MOST_REPLICAS, PUBLIC_HOST, SHOP, TARGET, VAULT};

/// After several failures in a row, a backup or a delivery pauses for minutes.
pub(super) const DONE_WITHIN: Duration = Duration::from_secs(600);
/// A prune and the renewal of a certificate are due after this time.
const SKIPPED: Duration = Duration::from_hours(48);

impl Run {
    pub(super) fn has_duties(&self) -> bool {
        self.world.random("duties").random_bool(0.5)
    }

    pub(super) async fn assign_duties(&self) -> Result<(), String> {
        let targets = [Target::OpenRequests(5), Target::MilliCpus(500)];
        let target = pick(&mut self.world.random("autoscaling"), &targets);
        self.send(duties::create(&self.store()?, target)).await
    }

    /// Returns a summary.
    pub(super) async fn check_duties(&self) -> Result<String, String> {
        self.expect("take its duties", DONE_WITHIN, || self.assign_duties())
            .await?;
        self.world.outside().busy_since = Some(clock::elapsed());
        self.expect("do its duties", DONE_WITHIN, || self.has_done_duties())
            .await?;

        let recovery = tokio::select! {
            recovery = self.pass_days() => recovery?,
            never = self.follow_problems() => never,
        };
        self.end_duties().await?;
        Ok(format!("duties with {recovery}"))
    }

    pub(super) async fn end_duties(&self) -> Result<(), String> {
        self.world.outside().lacks_images = false;
        let end = || async { self.send(duties::remove(&self.store()?)).await };
        self.expect("end its duties", DONE_WITHIN, end).await?;
        self.heal("its duties").await?;

        // The checks cannot tell what a disaster makes of volumes without a service.
        let mut acknowledged = self.world.ledger().acknowledged.lock();
        let of_vault = acknowledged.extract_if(.., |name, _| PROTECTED.contains(&name.as_str()));
        self.world.ledger().shelved.lock().extend(of_vault);
        Ok(())
    }

    /// The states of the new day lack their images. That is a lasting problem, and a trap for the prune.
    async fn pass_days(&self) -> Result<String, String> {
        self.world.outside().lacks_images = true;
        self.skip(SKIPPED);
        self.expect("prune and renew", DONE_WITHIN, || self.has_renewed())
            .await?;

        let recovery = self.recover_vault().await?;
        let is_told = || async { self.world.outside().messages.check_told() };
        self.expect("tell its problems", DONE_WITHIN, is_told)
            .await?;
        Ok(recovery)
    }

    pub(super) fn skip(&self, time: Duration) {
        self.world
            .event(format!("{} hours pass", time.as_secs() / 3600));
        self.world.outside().skipped += time;
        for host in self.world.hosts() {
            host.clock().shift(time.as_secs().cast_signed());
        }
    }

    async fn follow_problems<T>(&self) -> T {
        loop {
            if let Some(leader) = self.world.leader()
                && let Some(manager) = leader.manager()
            {
                let messages = &mut self.world.outside().messages;
                messages.note_problems(leader.number(), &manager.local(), manager.now());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn has_done_duties(&self) -> Result<(), String> {
        let store = self.store()?;
        for host in [LOCAL_HOST, PUBLIC_HOST] {
            self.has_certificate(&store, host, Timestamp::ZERO).await?;
        }
        let mode = store.service_by_name(SHOP).map(|shop| shop.spec.mode);
        if mode
            != Some(ServiceMode::Replicated {
                replicas: MOST_REPLICAS,
            })
        {
            return Err(format!("the busy shop is {mode:?}"));
        }

        let outside = self.world.outside();
        for origin in [&format!("{VAULT}.1"), "cluster"] {
            if !outside
                .repository
                .backups
                .iter()
                .any(|one| one.origin == origin && one.is_good)
            {
                let runs = Vec::from_iter(store.protections());
                return Err(format!("{origin} has no backup: {runs:?}"));
            }
        }
        Ok(())
    }

    async fn has_renewed(&self) -> Result<(), String> {
        let store = self.store()?;
        // No wrong clock is so far ahead.
        let yesterday = Timestamp::ZERO.after(clock::START + SKIPPED / 2);
        self.has_certificate(&store, PUBLIC_HOST, yesterday).await?;
        match store.runs("", TARGET, Chore::Prune) {
            Some(runs) if runs.succeeded_at > Some(yesterday) => Ok(()),
            runs => Err(format!("the target is not pruned: {runs:?}")),
        }
    }

    /// After a failure of the authority, the operator ends the wait.
    async fn has_certificate(
        &self,
        store: &Store,
        host: &str,
        since: Timestamp,
    ) -> Result<(), String> {
        let record = store.certificate(host);
        let issued = record.and_then(|record| record.issued.as_ref());
        if issued.is_some_and(|issued| issued.not_before > since) {
            return Ok(());
        }
        if record.is_some_and(|record| record.failure.is_some()) {
            let retry = CertificateRequest::Retry(host.to_owned());
            self.send(vec![ControlRequest::Certificates(retry)]).await?;
        }
        Err(format!("{host} lacks a new certificate: {record:?}"))
    }
}
