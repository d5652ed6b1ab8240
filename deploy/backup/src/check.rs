//! Looks for damage in a repository.
//!
//! ## Design notes
//! A second look confirms missing data. Restic's lock would do so, too, but it holds up all backups, and cannot be
//! written to a full disk or during a rehearsal.

use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::Repository;

use crate::damage::{Fault, Findings};
use crate::job::Job;
use crate::repository::Restic;
use crate::restic::{Call, Exit, FAILED};

/// The data that a check reads, beside the structure.
#[derive(Clone, Copy)]
pub(crate) enum Data {
    None,
    /// The number of the part from 1, and the number of all parts.
    Part(u8, u8),
    All,
}

pub(crate) async fn run(
    job: &Job,
    repository: &Repository,
    reads_data: bool,
    part: Option<(u8, u8)>,
) -> Result<(), Failure> {
    let data = match (part, reads_data) {
        (Some((number, count)), _) => Data::Part(number, count),
        (None, true) => Data::All,
        (None, false) => Data::None,
    };
    let restic = Restic::new(job, repository).await?;
    require_sound(&restic, &examine(&restic, data).await?)
}

/// Returns the confirmed faults, and none only if the check has passed.
pub(crate) async fn examine(restic: &Restic<'_>, data: Data) -> Result<Findings, Failure> {
    restic.job.begin("checking");
    let (exit, mut findings) = look(restic, data).await?;
    if findings.faults.iter().any(Fault::needs_confirmation) {
        findings.confirm(&look(restic, Data::None).await?.1);
    }
    if !findings.faults.is_empty() {
        return Ok(findings);
    }

    // Restic's last words would call the repository damaged.
    require_answers(restic, &findings)?;
    if findings.has_missed_data {
        return Err(Failure::unavailable(format!(
            "files of {} were removed during the check, as a prune does: repeat the check",
            restic.repository.location
        )));
    }
    exit.success(restic.repository).map(|_| findings)
}

/// Each check has a cache of its own, so the node's cache hides no damage.
async fn look(restic: &Restic<'_>, data: Data) -> Result<(Exit, Findings), Failure> {
    let mut call = Call::of("check --json --no-lock");
    call.arguments.extend(match data {
        Data::None => None,
        Data::Part(number, count) => Some(format!("--read-data-subset={number}/{count}")),
        Data::All => Some("--read-data".to_owned()),
    });
    run_for_findings(restic, &call).await
}

async fn run_for_findings(
    restic: &Restic<'_>,
    call: &Call<'_>,
) -> Result<(Exit, Findings), Failure> {
    let exit = restic.run(call).await?;
    let findings = match exit.code {
        FAILED => Findings::of(&exit.messages()),
        _ => Findings::default(),
    };
    Ok((exit, findings))
}

/// Runs a call of `restore`, and notes damage if that is the reason of its failure.
pub(crate) async fn output_of_restore(
    restic: &Restic<'_>,
    call: &Call<'_>,
) -> Result<String, Failure> {
    let (exit, mut findings) = run_for_findings(restic, call).await?;
    findings.faults.retain(|fault| !fault.needs_confirmation());
    if findings.faults.is_empty() && findings.has_missed_data {
        // A worker cannot check a bucket. This kind of failure lets the manager do so.
        if restic.job.socket.is_some() {
            return exit
                .success(restic.repository)
                .map_err(|failure| Failure::not_found(failure.message));
        }
        findings = examine(restic, Data::None).await.unwrap_or(findings);
    }
    require_sound(restic, &findings)?;
    exit.success(restic.repository)
}

/// Notes the damage for the end of the order.
pub(crate) fn require_sound(restic: &Restic<'_>, findings: &Findings) -> Result<(), Failure> {
    let Some(damage) = findings.describe() else {
        return Ok(());
    };
    restic.job.status.note_damage();
    let location = &restic.repository.location;
    Err(Failure::unavailable(format!(
        "{location} is damaged: {damage}"
    )))
}

pub(crate) fn require_answers(restic: &Restic<'_>, findings: &Findings) -> Result<(), Failure> {
    let Some(error) = &findings.read_error else {
        return Ok(());
    };
    let location = &restic.repository.location;
    Err(Failure::unavailable(format!(
        "cannot read all files of {location}: {error}"
    )))
}
