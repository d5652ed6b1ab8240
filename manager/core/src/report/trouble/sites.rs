//! Finds the services whose routed requests fail.

use shoal_proto::object::Service;

use super::services::about;
use super::{Kind, Trouble};
use crate::services::decisions::is_watched;
use crate::store::Store;

pub(in crate::report) fn of(store: &Store, service: &Service) -> Option<Trouble> {
    let failure = service
        .site_failure
        .as_ref()
        .filter(|_| is_watched(service))?;
    let (kind, fact, detail, advice) = match failure.is_refusing {
        true => (
            Kind::SiteRefusing,
            "refuses every connection",
            "the running tasks accept no routed connection".to_owned(),
            "they must listen on the route's port, and not only on localhost".to_owned(),
        ),
        false => (
            Kind::SiteFailing,
            "fails its requests",
            format!(
                "{} of {} requests failed in a minute",
                failure.failures, failure.requests
            ),
            format!(
                "`shoal service logs {}` may show the cause",
                service.spec.name
            ),
        ),
    };
    let mut trouble = about(service, kind, fact, &detail).with_advice(advice);
    if let Some(name) = store.down_dependency(service) {
        trouble.next = format!("shoal service why {name}");
        return Some(trouble.with_advice(format!("it depends on {name}, which is down")));
    }
    let Some(revision) = failure.revision else {
        return Some(trouble);
    };

    trouble.summary = format!("{} since revision {revision}", trouble.summary);
    trouble.advice = format!(
        "{}; the failures began with revision {revision}",
        trouble.advice
    );
    if let Some(command) = way_back(service) {
        trouble.advice = format!("{}, which `{command}` takes back", trouble.advice);
        trouble.cure.clone_from(&command);
        trouble.next = command;
    }
    Some(trouble)
}

/// Returns `None` if the service has left the revision that is blamed, or if no earlier one was good.
fn way_back(service: &Service) -> Option<String> {
    service
        .revision
        .as_ref()
        .filter(|one| one.has_failed_requests)?;
    let number = service.last_good()?.revision.number;
    Some(format!(
        "shoal service rollback --to {number} {}",
        service.spec.name
    ))
}
