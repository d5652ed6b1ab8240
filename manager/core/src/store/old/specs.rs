//! Refuses the parts of a spec that the level of the cluster lacks. The API asks as well as the
//! leader, because an older leader would drop these parts.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::extension::{Extended, SCHEDULE};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::old::settings::Below;
use shoal_proto::spec::{
    ClusterSpec, LogDriver, NetworkSpec, RegistryAuth, ServiceSpec, VolumeAffinity,
};

use super::fields::Restrict;
use crate::store::Store;
use crate::store::calendar;

/// `own` is `None` for a new service.
pub fn check_service(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    if spec.mode.is_job() && !store.allows(Feature::Jobs) {
        return Err(Failure::invalid(
            "jobs and schedules are available only after all managers are upgraded",
        ));
    }
    if let Some(cron) = &spec.schedule.cron
        && calendar::is_newer(cron)
    {
        store.require(
            Feature::Problems,
            &format!("the form {cron:?} of {SCHEDULE}"),
        )?;
    }
    if spec.volume_affinity == Some(VolumeAffinity::Follow) {
        store.require(Feature::Volumes, "the volume affinity follow")?;
    }
    if spec
        .routes
        .iter()
        .any(|one| one.is_sticky || one.is_guarded())
    {
        store.require(
            Feature::RouteOptions,
            "a route with sticky, allow or password",
        )?;
    }

    let stored = own.map(|own| &own.spec);
    let previous = own.and_then(|own| own.previous_spec.as_deref());
    settings(spec, &[stored, previous], store)?;
    if store.allows(Feature::HostOptions) {
        return Ok(());
    }

    let driver = stored.and_then(|old| old.task.log_driver.as_ref());
    check_log_driver(spec.task.log_driver.as_ref(), driver)?;
    let container = &spec.task.container;
    if let Some(plugin) = container.volume_plugins().next() {
        return Err(too_early(&format!("the volume driver {plugin:?}")));
    }
    container
        .newer_mount_option()
        .map_or(Ok(()), |option| Err(too_early(option)))
}

/// Checks a spec that the API has read. A stack stores the spec as it is, so the settings that are newer than stacks
/// wait in their labels.
pub fn admit_service(
    spec: &mut ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    check_service(spec, own, store)?;
    spec.restrict(store.level().max(Feature::Stacks.level()));
    Ok(())
}

/// Returns the spec as the level of the cluster can store it, and warnings about the dropped parts. Managers of the
/// first level would drop registry credentials, and the stores would differ.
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
    spec.reset_extensions_above(store.level());
    if !store.allows(Feature::RegistryAuth) && !spec.task.container.registry_auth.is_empty() {
        Arc::make_mut(&mut spec.task).container.registry_auth = RegistryAuth::default();
        warnings.push("registry credentials are not stored until all managers are upgraded: update the service with \
             --with-registry-auth then".to_owned());
    }
    (spec, warnings)
}

pub(crate) fn check_network(spec: &NetworkSpec, store: &Store) -> Result<(), Failure> {
    if spec.node_local.is_some() {
        let wish = format!("a {} network of the cluster", spec.driver);
        return store.require(Feature::NodeLocalNetworks, &wish);
    }

    let parts = [
        (
            spec.has_encryption_option(),
            Feature::Encryption,
            "an encrypted network",
        ),
        (
            spec.ipam.len() > 1,
            Feature::Subnets,
            "a network with several subnets",
        ),
        (spec.ipv6, Feature::Subnets, "an overlay network with IPv6"),
    ];
    let mut used = parts.into_iter().filter(|(is_used, ..)| *is_used);
    used.try_for_each(|(_, feature, wish)| store.require(feature, wish))
}

pub fn check_cluster(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    let stored = store.cluster().map(|cluster| &cluster.spec);
    settings(spec, &[stored], store)?;
    if store.allows(Feature::HostOptions) {
        return Ok(());
    }

    let driver = stored.and_then(|old| old.default_log_driver.as_ref());
    check_log_driver(spec.default_log_driver.as_ref(), driver)
}

/// Treats each setting as its row says. A value is new unless one of the `stored` specs has it.
fn settings<S: Extended>(spec: &S, stored: &[Option<&S>], store: &Store) -> Result<(), Failure> {
    for row in S::extensions_above(store.level()).filter(|row| row.is_set(spec)) {
        let label = row.label;
        let has_value = |old: &&S| old.labels().get(label) == spec.labels().get(label);
        match Below::of(label) {
            Below::Refused(feature, _) => store.require(feature, label)?,
            Below::RefusedIfNew(..) if stored.iter().flatten().any(has_value) => {}
            Below::RefusedIfNew(Feature::HostOptions, _) => return Err(too_early(label)),
            Below::RefusedIfNew(..) => {
                return Err(Failure::invalid(format!(
                    "{label} needs level {} of the cluster: upgrade all managers",
                    row.level()
                )));
            }
            Below::Works | Below::Waits(_) | Below::Warns(_) => {}
        }
    }

    // Clients send the labels back, so an older manager would refuse each later update.
    for row in S::extensions().filter(|row| row.has_days(spec)) {
        store.require(
            Feature::Problems,
            &format!("{} in days or weeks", row.label),
        )?;
    }
    Ok(())
}

/// Fails if a spec changes to a log driver that older releases lack.
fn check_log_driver(wanted: Option<&LogDriver>, stored: Option<&LogDriver>) -> Result<(), Failure> {
    match wanted {
        Some(driver) if driver.is_newer() && wanted != stored => {
            Err(too_early(&format!("the log driver {}", driver.name)))
        }
        _ => Ok(()),
    }
}

fn too_early(option: &str) -> Failure {
    Failure::invalid(format!(
        "{option} can be used only after all managers are upgraded"
    ))
}
