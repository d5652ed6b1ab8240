//! Mishaps take the vault's protection away. The operator cures only the troubles that the cluster lists.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_manager::duty::backups::{Nodes, Reporter, check, perform, repair};
use shoal_manager_core::data::backups::Subject;
use shoal_manager_core::report::trouble::{Kind, Trouble};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::backup::Chore;
use shoal_proto::object::backup::check::{Extent, PARTS};
use shoal_proto::spec::BackupSpec;
use shoal_proto::volume::CopyState;
use tokio::time::sleep;

use super::duties::DONE_WITHIN;
use super::pick;
use super::run::Run;
use crate::checks::{Stated, check_restorable, vault_troubles};
use crate::outside::SimulatedOutside;
use crate::volumes::{PROTECTED, StoredCopy};
use crate::workload::duties::{TARGET, VAULT, protection, vault_volumes};

/// A scheduled check is due after this time.
const WEEK: Duration = Duration::from_hours(7 * 24);

#[derive(Debug, Clone, Copy)]
enum Mishap {
    EmptyRepository,
    /// A command finds the damage.
    Damage,
    /// The weekly check finds the damage.
    OldDamage,
    /// An update ends the backups, the standby copies, or both.
    Update,
    Rollback,
    /// A volume with the name of one of the vault's appears on the standby node.
    Namesake,
}

const MISHAPS: [Mishap; 6] = [
    Mishap::EmptyRepository,
    Mishap::Damage,
    Mishap::OldDamage,
    Mishap::Update,
    Mishap::Rollback,
    Mishap::Namesake,
];

fn vault(store: &Store) -> Result<&Arc<Service>, Failure> {
    let vault = store.service_by_name(VAULT);
    vault.ok_or_else(|| Failure::not_found("the vault is gone"))
}

impl Run {
    /// Lets one or two mishaps happen. Returns their names.
    pub(super) async fn suffer_mishaps(&self) -> Result<String, String> {
        let mut random = self.world.random("mishaps");
        let count = random.random_range(1..=2);
        let mishaps = Vec::from_iter((0..count).map(|_| pick(&mut random, &MISHAPS)));
        self.protect().await?;
        for mishap in &mishaps {
            self.world.event(format!("the vault suffers {mishap:?}"));
            self.strike_vault(*mishap, &mut random).await?;

            // The cluster goes on for a while before the operator looks.
            for _ in 0..random.random_range(0..30) {
                self.troubles().ok();
                sleep(Duration::from_secs(1)).await;
            }
            self.protect().await?;
        }
        Ok(format!("{mishaps:?}"))
    }

    /// Returns the vault's troubles. If there is none, the vault has to be restorable.
    pub(super) fn troubles(&self) -> Result<Vec<Trouble>, String> {
        let manager = self.leader()?.manager().ok_or("no manager leads")?;
        let store = manager.local();
        let troubles = vault_troubles(&store, manager.now());
        if troubles.is_empty()
            && let Err(violation) = check_restorable(&self.world, &store, manager.now())
        {
            self.world.fail(violation);
        }
        Ok(troubles)
    }

    /// Cures troubles until none is listed, and the cluster states the times of a backup and of a standby copy.
    async fn protect(&self) -> Result<(), String> {
        let is_protected = || async {
            let troubles = self.troubles()?;
            for trouble in &troubles {
                self.cure_trouble(trouble).await?;
            }

            let stated = Stated::of(&self.store()?);
            match troubles.is_empty() && stated.backup.is_some() && stated.standby.is_some() {
                true => Ok(()),
                false => Err(format!("it states {stated:?}, and lists {troubles:?}")),
            }
        };
        self.expect("protect the vault", DONE_WITHIN, is_protected)
            .await
    }

    /// Returns once the cluster has had the means to know of the mishap.
    async fn strike_vault(&self, mishap: Mishap, random: &mut StdRng) -> Result<(), String> {
        let store = self.store()?;
        let target = store.backup_target(TARGET).ok_or("the target is gone")?;
        match mishap {
            Mishap::EmptyRepository => {
                self.world.outside().repository.replace();
                self.check_target(Extent::Structure).await
            }
            Mishap::OldDamage => {
                let last = store.inspection(target).map_or(0, |known| known.last_part);
                self.world.outside().repository.damaged_part = Some(last % PARTS + 1);
                self.await_weekly_check(&store).await
            }
            Mishap::Damage => {
                self.world.outside().repository.damaged_part = Some(random.random_range(1..=PARTS));
                self.check_target(Extent::All).await?;
                // A check that passes without reading the pack must not end the trouble.
                self.check_target(Extent::Structure).await
            }
            Mishap::Update => self.set_protection(lessened(random)).await,
            Mishap::Rollback => {
                self.set_protection(lessened(random)).await?;
                self.set_protection(protection()).await?;
                self.change_vault(|vault| ControlRequest::RollbackService {
                    id: vault.id,
                    version: vault.meta.version,
                })
                .await
            }
            Mishap::Namesake => self.add_namesake(&store, pick(random, &PROTECTED)).await,
        }
    }

    async fn check_target(&self, extent: Extent) -> Result<(), String> {
        let command = || {
            self.command(move |nodes, store| async move {
                let checked = check(&nodes, &store, TARGET, extent, &Reporter::default()).await;
                checked.map(drop)
            })
        };
        self.expect("check its target", DONE_WITHIN, command).await
    }

    async fn await_weekly_check(&self, before: &Store) -> Result<(), String> {
        let checked_at = |store: &Store| store.runs("", TARGET, Chore::Check)?.succeeded_at;
        self.skip(WEEK);
        let has_checked = || async {
            match checked_at(&self.store()?) > checked_at(before) {
                true => Ok(()),
                false => Err("no further check has ended".to_owned()),
            }
        };
        self.expect("check its target by itself", DONE_WITHIN, has_checked)
            .await
    }

    async fn add_namesake(&self, store: &Store, name: &str) -> Result<(), String> {
        let (node, _) = Stated::of(store).standby.ok_or("there is no standby")?;
        let host = self.host_of(node)?;
        let volumes = host.containers().volumes();
        volumes.copies.lock().push(StoredCopy::empty(name));
        volumes.changed.notify_one();

        let is_known = || async {
            let known = self.store()?.volume_at(name, node).map(drop);
            known.ok_or_else(|| format!("{} has not reported {name}", host.name()))
        };
        self.expect("learn of the namesake", DONE_WITHIN, is_known)
            .await
    }

    async fn set_protection(&self, backup: BackupSpec) -> Result<(), String> {
        self.change_vault(|vault| {
            let mut spec = Box::new(vault.spec.clone());
            spec.backup = backup.clone();
            ControlRequest::UpdateService {
                id: vault.id,
                version: vault.meta.version,
                spec,
                edit: None,
            }
        })
        .await
    }

    async fn change_vault(
        &self,
        request: impl Fn(&Service) -> ControlRequest,
    ) -> Result<(), String> {
        let change = || async {
            let request = request(vault(&self.store()?).map_err(|failure| failure.message)?);
            self.send(vec![request]).await
        };
        self.expect("change the vault", DONE_WITHIN, change).await
    }

    /// Follows the advice of a trouble. The other troubles have to end by themselves.
    async fn cure_trouble(&self, trouble: &Trouble) -> Result<(), String> {
        self.world
            .event(format!("the operator reads: {}", trouble.detail));
        match trouble.kind {
            Kind::BackupDamaged => {
                self.command(|nodes, store| async move {
                    repair(&nodes, &store, TARGET, false, &Reporter::default()).await
                })
                .await
            }
            Kind::BackupMissing => {
                self.command(|nodes, store| async move {
                    for subject in Subject::backups_of(&store, vault(&store)?) {
                        perform(&nodes, &store, &subject, &Reporter::default()).await??;
                    }
                    Ok(())
                })
                .await
            }
            Kind::ProtectionEnded => self.set_protection(protection()).await,
            // The faults may have broken a move off.
            Kind::MoveFailed => {
                let volumes = vault_volumes(&self.store()?);
                let named = volumes.iter().filter(|one| one.name == trouble.subject);
                let cancels = named.map(|one| ControlRequest::CancelVolumeMove(one.id));
                self.send(cancels.collect()).await
            }
            Kind::Standby if trouble.detail.contains("has another volume named") => {
                self.remove_namesakes();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The vault's own volumes have rows.
    fn remove_namesakes(&self) {
        for host in self.living() {
            let volumes = host.containers().volumes();
            volumes.copies.lock().retain_mut(|copy| {
                if copy.writes > 0 || !PROTECTED.iter().any(|name| copy.is_visible_as(name)) {
                    return true;
                }
                copy.report.state = CopyState::Removed;
                copy.report.mark.is_some()
            });
            volumes.changed.notify_one();
        }
    }

    /// Runs a command of `shoal backup` on the leader.
    pub(super) async fn command<F>(
        &self,
        work: impl FnOnce(Nodes, Store) -> F,
    ) -> Result<(), String>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let leader = self.leader()?;
        let outside = Arc::new(SimulatedOutside {
            world: self.world.clone(),
            host: leader.clone(),
        });
        leader
            .ask_manager(|manager| {
                let store = manager.local();
                work(Nodes { manager, outside }, store)
            })
            .await
    }
}

/// Returns the vault's settings without its backups, its standby copies, or both.
fn lessened(random: &mut StdRng) -> BackupSpec {
    let mut backup = protection();
    match random.random_range(0..3) {
        0 => backup.target = None,
        1 => (backup.copies, backup.copy_period) = (0, None),
        _ => backup = BackupSpec::default(),
    }
    backup
}
