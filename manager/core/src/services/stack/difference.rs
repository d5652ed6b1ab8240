//! The difference between a service of a revision and that service in the store.

use std::mem::discriminant;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::extension::backups;
use shoal_proto::id::{IdSource, ServiceId};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::object::job::RunState;
use shoal_proto::object::rollout::{FormerSpec, Revision};
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack, StackService};
use shoal_proto::spec::{ServiceMode, ServiceSpec, TaskSpec};
use shoal_proto::time::Timestamp;

use super::dependencies::runs_once;
use super::readiness::{failed_update, is_settled};
use crate::services::job;
use crate::services::revision::{self, Logins, Rollback};
use crate::services::validate;
use crate::slot::{Freshness, Slots, finished};
use crate::store::Store;
use crate::store::change::Change;

/// The effect of a deployment on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Unchanged,
    Create,
    /// The spec changes, and no task is replaced for it.
    Change,
    /// The tasks are replaced, or the job runs again.
    Restart,
    /// The service is removed and created again, because no update can change its mode.
    Replace,
    Remove,
    /// The file lacks the object, but the object stays.
    Orphan,
}

pub(super) struct Difference {
    pub(super) action: Action,
    pub(super) changes: Vec<Change>,
    /// The service after the changes.
    pub(super) service: Arc<Service>,
}

impl Difference {
    /// Applies the changes to a scratch copy of the store, completely or not at all.
    pub(super) fn apply(&self, store: &mut Store, now: Timestamp) -> Result<(), Failure> {
        let mut next = store.clone();
        for change in &self.changes {
            next.apply_scratch(now, change)?;
        }
        *store = next;
        Ok(())
    }
}

/// Returns the changes that give a service the spec of the stack's newest revision. Fails if the spec is invalid in
/// this store. With `is_forced`, the tasks are replaced even if their spec is unchanged.
pub(super) fn difference(
    store: &Store,
    stack: &Stack,
    wanted: &StackService,
    is_forced: bool,
    now: Timestamp,
    ids: &mut dyn IdSource,
) -> Result<Difference, Failure> {
    let Some(present) = store.service_by_name(&wanted.spec.name) else {
        return create(store, stack, &wanted.spec, now, ids);
    };
    if present.spec.labels.get(NAMESPACE_LABEL) != Some(&stack.name) {
        return Err(Failure::conflict(format!(
            "a service with this name exists outside the stack {}: remove it, or choose another name",
            stack.name
        )));
    }
    let wanted = &StackService {
        spec: with_protection(store, stack, &wanted.spec),
        keeps_replicas: wanted.keeps_replicas || undoes_no_scaling(store, stack, wanted),
        ..wanted.clone()
    };
    if discriminant(&present.spec.mode) == discriminant(&wanted.spec.mode) {
        return update(
            store,
            stack,
            present,
            adapted(wanted, &present.spec),
            is_forced,
            now,
        );
    }

    let removal = Change::update(Service {
        pending_delete: true,
        ..Service::clone(present)
    });
    let mut without = store.clone();
    without.apply_scratch(now, &removal)?;
    let mut replacement = create(&without, stack, &wanted.spec, now, ids)?;
    // A service that others await becomes a job, which must not repeat the work from before its import.
    if wanted.spec.mode.is_job()
        && !is_forced
        && has_ended_before_import(store, present)
        && job::does_same_work(present, &adapted(wanted, &present.spec))
    {
        job::mark_imported(Arc::make_mut(&mut replacement.service));
        replacement.changes = vec![Change::create(Arc::clone(&replacement.service))];
    }
    replacement.action = Action::Replace;
    replacement.changes.insert(0, removal);
    Ok(replacement)
}

/// Returns whether a rollback finds the number of replicas that the file before it had. A user may have scaled since.
fn undoes_no_scaling(store: &Store, stack: &Stack, wanted: &StackService) -> bool {
    let left = stack.history.last();
    let before = left.and_then(|revision| revision.spec.service(&wanted.spec.name));
    store.allows(Feature::Rollbacks)
        && stack.revision.rollback_to.is_some()
        && matches!(wanted.spec.mode, ServiceMode::Replicated { .. })
        && before.is_some_and(|before| before.spec.mode == wanted.spec.mode)
}

fn has_ended_before_import(store: &Store, service: &Service) -> bool {
    let mut tasks = store.tasks_of_service(service.id).peekable();
    service.job.is_imported || tasks.peek().is_some() && tasks.all(|task| task.status.is_imported)
}

/// Returns the spec of a file with the present settings for backups and standby copies that no revision has named. If
/// these no longer suit the spec, they end, and the volumes tell of it.
pub fn with_protection(store: &Store, stack: &Stack, wanted: &ServiceSpec) -> ServiceSpec {
    let present = store.service_by_name(&wanted.name);
    let Some(present) = present.filter(|one| !one.spec.backup.is_default()) else {
        return wanted.clone();
    };

    let was_in_file = |label: &str| {
        let mut all = stack
            .revisions()
            .filter_map(|revision| revision.spec.services.get(&wanted.name));
        all.any(|one| one.spec.labels.contains_key(label))
    };
    let mut spec = wanted.clone();
    backups::inherit(&mut spec, &present.spec, |label| !was_in_file(label));
    match validate::backups::check(&spec, Some(present), store) {
        Ok(()) => spec,
        Err(_) => wanted.clone(),
    }
}

/// Returns the wanted spec with the parts of the present one that no file sets.
pub(super) fn adapted(wanted: &StackService, present: &ServiceSpec) -> ServiceSpec {
    let mut spec = wanted.spec.clone();
    if wanted.keeps_replicas && matches!(present.mode, ServiceMode::Replicated { .. }) {
        spec.mode = present.mode;
    }
    if revision::scales_itself(&spec) {
        spec = revision::keeping_replicas(&spec, present);
    }
    spec.networks_beside = present.networks_beside;
    Arc::make_mut(&mut spec.task).force_update = present.task.force_update;
    spec
}

/// Returns whether both specs give the same tasks. Some registries hand out new credentials at every login.
pub(super) fn has_same_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut task = TaskSpec::clone(&old.task);
    task.container.registry_auth = new.task.container.registry_auth.clone();
    task == *new.task && !crate::slot::direction::changes_endpoint(old, new)
}

fn create(
    store: &Store,
    stack: &Stack,
    spec: &ServiceSpec,
    now: Timestamp,
    ids: &mut dyn IdSource,
) -> Result<Difference, Failure> {
    validate::service(spec, store)?;
    let mut created = Service {
        image_since: stack.revision.images_since.min(now),
        ..revision::first(store, ServiceId::generate(ids), spec.clone(), now)
    };
    // A job that was removed since the restored revision has completed in it.
    let mut all = stack.revisions();
    let target = all.find(|one| Some(one.number) == stack.revision.rollback_to);
    if created.job.is_running() && target.is_some_and(|one| one.has_worked) {
        job::mark_imported(&mut created);
    }
    revision::attribute_service(
        store,
        &mut created,
        &stack.revision.author,
        &stack.revision.note,
        now,
    );

    let service = Arc::new(created);
    Ok(Difference {
        action: Action::Create,
        changes: vec![Change::create(Arc::clone(&service))],
        service,
    })
}

fn update(
    store: &Store,
    stack: &Stack,
    present: &Arc<Service>,
    mut spec: ServiceSpec,
    is_forced: bool,
    now: Timestamp,
) -> Result<Difference, Failure> {
    if is_forced || has_same_tasks(&present.spec, &spec) && is_dead(store, stack, present, now) {
        let task = Arc::make_mut(&mut spec.task);
        task.force_update = task.force_update.wrapping_add(1);
    }
    // An update with the same spec takes up a failed one.
    if revision::is_same(&present.spec, &spec) && failed_update(present).is_none() {
        return Ok(Difference {
            action: Action::Unchanged,
            changes: Vec::new(),
            service: Arc::clone(present),
        });
    }

    validate::service_update(present, &spec, store)?;
    let mut updated = with_spec(store, stack, present, spec, now)?;
    revision::attribute_service(
        store,
        &mut updated,
        &stack.revision.author,
        &stack.revision.note,
        now,
    );
    if updated.spec.task.container.image != present.spec.task.container.image {
        updated.image_since = stack.revision.images_since.min(now);
    }

    let service = Arc::new(updated);
    let action = if replaces_tasks(store, present, &service) {
        Action::Restart
    } else {
        Action::Change
    };
    Ok(Difference {
        action,
        changes: vec![Change::update(Arc::clone(&service))],
        service,
    })
}

/// Returns whether the service has not done its work, and nothing but an update would start it again.
fn is_dead(store: &Store, stack: &Stack, service: &Service, now: Timestamp) -> bool {
    if service.spec.mode.is_job() {
        let has_failed = service
            .job
            .run()
            .is_none_or(|run| run.state == RunState::Failed);
        return has_failed
            && !service.job.is_imported
            && (!service.job.is_deferred || runs_once(&stack.revision.spec, &service.spec.name));
    }

    let slots = Slots::read(store, service.id);
    let mut last_tasks = slots.iter().filter_map(|(_, slot)| finished(slot, now));
    !slots
        .tasks()
        .iter()
        .any(|task| task.is_runnable() || task.is_on_standby)
        && last_tasks.any(|task| !is_settled(task))
}

fn with_spec(
    store: &Store,
    stack: &Stack,
    present: &Arc<Service>,
    spec: ServiceSpec,
    now: Timestamp,
) -> Result<Service, Failure> {
    let keeps_tasks = has_same_tasks(&present.spec, &spec);
    let stays_completed = stack.revision.rollback_to.is_some() && job::has_completed(present);
    if spec.mode.is_job() && !stays_completed {
        let keeps_run =
            keeps_tasks && spec.mode == present.spec.mode && spec.schedule == present.spec.schedule;
        let mut updated = revision::update(store, present, spec, now);
        if keeps_run {
            // An update may begin a run, but new settings or credentials are no reason to repeat a migration.
            updated.job = present.job.clone();
            updated.spec_version = present.spec_version;
        } else if updated.job.is_deferred
            && !updated.job.is_imported
            && runs_once(&stack.revision.spec, &updated.spec.name)
        {
            // The update that removes a schedule begins no run.
            updated = job::run_now(&updated, true, now)?;
            updated.job.is_deferred = false;
        }
        return Ok(updated);
    }

    let target = stack.revision.rollback_to;
    let Some(number) = target.filter(|_| !keeps_tasks || stays_completed) else {
        revision::check_growth(store, present, &spec, now)?;
        return Ok(revision::update(store, present, spec, now));
    };
    // The login of the stack may be newer than that of the service.
    let mut logins = Logins::of_service(store, present);
    logins.add([&spec]);
    let present = &logins.renewed(present);

    // A rollback has its own settings, and needs no promotion of canaries.
    let former = FormerSpec {
        revision: Revision {
            number,
            ..Revision::default()
        },
        spec,
        image_since: now,
    };
    let mut restored = revision::roll_back(store, present, Rollback::To(&former), now)?;
    restored.spec.mode = former.spec.mode;
    Ok(restored)
}

fn replaces_tasks(store: &Store, old: &Service, new: &Arc<Service>) -> bool {
    if new.spec.mode.is_job() {
        return new.job.run() != old.job.run();
    }

    let mut tasks = store
        .tasks_of_service(old.id)
        .filter(|task| task.is_runnable())
        .peekable();
    if tasks.peek().is_none() {
        return !has_same_tasks(&old.spec, &new.spec);
    }
    let mut freshness = Freshness::new(new);
    old.spec.endpoint != new.spec.endpoint || tasks.any(|task| freshness.is_dirty(store, task))
}
