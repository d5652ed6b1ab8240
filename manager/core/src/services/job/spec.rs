//! Validates the settings of jobs.

use shoal_proto::error::Failure;
use shoal_proto::extension::{JOB_TIMEOUT, REBALANCE, SCHEDULE, UPDATE_CANARY};
use shoal_proto::spec::{ServiceMode, ServiceSpec};

use crate::store::calendar::Calendar;

/// Largest number of slots. The store keeps a task for each, and each check of the job reads them all.
const MAX_COMPLETIONS: u64 = 10_000;

pub(crate) fn validate(spec: &ServiceSpec) -> Result<(), Failure> {
    if spec.mode.is_job() {
        job(spec)
    } else if spec.job_timeout.is_some() {
        Err(Failure::invalid(format!(
            "{JOB_TIMEOUT} needs a job: use the mode replicated-job or global-job"
        )))
    } else if spec.schedule.is_default() {
        Ok(())
    } else {
        Err(Failure::invalid(format!(
            "{SCHEDULE} and its rules need a job: use the mode replicated-job or global-job"
        )))
    }
}

fn job(spec: &ServiceSpec) -> Result<(), Failure> {
    if spec.update.is_some() {
        return Err(Failure::invalid(
            "jobs may not have an update config: remove the update settings",
        ));
    }
    if spec.canaries.is_some() || spec.rebalances {
        return Err(Failure::invalid(format!(
            "jobs support neither {UPDATE_CANARY} nor {REBALANCE}"
        )));
    }
    if let ServiceMode::ReplicatedJob {
        completions,
        max_concurrent,
    } = spec.mode
    {
        if completions > MAX_COMPLETIONS {
            return Err(Failure::invalid(format!(
                "TotalCompletions (--replicas) must be at most {MAX_COMPLETIONS}, not {completions}"
            )));
        }
        // A stack file with `replicas: 0` sets both numbers to 0.
        if max_concurrent == 0 && completions > 0 {
            return Err(Failure::invalid(
                "MaxConcurrent (--max-concurrent) must be at least 1",
            ));
        }
    }

    if let Some(calendar) = Calendar::of(&spec.schedule)? {
        calendar.check_comes(SCHEDULE)?;
    }
    Ok(())
}
