//! The runs and checks that a user asks for.

use shoal_api_types::BackupAccess;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{Reporter, check, perform, prune, repair, target_in};
use shoal_manager_core::data::backups::{self, Subject};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::object::backup::check::Extent;
use shoal_proto::object::backup::{Chore, Location};

use super::Backups;
use super::target::location;
use crate::rights::{Caller, check_backup};

impl Backups {
    /// Returns the backups and standby copies of a service.
    pub fn subjects_of_service(
        store: &Store,
        caller: &Caller,
        id: ServiceId,
    ) -> Result<Vec<Subject>, Failure> {
        check_backup(caller, store, id)?;
        backups::check_confirmed(store)?;
        let mut subjects = Subject::all(store);
        subjects.retain(|one| one.service.as_ref().is_some_and(|service| service.id == id));
        subjects.retain(|one| {
            one.chore != Chore::Copy
                || one
                    .volumes()
                    .iter()
                    .any(|volume| !volume.standbys.is_empty())
        });
        if subjects.is_empty() {
            return Err(Failure::conflict(
                "the service has nothing to back up: it needs a target, and a task with data that has started",
            ));
        }
        Ok(subjects)
    }

    /// Returns the subjects of one chore for a target. The cluster's state comes last.
    pub fn subjects_of_target(
        store: &Store,
        name: &str,
        chore: Chore,
    ) -> Result<Vec<Subject>, Failure> {
        backups::check_confirmed(store)?;
        if store.damage(target_in(store, name)?).is_some() && chore == Chore::Prune {
            return Err(Failure::conflict(format!(
                "the target {name} was found damaged: run `shoal backup repair {name}` first"
            )));
        }

        let mut subjects = Subject::all(store);
        subjects.retain(|one| one.target == name && one.chore == chore);
        Ok(subjects)
    }

    /// Prunes now. `keys` may have stronger keys of the bucket, which serve only this run.
    pub async fn prune(
        &self,
        manager: &ManagerHandle,
        name: &str,
        mut keys: BackupAccess,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let store = manager.read().await?;
        let subjects = Self::subjects_of_target(&store, name, Chore::Prune)?;
        let mut target = target_in(&store, name)?.clone();
        match (&target.location, keys.access_key_id.reveal()) {
            (_, "") if target.is_append_only => {
                return Err(Failure::conflict(format!(
                    "the keys of {name} cannot delete: give stronger ones with --keys-file"
                )));
            }
            (_, "") => return self.run_now(manager, &subjects, reporter).await,
            (Location::S3 { region, .. }, _) => keys.region.clone_from(region),
            (Location::Folder { .. }, _) => {
                return Err(Failure::invalid(format!(
                    "{name} is a folder, which has no keys"
                )));
            }
        }

        keys.location = target.location.to_string();
        target.location = location(&keys, None)?;
        prune(&self.nodes(manager), name, &target, &reporter.about(name)).await
    }

    /// Runs one after the other, whatever the schedules say, and goes on after a failure.
    pub async fn run_now(
        &self,
        manager: &ManagerHandle,
        subjects: &[Subject],
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        let mut failed = 0;
        for subject in subjects {
            let result = perform(&nodes, &manager.local(), subject, reporter).await;
            failed += usize::from(result.flatten().is_err());
        }
        match failed {
            0 => Ok(()),
            _ => Err(Failure::conflict(format!(
                "{failed} of {} runs have failed",
                subjects.len()
            ))),
        }
    }

    pub async fn check(
        &self,
        manager: &ManagerHandle,
        name: &str,
        reads_data: bool,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        let reporter = &reporter.about(name);
        let extent = if reads_data {
            Extent::All
        } else {
            Extent::Structure
        };
        check(&nodes, &manager.local(), name, extent, reporter).await??;

        let store = manager.read().await?;
        if let Some(earlier) = store.damage(target_in(&store, name)?) {
            return Err(Failure::conflict(format!(
                "the structure is whole, but only --read-data checks the earlier damage: {}",
                earlier.reason
            )));
        }
        reporter.tell(match reads_data {
            true => "all backups are whole",
            false => "no backup lacks a part; --read-data also reads the contents",
        });
        Ok(())
    }

    pub async fn repair(
        &self,
        manager: &ManagerHandle,
        name: &str,
        is_dry_run: bool,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let store = manager.read().await?;
        backups::check_confirmed(&store)?;
        let reporter = &reporter.about(name);
        repair(&self.nodes(manager), &store, name, is_dry_run, reporter).await
    }
}
