//! Takes the lost data out of a repository, so that the next backup stores it again.
//!
//! ## Design notes
//! Restic drops all that it cannot read, whatever the reason. So each step follows a reading without such errors.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::error::Failure;
use shoal_proto::object::backup::Location;
use shoal_proto::object::backup::order::{Outcome, Repository, Saved};

use crate::check::{Data, examine, require_answers, require_sound};
use crate::damage::{Fault, Findings};
use crate::folder::{is_id, remove_snapshot};
use crate::format::Index;
use crate::job::Job;
use crate::reader::Reader;
use crate::repository::{BATCH, LONG_WAIT, Restic};
use crate::restic::Call;

/// The node's cache may have sound copies of damaged files. This one ends with the container.
const FRESH_CACHE: &str = "--cache-dir=/fresh-cache";
/// `repair packs` copies each pack of about 16 MiB into the container.
const PACKS_AT_ONCE: usize = 16;
/// A damaged index hides the damage of its packs until the next round.
const ROUNDS: usize = 3;

/// Snapshots, by the beginnings of their ids.
#[derive(Default)]
struct Losses {
    changed: BTreeSet<String>,
    unreadable: BTreeSet<String>,
}

pub(crate) async fn run(
    job: &Job,
    repository: &Repository,
    is_dry_run: bool,
) -> Result<Outcome, Failure> {
    let restic = &Restic::new(job, repository).await?;
    let mut findings = examine(restic, Data::All).await?;
    if findings.faults.is_empty() {
        return Ok(Outcome::default());
    }
    require_answers(restic, &findings)?;
    let reader = Reader::open(job, repository).await?;
    let snapshots = reader.snapshots().await?;
    if is_dry_run {
        return preview(restic, &reader, &findings, snapshots).await;
    }

    let mut losses = Losses::default();
    for _ in 0..ROUNDS {
        mend(restic, &findings, &mut losses).await?;
        let former = std::mem::replace(&mut findings, examine(restic, Data::All).await?);
        require_answers(restic, &findings)?;
        if findings.faults.is_empty() || findings.faults == former.faults {
            break;
        }
    }
    require_sound(restic, &findings).map_err(|mut failure| {
        if let Some(id) = unreadable_snapshots(&findings).next() {
            failure.message += &format!(
                "; restic cannot remove it: delete the object whose name begins with snapshots/{id}, and repair again"
            );
        }
        failure
    })?;
    Ok(losses.outcome(snapshots))
}

impl Losses {
    fn outcome(self, mut snapshots: Vec<Saved>) -> Outcome {
        let is_among = |ids: &BTreeSet<String>, snapshot: &Saved| {
            ids.iter().any(|id| snapshot.id.starts_with(id))
        };
        snapshots.retain(|one| is_among(&self.changed, one) || is_among(&self.unreadable, one));
        let gap = |id| {
            format!("the backup {id:.8} is lost as a whole, because its snapshot file is corrupt")
        };
        Outcome {
            snapshots,
            gaps: self.unreadable.iter().map(gap).collect(),
            ..Outcome::default()
        }
    }
}

fn unreadable_snapshots(findings: &Findings) -> impl Iterator<Item = String> {
    findings.faults.iter().filter_map(|fault| match fault {
        Fault::CorruptSnapshot(id) => Some(id.clone()),
        _ => None,
    })
}

async fn preview(
    restic: &Restic<'_>,
    reader: &Reader,
    findings: &Findings,
    snapshots: Vec<Saved>,
) -> Result<Outcome, Failure> {
    restic.job.begin("looking for the backups that lack data");
    let mut missing = Vec::new();
    let mut cut = BTreeMap::new();
    let mut doubt = None;
    for fault in &findings.faults {
        match fault {
            Fault::MissingPack(id) => missing.push(id.clone()),
            Fault::CutPack(id, size) => drop(cut.insert(id.as_str(), *size)),
            Fault::UnlistedBlob(_) => {
                doubt = Some(
                    "the index lacks data that the repair may find again, so named backups may stay whole",
                );
            }
            Fault::CorruptIndex(_) => {
                return Ok(Outcome {
                    gaps: vec![
                        "the index is corrupt, which alone loses no data; further damage shows only after the repair \
                         has built the index anew, and is then dropped, too"
                            .to_owned(),
                    ],
                    ..Outcome::default()
                });
            }
            Fault::CorruptPack(_) | Fault::CorruptSnapshot(_) | Fault::CorruptBlob(_) => {}
        }
    }
    let mut blobs = blobs_beyond_the_ends(reader, cut).await?;
    blobs.extend(findings.corrupt_blobs.iter().cloned());

    // Restic's dry run finds lost folders, but trusts the index about the contents of files.
    let call = Call::of(&format!(
        "repair snapshots --dry-run --no-lock {FRESH_CACHE}"
    ));
    let mut losses = Losses {
        changed: changed_snapshots(&restic.output(&call).await?),
        unreadable: unreadable_snapshots(findings).collect(),
    };
    for (flag, ids) in [("--pack", &missing), ("--blob", &blobs)] {
        for ids in ids.chunks(BATCH) {
            let words = format!("{flag} {}", ids.join(" "));
            let lines = restic.find(&words, " ... in snapshot ").await?;
            let users = lines.keys().filter_map(|line| line.split(' ').next());
            losses.changed.extend(users.map(str::to_owned));
        }
    }

    let mut outcome = losses.outcome(snapshots);
    outcome.gaps.extend(doubt.map(str::to_owned));
    Ok(outcome)
}

/// `sizes` has the packs that are cut off. They have lost their own lists, so only the index files know their blobs.
async fn blobs_beyond_the_ends(
    reader: &Reader,
    mut sizes: BTreeMap<&str, u64>,
) -> Result<Vec<String>, Failure> {
    let mut lost = Vec::new();
    for file in reader.indexes().await? {
        if sizes.is_empty() {
            break;
        }
        let index = reader.file::<Index>(format!("index/{file}")).await?;
        for pack in index.into_iter().flat_map(|index| index.packs) {
            if let Some(size) = sizes.remove(pack.id.as_str()) {
                let beyond = pack
                    .blobs
                    .into_iter()
                    .filter(|blob| blob.range().end > size);
                lost.extend(beyond.map(|blob| blob.id));
            }
        }
    }
    Ok(lost)
}

async fn mend(
    restic: &Restic<'_>,
    findings: &Findings,
    losses: &mut Losses,
) -> Result<(), Failure> {
    // The index tells where the sound blobs of a damaged pack are, so this comes before its repair.
    restic.job.begin("saving the sound parts of damaged files");
    let packs = findings.faults.iter().filter_map(|fault| match fault {
        Fault::CorruptPack(id) | Fault::CutPack(id, _) => Some(id.as_str()),
        _ => None,
    });
    let packs = Vec::from_iter(BTreeSet::from_iter(packs));
    for ids in packs.chunks(PACKS_AT_ONCE) {
        change(
            restic,
            &format!("repair packs {FRESH_CACHE} {}", ids.join(" ")),
        )
        .await?;
    }
    restic.job.begin("repairing the index");
    change(restic, &format!("repair index {FRESH_CACHE}")).await?;

    restic.job.begin("repairing the backups");
    for beginning in BTreeSet::from_iter(unreadable_snapshots(findings)) {
        drop_snapshot(restic, &beginning).await?;
        losses.unreadable.insert(beginning);
    }
    // The dry run also fills the node's cache, from which the real run then reads the folders.
    let call = Call::of("repair snapshots --dry-run --no-lock");
    let exit = restic.run(&call).await?;
    let read_error = exit
        .messages()
        .lines()
        .find(|line| is_failed_load(line))
        .map(str::to_owned);
    let ids = Vec::from_iter(changed_snapshots(&exit.success(restic.repository)?));
    require_answers(
        restic,
        &Findings {
            read_error,
            ..Findings::default()
        },
    )?;
    for ids in ids.chunks(BATCH) {
        // With `--forget`, the new snapshots would lack the tag `repaired`.
        let ids = ids.join(" ");
        change(restic, &format!("repair snapshots {ids}")).await?;
        change(restic, &format!("forget {ids}")).await?;
    }
    losses.changed.extend(ids);
    Ok(())
}

async fn change(restic: &Restic<'_>, words: &str) -> Result<(), Failure> {
    let exit = restic.run_locked(Call::of(words), LONG_WAIT).await?;
    exit.success(restic.repository).map(drop)
}

async fn drop_snapshot(restic: &Restic<'_>, beginning: &str) -> Result<(), Failure> {
    let Location::Folder { path, .. } = &restic.repository.location else {
        // Restic passes over the snapshot unless the node's cache has a sound copy.
        return change(restic, &format!("forget {beginning}")).await;
    };
    let ids = restic.output(&Call::of("list snapshots --no-lock")).await?;
    match ids
        .lines()
        .find(|id| is_id(id) && id.starts_with(beginning))
    {
        Some(id) => remove_snapshot(path, id).await,
        None => Ok(()),
    }
}

/// Returns whether the line tells of the last attempt to read a file.
fn is_failed_load(line: &str) -> bool {
    line.starts_with("Load(<") && line.contains(") failed: ")
}

/// Returns the short ids of the snapshots that a dry run of `repair snapshots` would replace or delete.
fn changed_snapshots(output: &str) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    let mut current = None;
    for line in output.lines() {
        if let Some(rest) = line.strip_prefix("snapshot ") {
            current = rest.split(' ').next();
        } else if matches!(
            line,
            "would save new snapshot" | "would delete empty snapshot"
        ) {
            changed.extend(current.map(str::to_owned));
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_names_the_snapshots_that_lose_files() {
        let output = "\nsnapshot 41138328 of [/data] at 2027-01-04\n\n\
            snapshot 5a2f490b of [/data] at 2027-01-04\n  dir \"/\": not readable\nwould delete empty snapshot\n\n\
            snapshot ce6ed83e of [/data] at 2027-01-04\nwould save new snapshot\n\nwould modify 2 snapshots\n";
        let losses = Losses {
            changed: changed_snapshots(output),
            unreadable: ["19fce98140".to_owned()].into(),
        };
        let saved = |id: &str| Saved {
            id: id.to_owned(),
            ..Saved::default()
        };

        let outcome = losses.outcome(["4113832843", "5a2f490b37", "ce6ed83ee8"].map(saved).into());
        let ids = Vec::from_iter(outcome.snapshots.iter().map(|one| one.id.as_str()));
        assert_eq!(ids, ["5a2f490b37", "ce6ed83ee8"]);
        assert!(outcome.gaps[0].starts_with("the backup 19fce981 is lost"));
    }
}
