//! The number of replicas with which a service that scales itself gets another spec.

use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::{ServiceMode, ServiceSpec};

use super::scaled_like;
use crate::slot::direction::changes_tasks;

/// Returns `spec` with a number of replicas within its bounds. A user can stop a service that already scales itself,
/// so 0 stays for such a service. `present` is `None` for a new service.
pub(super) fn bounded(mut spec: ServiceSpec, present: Option<&ServiceSpec>) -> ServiceSpec {
    let may_stop = present.is_some_and(scales_itself);
    if let Some(bounds) = spec.autoscale.bounds
        && let ServiceMode::Replicated { replicas } = &mut spec.mode
        && (*replicas > 0 || !may_stop)
    {
        *replicas = (*replicas).min(bounds.max).max(bounds.min);
    }
    spec
}

pub(crate) const fn scales_itself(spec: &ServiceSpec) -> bool {
    spec.autoscale.bounds.is_some()
}

/// Returns `spec` with the present number of replicas, as far as its bounds allow.
pub(crate) fn keeping_replicas(spec: &ServiceSpec, present: &ServiceSpec) -> ServiceSpec {
    bounded(scaled_like(spec, present), Some(present))
}

/// Returns the spec that a user's update gets, and a warning if its number of replicas does not apply or last.
pub(crate) fn for_update(
    asked: &ServiceSpec,
    present: &ServiceSpec,
) -> (ServiceSpec, Option<String>) {
    let (Some(bounds), ServiceMode::Replicated { replicas }) = (asked.autoscale.bounds, asked.mode)
    else {
        return (asked.clone(), None);
    };

    // `docker stack deploy` sends the number of its file, whatever the load is. For an unchanged service, that is the
    // same request as a `service scale`, and must not take replicas from a busy one.
    let shrinks_member = asked.labels.contains_key(NAMESPACE_LABEL)
        && matches!(present.mode, ServiceMode::Replicated { replicas: now } if replicas < now);
    let is_deployment = scales_itself(present)
        && (changes_tasks(present, asked) || shrinks_member)
        && replicas > 0
        && !present.mode.is_stopped();
    let spec = match is_deployment {
        true => keeping_replicas(asked, present),
        false => bounded(asked.clone(), Some(present)),
    };

    let effect = match spec.mode {
        _ if asked.mode == present.mode => return (spec, None),
        ServiceMode::Replicated { replicas: 0 } => "but not until you start it again".to_owned(),
        ServiceMode::Replicated { replicas: given } if given != replicas => {
            format!("so it has {given} instead of {replicas}")
        }
        _ => "so the load may change the number again".to_owned(),
    };
    let warning = format!(
        "{} scales itself from {} to {} replicas, {effect}: --autoscale changes these bounds",
        spec.name, bounds.min, bounds.max
    );
    (spec, Some(warning))
}
