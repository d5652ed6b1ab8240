//! Refuses settings for backups and standby copies that would protect nothing.

use shoal_proto::error::Failure;
use shoal_proto::extension::backups::{BACKUP, BACKUP_COMMAND, BACKUP_SCHEDULE, VOLUME_COPIES};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::spec::{BackupSpec, ServiceSpec, VolumeAffinity};

use crate::store::calendar::Calendar;
use crate::store::{Store, no_target};

pub(crate) fn check(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    let BackupSpec {
        target,
        schedule,
        command,
        copies,
        ..
    } = &spec.backup;
    let refuse = |reason: String| Err(Failure::invalid(reason));
    let has_volumes = spec.task.container.named_volumes().next().is_some();

    // Release 0.4 has stored schedules that never come. They must block neither updates nor a rollback.
    let has_schedule = |stored: &ServiceSpec| stored.backup.schedule == *schedule;
    let is_stored = own.is_some_and(|own| {
        has_schedule(&own.spec) || own.previous_spec.as_deref().is_some_and(has_schedule)
    });
    if let Some(cron) = schedule.as_ref().filter(|_| !is_stored) {
        Calendar::new((cron, BACKUP_SCHEDULE), None)?.check_comes(BACKUP_SCHEDULE)?;
    }
    // A removed target must not block other updates.
    let is_new = own.is_none_or(|own| own.spec.backup.target != *target);
    let has_lost_default = !is_new && own.is_some_and(|own| own.spec.backup == spec.backup);
    match store.own_target(spec) {
        Some(name) if is_new && store.backup_target(name).is_none() => {
            return refuse(no_target(name).message);
        }
        // Only the nodes find the unnamed volumes of an image.
        Some(_) if !has_volumes && command.is_none() && !store.allows(Feature::Data) => {
            return refuse(format!(
                "{BACKUP} needs a named volume on the node's own disk, or {BACKUP_COMMAND}"
            ));
        }
        Some(_) => {}
        None if target.is_some() => store.require(Feature::Backups, "--backup none")?,
        None if (schedule.is_some() || command.is_some())
            && store.default_target().is_none()
            && !has_lost_default =>
        {
            return refuse(format!(
                "{BACKUP_SCHEDULE} and {BACKUP_COMMAND} need a target in {BACKUP}"
            ));
        }
        None => {}
    }
    if command.is_some() && spec.mode.is_job() {
        return refuse(format!(
            "{BACKUP_COMMAND} needs a running task, which a job lacks"
        ));
    }

    let stays =
        has_volumes && !spec.mode.is_global() && spec.volume_affinity != Some(VolumeAffinity::None);
    if *copies > 0 && !stays {
        return refuse(format!(
            "{VOLUME_COPIES} needs a named volume on the node's own disk, in a service that is not global and \
             has another volume affinity than none"
        ));
    }
    Ok(())
}
