//! The commands of restic behind the orders.
//!
//! ## Design notes
//! Commands that only read take no lock. So a rehearsal changes nothing, and the lock of a killed run never holds up a
//! restore.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::{Outcome, Repository};
use shoal_proto::time::Timestamp;
use tokio::time::Instant;

use crate::check;
use crate::job::Job;
use crate::reader::Reader;
use crate::restic::{self, Call, DATA, Exit, LOCKED};

/// Earlier versions fill holes, and have no exit codes for the cases that need a cure.
const OLDEST_VERSION: (u32, u32) = (0, 18);
/// Pause between two tries for the lock. Each try takes half a second of a processor.
const LOCK_PAUSE: Duration = Duration::from_secs(5);
/// Time for which a backup waits for the lock of a prune.
pub(crate) const LONG_WAIT: Duration = Duration::from_mins(30);
/// Time for which a prune, or a change of the keys, waits for the lock of another run.
pub(crate) const SHORT_WAIT: Duration = Duration::from_mins(1);
const INCOMPLETE: i64 = 3;
/// Number of ids on one command line.
pub(crate) const BATCH: usize = 1000;
/// Restic cuts a run of zeros into blobs of this size, and restores them as holes.
const ZEROS_BYTES: u64 = 512 << 10;
/// The SHA-256 of such a blob.
const ZEROS_ID: &str = "07854d2fef297a06ba81685e660c332de36d5d18d546927d30daad6d7fda1541";

pub(crate) struct Restic<'a> {
    pub(crate) job: &'a Job,
    pub(crate) repository: &'a Repository,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    message_type: String,
    snapshot_id: String,
    total_bytes_processed: u64,
    data_added_packed: u64,
}

impl<'a> Restic<'a> {
    pub(crate) async fn new(job: &'a Job, repository: &'a Repository) -> Result<Self, Failure> {
        job.obtain(&repository.image).await?;
        Ok(Self { job, repository })
    }

    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Exit, Failure> {
        Box::pin(restic::run(self.job, self.repository, call)).await
    }

    pub(crate) async fn output(&self, call: &Call<'_>) -> Result<String, Failure> {
        self.run(call).await?.success(self.repository)
    }

    /// Runs `find` with these words. Returns how often each line with the given beginning has come.
    pub(crate) async fn find(
        &self,
        words: &str,
        counted: &str,
    ) -> Result<BTreeMap<String, u64>, Failure> {
        let call = Call {
            counted: Some(counted),
            ..Call::of(&format!("find --no-lock {words}"))
        };
        let mut exit = self.run(&call).await?;
        let counts = std::mem::take(&mut exit.counts);
        exit.success(self.repository).map(|_| counts)
    }

    /// Removes the locks that killed runs have left half an hour ago, and waits for the others.
    pub(crate) async fn run_locked(
        &self,
        call: Call<'_>,
        patience: Duration,
    ) -> Result<Exit, Failure> {
        let begin = Instant::now();
        let step = self.job.status.progress().step;
        loop {
            let exit = self.run(&call).await?;
            if exit.code != LOCKED || begin.elapsed() > patience {
                return Ok(exit);
            }
            // Another run may hold the lock that this one takes for stale.
            self.run(&Call::of("unlock")).await?;
            let pause = LOCK_PAUSE.max(begin.elapsed() / 10);
            self.job
                .wait("waiting for the lock of another run", pause)
                .await?;
            self.job.begin(&step);
        }
    }

    pub(crate) async fn check_version(&self) -> Result<(), Failure> {
        let output = self.output(&Call::brief("version")).await?;
        check_version(&output, &self.repository.image.name)
    }

    pub(crate) async fn save(
        &self,
        data: Vec<(&str, &Path)>,
        at: Timestamp,
        host: &str,
        tags: &[String],
    ) -> Result<Outcome, Failure> {
        self.job.begin("saving");
        let mut call = Call {
            data,
            ..Call::of("backup --json")
        };
        let time = at.to_string().replace('T', " ").replace('Z', "");
        call.arguments
            .extend([format!("--host={host}"), format!("--time={time}")]);
        call.arguments
            .extend(tags.iter().map(|tag| format!("--tag={tag}")));
        // A backup of the parent also keeps the owners of the volumes' roots.
        call.arguments.push(DATA.to_owned());

        let exit = self.run_locked(call, LONG_WAIT).await?;
        let mut lines = exit
            .output
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        let summary = lines.rfind(|line: &Summary| line.message_type == "summary");
        // The snapshot lacks files, and would pass for the newest good one. A gateway never stores it.
        let is_harmful = exit.code == INCOMPLETE && self.job.socket.is_none();
        if let Some(summary) = summary.as_ref().filter(|_| is_harmful) {
            self.run_locked(
                Call::of(&format!("forget {}", summary.snapshot_id)),
                LONG_WAIT,
            )
            .await?;
        }
        exit.success(self.repository)?;

        let summary =
            summary.ok_or_else(|| Failure::unavailable("restic has not named the new snapshot"))?;
        Ok(Outcome {
            id: summary.snapshot_id,
            bytes: summary.total_bytes_processed,
            sent_bytes: summary.data_added_packed,
            ..Outcome::default()
        })
    }

    /// Restores into empty folders, and reads the result back.
    pub(crate) async fn restore(
        &self,
        snapshot: &str,
        data: Vec<(&str, &Path)>,
    ) -> Result<(), Failure> {
        self.job.begin("restoring and verifying");
        let names = Vec::from_iter(data.iter().map(|(name, _)| *name));
        // A label of SELinux belongs to its node, whose policy may refuse to set or remove it.
        let flags = "--sparse --verify --exclude-xattr=security.selinux";
        let mut call = restore_call(flags, snapshot, &names);
        call.data = data;
        call.writes_data = true;
        check::output_of_restore(self, &call).await.map(drop)
    }

    /// Returns the size of some volumes of a snapshot. Holes count.
    pub(crate) async fn size(&self, snapshot: &str, names: &[&str]) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Planned {
            total_bytes: u64,
        }

        self.job.begin("measuring the backup");
        let call = restore_call("--dry-run", snapshot, names);
        let output = check::output_of_restore(self, &call).await?;
        let mut lines = output
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        Ok(lines
            .next_back()
            .map_or(0, |planned: Planned| planned.total_bytes))
    }

    /// Returns the part of [`Self::size`] that takes no room.
    pub(crate) async fn holes(&self, snapshot: &str, names: &[&str]) -> Result<u64, Failure> {
        let words = format!("--snapshot={snapshot} --blob {ZEROS_ID}");
        let files = self.find(&words, &format!(" ... in file {DATA}/")).await?;
        let is_wanted = |path: &str| {
            path.split_once('/')
                .is_some_and(|(name, _)| names.contains(&name))
        };
        let wanted = files.iter().filter(|(path, _)| is_wanted(path));
        Ok(wanted.map(|(_, blobs)| blobs * ZEROS_BYTES).sum())
    }

    /// Also removes the data of killed runs.
    pub(crate) async fn forget(&self, snapshots: &[String]) -> Result<(), Failure> {
        self.job.begin("removing old backups");
        let batches = snapshots
            .chunks(BATCH)
            .map(|ids| format!("forget --quiet {}", ids.join(" ")));
        for words in Vec::from_iter(batches.chain(["prune --quiet".to_owned()])) {
            self.run_locked(Call::of(&words), SHORT_WAIT)
                .await?
                .success(self.repository)?;
        }

        // Restic only warns of the files that it cannot delete.
        let left = Reader::open(self.job, self.repository)
            .await?
            .snapshots()
            .await?;
        match left.iter().any(|one| snapshots.contains(&one.id)) {
            true => Err(Failure::conflict(format!(
                "old backups are still in {}: prune with keys that can delete",
                self.repository.location
            ))),
            false => Ok(()),
        }
    }
}

fn restore_call<'a>(flags: &str, snapshot: &str, names: &[&str]) -> Call<'a> {
    let mut call = Call::of(&format!("restore --json --no-lock {flags}"));
    call.arguments
        .extend([format!("{snapshot}:{DATA}"), format!("--target={DATA}")]);
    call.arguments
        .extend(names.iter().map(|name| format!("--include=/{name}")));
    call
}

fn check_version(output: &str, image: &str) -> Result<(), Failure> {
    let version = output.split(' ').nth(1).unwrap_or_default();
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    if numbers.next().zip(numbers.next()) >= Some(OLDEST_VERSION) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "the image {image} has restic {version:?}, but backups need 0.18 or later"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_restic_is_refused() {
        for (version, is_good) in [
            ("0.14.0", false),
            ("0.18.1", true),
            ("1.0.0", true),
            ("", false),
        ] {
            let output = format!("restic {version} compiled with go1.24 on linux/amd64");
            assert_eq!(
                check_version(&output, "restic").is_ok(),
                is_good,
                "{version}"
            );
        }
    }
}
