//! The repository in the vault's target.

use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::Saved;

use crate::checks::Backup;
use crate::volumes::Rows;

#[derive(Debug, Default)]
pub(crate) struct Repository {
    /// Number of the repositories that the target had before.
    generation: u64,
    /// In the order of their arrival.
    pub(crate) backups: Vec<Backup>,
    /// The part with a damaged pack. As with restic, all backups of volumes share that pack, also the later ones.
    pub(crate) damaged_part: Option<u8>,
}

fn damage() -> Failure {
    Failure::invalid("a pack does not match its hash")
}

impl Repository {
    pub(super) fn id(&self) -> String {
        format!("{:064x}", self.generation)
    }

    /// Puts an empty repository in the place of this one.
    pub(crate) fn replace(&mut self) {
        *self = Self {
            generation: self.generation + 1,
            ..Self::default()
        };
    }

    /// Fails if the check reads the damaged pack.
    pub(super) fn check(&self, reads_all: bool, part: Option<u8>) -> Result<(), Failure> {
        match self.damaged_part {
            Some(damaged) if reads_all || part == Some(damaged) => Err(damage()),
            _ => Ok(()),
        }
    }

    /// Returns the backups that lose their files, as they were.
    pub(super) fn repair(&mut self) -> Vec<Saved> {
        let is_damaged = self.damaged_part.take().is_some();
        let mut dropped = Vec::new();
        for backup in &mut self.backups {
            if is_damaged && !backup.rows.is_empty() {
                dropped.push(backup.saved.clone());
                backup.saved.tags.push("repaired".to_owned());
                backup.rows.clear();
                backup.is_good = false;
            }
        }
        dropped
    }

    pub(crate) fn read(&self, id: &str) -> Result<Rows, Failure> {
        self.check(true, None)?;
        let backup = self.backups.iter().find(|one| one.saved.id == id);
        let rows = backup.map(|one| one.rows.clone());
        rows.ok_or_else(|| Failure::not_found("no such snapshot"))
    }
}
