//! The decisions that have followed from the load of a service.

use shoal_proto::object::Service;
use shoal_proto::object::rollout::{Hold, Verdict};

use super::Incident;

/// A step of the autoscaler and a verdict are never part of the same change.
pub(super) fn incident<'a>(old: &Service, service: &'a Service) -> Option<Incident<'a>> {
    if let Some(step) = &service.autoscaled
        && old.autoscaled != service.autoscaled
    {
        return Some(Incident::Autoscaled(service, step));
    }

    let verdict = verdict_of(service).filter(|new| Some(*new) != verdict_of(old))?;
    let comparison = service.update_status.as_ref()?.comparison?;
    Some(Incident::CanariesJudged(service, verdict, comparison))
}

/// A command of a user removes the figures from the status, so they always belong to a verdict.
fn verdict_of(service: &Service) -> Option<Verdict> {
    let status = service.update_status.as_ref()?;
    status.comparison?;
    if status.is_promoted {
        Some(Verdict::Promote)
    } else if status.rollback_reason.is_empty() {
        (status.hold == Some(Hold::Canary)).then_some(Verdict::Wait)
    } else {
        Some(Verdict::RollBack)
    }
}
