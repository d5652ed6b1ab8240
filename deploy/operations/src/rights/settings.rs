//! Applies the rows of `shoal_proto::extension`, each of which says what a deployer may set.

use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_proto::extension::{Allowed, Extended};
use shoal_proto::spec::{HostOptions, Retention, ServiceSpec};

use super::ownership::{Refusal, Scope, Verdict};
use super::routes;

/// Checks the settings of a spec that replaces `present`, or that is new.
pub(super) fn check(
    scope: Scope<'_>,
    spec: &ServiceSpec,
    present: Option<&ServiceSpec>,
) -> Verdict {
    for row in ServiceSpec::extensions() {
        let label = row.label;
        match row.deployer {
            Allowed::Nothing if row.is_set(spec) => {
                return Err(Refusal::for_admins(&format!("the setting {label}")));
            }
            Allowed::Only(values, passes) if !passes(spec) => {
                return Err(Refusal::for_admins(&format!(
                    "a value of {label} other than {values}"
                )));
            }
            Allowed::Any | Allowed::Nothing | Allowed::Only(..) => {}
            Allowed::GrantedHosts => {
                let held = present.map_or(&[][..], |present| &present.routes);
                let mut wanted = spec.routes.iter();
                wanted.try_for_each(|route| routes::check(scope, route, held))?;
            }
            Allowed::NoShorterRetention => {
                check_retention(scope.store, spec, present).map_err(|why| why.about(label))?;
            }
        }
    }
    Ok(())
}

/// Checks the settings that a task has in its own spec.
pub(super) fn check_host(scope: Scope<'_>, host: &HostOptions) -> Verdict {
    let mut spec = ServiceSpec::default();
    Arc::make_mut(&mut spec.task).container.host = Some(Box::new(host.clone()));
    check(scope, &spec, None)
}

fn check_retention(store: &Store, spec: &ServiceSpec, present: Option<&ServiceSpec>) -> Verdict {
    let old = present.map(|present| &present.backup);
    // No prune removes the backups of a service without a target.
    let Some(name) = store.target_of(spec) else {
        return Ok(());
    };
    let Some(target) = store.backup_target(name) else {
        // The retention would take effect unchecked when an admin adds the target again.
        let is_unchanged = spec.backup.keep == old.and_then(|old| old.keep);
        let missing = || Refusal::missing(&format!("backup target {name:?}"));
        return is_unchanged.then_some(()).ok_or_else(missing);
    };

    let wanted = spec.backup.keep.unwrap_or(target.keep);
    let floor = store.retention_floor(&spec.name);
    let with_floor = |keep| floor.map_or(keep, |floor| floor.at_least(keep));
    let former_name = present.and_then(|present| store.target_of(present));
    let former = old.zip(former_name.and_then(|name| store.backup_target(name)));
    let least = match former {
        None => with_floor(target.keep),
        Some((old, former)) => {
            // A retention that is too short already may stay, but must not reach the backups in another target.
            let held = with_floor(former.keep).at_most(old.keep.unwrap_or(former.keep));
            match former_name == Some(name) {
                true => held,
                false => held.at_least(target.keep),
            }
        }
    };

    if Some(wanted) == floor {
        return Ok(());
    }
    check_least(wanted, least)
}

fn check_least(wanted: Retention, least: Retention) -> Verdict {
    if wanted.covers(least) {
        return Ok(());
    }
    Err(Refusal(format!(
        "the retention {wanted} needs the role admin, because it would remove backups that the target or an admin \
         keeps: set at least {least}"
    )))
}
