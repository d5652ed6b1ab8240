//! Refuses the parts of a spec that the level of the cluster lacks. The API asks as well as the
//! leader, because an older leader would drop these parts.

use shoal_proto::error::Failure;
use shoal_proto::extension::{Below, Extended};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::spec::{ClusterSpec, ServiceSpec};

use super::Restrict;
use crate::store::Store;

/// `own` is `None` for a new service.
pub fn check_service(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    if spec.routes.iter().any(|route| route.is_open) {
        store.require(Feature::Guards, "the option open of a route")?;
    }

    let stored = own.map(|own| &own.spec);
    let previous = own.and_then(|own| own.previous_spec.as_deref());
    settings(spec, &[stored, previous], store)
}

/// Checks a spec that the API has read. A stack stores the spec as it is, so the newer settings wait in their labels.
pub fn admit_service(
    spec: &mut ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    check_service(spec, own, store)?;
    spec.restrict(store.level());
    Ok(())
}

/// Returns the spec as the level of the cluster can store it, and warnings about the dropped parts.
pub(crate) fn storable(spec: &ServiceSpec, store: &Store) -> (ServiceSpec, Vec<String>) {
    let mut spec = spec.clone();
    let mut warnings = Vec::new();
    for row in ServiceSpec::extensions_above(store.level()) {
        if matches!(Below::of(row.label), Below::Warns(_)) && row.is_set(&spec) {
            let label = row.label;
            warnings.push(format!(
                "{label} has no effect until all managers are upgraded"
            ));
        }
    }
    spec.restrict(store.level());
    (spec, warnings)
}

pub fn check_cluster(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    let stored = store.cluster().map(|cluster| &cluster.spec);
    settings(spec, &[stored], store)
}

/// Treats each setting as its row says. A value is new unless one of the `stored` specs has it.
fn settings<S: Extended>(spec: &S, stored: &[Option<&S>], store: &Store) -> Result<(), Failure> {
    for row in S::extensions_above(store.level()).filter(|row| row.is_set(spec)) {
        let label = row.label;
        let has_value = |old: &&S| old.labels().get(label) == spec.labels().get(label);
        match Below::of(label) {
            Below::RefusedIfNew(..) if stored.iter().flatten().any(has_value) => {}
            Below::Refused(feature, _) | Below::RefusedIfNew(feature, _) => {
                store.require(feature, label)?
            }
            Below::Works | Below::Waits(_) | Below::Warns(_) => {}
        }
    }
    Ok(())
}
