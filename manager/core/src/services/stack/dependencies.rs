//! The order of a stack's services, and the services that run once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::object::stack::{Condition, Dependency, StackRevision, StackService, StackSpec};
use shoal_proto::spec::{RestartCondition, RestartPolicy, ServiceMode, ServiceSpec};

/// Returns the services that a revision deploys, each after its dependencies. Leaves out those that wait in a circle.
pub(super) fn ordered(revision: &StackRevision) -> Vec<&StackService> {
    let spec = &revision.spec;
    let orphans = spec
        .orphans
        .values()
        .filter(|_| revision.rollback_to.is_some());
    orphans.chain(sorted(spec)).collect()
}

/// Sorts the services of the file by Kahn's algorithm.
fn sorted(spec: &StackSpec) -> Vec<&StackService> {
    let mut dependents = BTreeMap::<&String, Vec<&StackService>>::new();
    for service in spec.services.values() {
        for awaited in service.depends_on.keys() {
            dependents.entry(awaited).or_default().push(service);
        }
    }

    let mut order = Vec::from_iter(
        spec.services
            .values()
            .filter(|service| service.depends_on.is_empty()),
    );
    let mut met = BTreeMap::<&String, usize>::new();
    let mut next = 0;
    while let Some(awaited) = order.get(next).copied() {
        for service in dependents.remove(&awaited.spec.name).unwrap_or_default() {
            let count = met.entry(&service.spec.name).or_default();
            *count += 1;
            if *count == service.depends_on.len() {
                order.push(service);
            }
        }
        next += 1;
    }
    order
}

/// Fails unless every service can get its turn.
pub(super) fn check(spec: &StackSpec) -> Result<(), Failure> {
    for (name, service) in &spec.services {
        if let Some(unknown) = service
            .depends_on
            .keys()
            .find(|awaited| !spec.services.contains_key(*awaited))
        {
            return Err(Failure::invalid(format!(
                "service {name} depends on {unknown}, which the stack does not define"
            )));
        }
    }

    let mut blocked = BTreeSet::from_iter(spec.services.keys().map(String::as_str));
    for service in sorted(spec) {
        blocked.remove(service.spec.name.as_str());
    }
    if blocked.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "depends_on forms a circle, so these services would never start: {}",
        Vec::from_iter(blocked).join(", ")
    )))
}

fn dependencies_on<'a>(spec: &'a StackSpec, name: &'a str) -> impl Iterator<Item = &'a Dependency> {
    spec.services
        .values()
        .filter_map(move |service| service.depends_on.get(name))
}

/// Returns whether another service awaits the completion of this one.
pub(super) fn runs_once(spec: &StackSpec, name: &str) -> bool {
    dependencies_on(spec, name).any(|dependency| dependency.condition == Condition::Completed)
}

/// Returns whether the deployment goes on after a failure of this service. An old migration often refuses a newer
/// schema, which must not block the way back to a revision that has worked.
pub(super) fn may_fail(revision: &StackRevision, name: &str) -> bool {
    let mut dependencies = dependencies_on(&revision.spec, name).peekable();
    let is_optional =
        dependencies.peek().is_some() && dependencies.all(|dependency| dependency.is_optional);
    is_optional || revision.rollback_to.is_some() && runs_once(&revision.spec, name)
}

/// Turns the services that run once into jobs. Returns warnings for the user.
pub(super) fn make_jobs(spec: &mut StackSpec) -> Result<Vec<String>, Failure> {
    let names = BTreeSet::from_iter(
        spec.services
            .keys()
            .filter(|name| runs_once(spec, name))
            .cloned(),
    );
    let mut warnings = Vec::new();
    for (name, service) in spec
        .services
        .iter_mut()
        .filter(|(name, _)| names.contains(*name))
    {
        if service.spec.schedule.cron.is_some() {
            return Err(Failure::invalid(format!(
                "service {name} has a schedule, so no service can wait for its completion"
            )));
        }
        if service
            .spec
            .update
            .take()
            .or(service.spec.rollback.take())
            .is_some()
        {
            warnings.push(format!(
                "service {name} runs once, so update_config and rollback_config have no effect"
            ));
        }
        make_job(&mut service.spec);
    }
    Ok(warnings)
}

fn make_job(spec: &mut ServiceSpec) {
    spec.mode = match spec.mode {
        ServiceMode::Replicated { replicas } => ServiceMode::ReplicatedJob {
            completions: replicas,
            max_concurrent: replicas,
        },
        ServiceMode::Global => ServiceMode::GlobalJob,
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => return,
    };
    // The default policy would repeat a failed migration without end.
    Arc::make_mut(&mut spec.task)
        .restart
        .get_or_insert(RestartPolicy {
            condition: RestartCondition::None,
            ..RestartPolicy::default()
        });
}
