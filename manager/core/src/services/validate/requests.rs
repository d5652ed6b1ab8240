//! Validates the settings by which the load decides: automatic promotion and autoscaling.

use shoal_proto::error::Failure;
use shoal_proto::extension::routes::{AUTOSCALE, AUTOSCALE_TARGET, ROUTE, UPDATE_PROMOTE};
use shoal_proto::spec::autoscale::Target;
use shoal_proto::spec::{ServiceMode, ServiceSpec};

pub(super) fn check(spec: &ServiceSpec) -> Result<(), Failure> {
    let refusal = of_promotion(spec).or_else(|| of_autoscaling(spec));
    refusal.map_or(Ok(()), |text| Err(Failure::invalid(text)))
}

fn of_promotion(spec: &ServiceSpec) -> Option<String> {
    if !spec.promotes_itself {
        None
    } else if spec.mode.is_job() {
        Some(format!("jobs do not support {UPDATE_PROMOTE}"))
    } else {
        lacks_route(spec, &format!("{UPDATE_PROMOTE}=auto"))
    }
}

/// A target without bounds has no effect. It stays valid, so that one flag switches autoscaling off.
fn of_autoscaling(spec: &ServiceSpec) -> Option<String> {
    spec.autoscale.bounds?;
    if !matches!(spec.mode, ServiceMode::Replicated { .. }) {
        return Some(format!("{AUTOSCALE} needs a replicated service"));
    }

    match spec.autoscale.target? {
        Target::OpenRequests(count) => {
            lacks_route(spec, &format!("{AUTOSCALE_TARGET}=requests={count}"))
        }
        Target::MilliCpus(_) => None,
    }
}

fn lacks_route(spec: &ServiceSpec, setting: &str) -> Option<String> {
    spec.routes.is_empty().then(|| {
        format!("{setting} counts the requests of routes: add one with --route (label {ROUTE})")
    })
}
