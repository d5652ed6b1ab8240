//! Removes the values that often hold passwords from the answers to viewers. A deployer sees those of its own stacks.

mod values;

use shoal_api_types::{ClusterSpec, Labels, PayloadSpec, ServiceSpec, TaskSpec};
use shoal_engine::model::{Event, Filters};
use shoal_manager_core::store::Store;
use shoal_operations::events::AUTHOR;
use shoal_proto::extension::HIDDEN;
use shoal_proto::id::ServiceId;

use super::Caller;
use super::ownership::{deploys, stack_of};
use crate::error::ApiError;

/// Returns whether the caller may see all values of the object with these labels.
fn sees_values(caller: &Caller, labels: Option<&Labels>) -> bool {
    let stack = labels.and_then(stack_of);
    caller
        .limits()
        .is_none_or(|user| stack.is_some_and(|stack| deploys(user, stack)))
}

pub(crate) fn sees_values_of(caller: &Caller, store: &Store, service: ServiceId) -> bool {
    sees_values(
        caller,
        store.service(service).map(|service| &service.spec.labels),
    )
}

/// Returns whether the caller gets the events of this scope. Those of the node have the command lines of execs.
pub(crate) fn sees_events(caller: &Caller, scope: &str) -> bool {
    caller.limits().is_none() || scope == "swarm"
}

/// Returns whether a service passes the filter `label`. A filter would otherwise confirm a guess of a hidden value.
pub(crate) fn matches_labels(caller: &Caller, filters: &Filters, labels: &Labels) -> bool {
    if !filters.contains("label") || sees_values(caller, Some(labels)) {
        return filters.matches_labels("label", labels);
    }

    let mut shown = labels.clone();
    values::hide(values::of_service_labels("Labels", &mut shown));
    filters.matches_labels("label", &shown)
}

pub(crate) fn service(caller: &Caller, spec: &mut ServiceSpec) {
    if !sees_values(caller, Some(&spec.labels)) {
        values::hide(values::of_service(spec));
    }
}

/// Returns the author of a revision as the caller may see it. Viewers know neither the users nor the audit.
pub(crate) fn author(caller: &Caller, stack: Option<&str>, name: &str) -> String {
    let person = caller.personal_limits();
    let is_shown = name.is_empty()
        || person.is_none_or(|user| stack.is_some_and(|stack| deploys(user, stack)));
    String::from(if is_shown { name } else { HIDDEN })
}

/// Returns the event without its author; `None` if it needs no change. An event names no stack, so only admins see
/// its author.
pub(crate) fn event(caller: &Caller, event: &Event) -> Option<Event> {
    let has_author = event.actor.attributes.contains_key(AUTHOR);
    let mut shown = (has_author && caller.personal_limits().is_some()).then(|| event.clone())?;
    shown.actor.attributes.remove(AUTHOR);
    Some(shown)
}

/// A filter would reveal the authors that [`event`] hides.
pub(crate) fn check_event_filters<'a>(
    caller: &Caller,
    mut labels: impl Iterator<Item = &'a str>,
) -> Result<(), ApiError> {
    match caller.personal_limits().is_some() && labels.any(|label| label.contains(AUTHOR)) {
        true => Err(ApiError::invalid(
            "only admins can filter events by their author",
        )),
        false => Ok(()),
    }
}

pub(crate) fn task(caller: &Caller, store: &Store, service: ServiceId, spec: &mut TaskSpec) {
    if !sees_values_of(caller, store, service) {
        values::hide(values::of_task(spec));
    }
}

pub(crate) fn payload(caller: &Caller, spec: &mut PayloadSpec) {
    let PayloadSpec {
        labels,
        data,
        name: _,
        driver: _,
        templating: _,
    } = spec;
    if !sees_values(caller, Some(labels)) {
        *data = None;
    }
}

pub(crate) fn cluster(caller: &Caller, spec: &mut ClusterSpec) {
    if !sees_values(caller, None) {
        values::hide(values::of_cluster(spec));
    }
}

/// Puts the values of `present` back where a client has sent a service as a viewer sees it.
pub(crate) fn restore_service(
    caller: &Caller,
    spec: &mut ServiceSpec,
    present: Option<ServiceSpec>,
) -> Result<(), ApiError> {
    // The rights are checked later, and an error before that may quote a value.
    let mut present = present.filter(|present| sees_values(caller, Some(&present.labels)));
    let known = present.as_mut().map(values::of_service).unwrap_or_default();
    values::restore(values::of_service(spec), known)
}

/// Puts the values of `present` back where an admin has sent the settings as a viewer sees them.
pub(crate) fn restore_cluster(
    spec: &mut ClusterSpec,
    mut present: ClusterSpec,
) -> Result<(), ApiError> {
    values::restore(values::of_cluster(spec), values::of_cluster(&mut present))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_proto::extension::backups::BACKUP_COMMAND;

    use super::*;
    use crate::access::testing::{callers, member_of};

    /// Returns how often the viewer, the deployer of `shop` and the admin see the password.
    fn sightings<T>(spec: &serde_json::Value, hide: fn(&Caller, &mut T)) -> [usize; 3]
    where
        T: serde::Serialize + serde::de::DeserializeOwned,
    {
        callers().map(|caller| {
            let mut spec = serde_json::from_value(spec.clone()).unwrap();
            hide(&caller, &mut spec);
            json!(spec).to_string().matches("hunter2").count()
        })
    }

    #[test]
    fn only_admins_and_the_own_deployer_see_authors() {
        let shown = |stack, name| callers().map(|caller| author(&caller, stack, name));
        assert_eq!(shown(Some("shop"), "ann"), [HIDDEN, "ann", "ann"]);
        assert_eq!(shown(None, "ann"), [HIDDEN, HIDDEN, "ann"]);
        assert_eq!(shown(None, ""), ["", "", ""]);
    }

    /// Returns a service with a password in each secret place.
    fn of(stack: &str) -> serde_json::Value {
        let driver = json!({"Name": "x", "Options": {"o": "hunter2"}});
        let container = json!({
            "Labels": {BACKUP_COMMAND: "hunter2 misplaced"},
            "Env": ["KEY=hunter2=", "PLAIN", "KEY=hunter2"],
            "Command": ["hunter2"],
            "Args": ["first", "hunter2"],
            "Healthcheck": {"Test": ["CMD", "hunter2"]},
            "Mounts": [{"VolumeOptions": {"DriverConfig": driver}}],
        });
        let mut labels = member_of(stack);
        labels.insert(BACKUP_COMMAND.into(), "hunter2".into());
        labels.insert(
            format!("ignored.{BACKUP_COMMAND}"),
            "hunter2 renamed".into(),
        );
        let task = json!({"ContainerSpec": container, "LogDriver": driver});
        json!({"Labels": labels, "TaskTemplate": task})
    }

    fn settings() -> serde_json::Value {
        json!({
            "TaskDefaults": {"LogDriver": {"Options": {"o": "hunter2"}}},
            "CAConfig": {"ExternalCAs": [{"URL": "hunter2"}]},
        })
    }

    #[test]
    fn only_admins_and_the_own_deployer_see_values() {
        assert_eq!(sightings(&of("shop"), service), [0, 10, 10]);
        assert_eq!(sightings(&of("blog"), service), [0, 0, 10]);

        let config = |stack| json!({"Labels": member_of(stack), "Data": "hunter2"});
        assert_eq!(sightings(&config("shop"), payload), [0, 1, 1]);
        assert_eq!(sightings(&config("blog"), payload), [0, 0, 1]);
        assert_eq!(sightings(&settings(), cluster), [0, 0, 2]);
    }

    #[test]
    fn a_filter_confirms_no_guess() {
        let spec: ServiceSpec = serde_json::from_value(of("shop")).unwrap();
        let matches = |label: &str| {
            let filters = Filters::parse(&json!({"label": [label]}).to_string()).unwrap();
            callers().map(|caller| matches_labels(&caller, &filters, &spec.labels))
        };
        assert_eq!(matches("shoal.backup-command=hunter2"), [false, true, true]);
        assert_eq!(matches("shoal.backup-command"), [true; 3]);
    }

    #[test]
    fn a_hidden_value_that_is_written_back_keeps_the_stored_one() {
        let [viewer, deployer, admin] = callers();
        let present: ServiceSpec = serde_json::from_value(of("blog")).unwrap();
        let mut seen = present.clone();
        service(&viewer, &mut seen);
        let written = |caller, mut spec: ServiceSpec, present: Option<&ServiceSpec>| {
            restore_service(caller, &mut spec, present.cloned()).map(|()| spec)
        };
        assert_eq!(
            written(&admin, seen.clone(), Some(&present)).unwrap(),
            present
        );
        assert!(written(&admin, seen.clone(), None).is_err());
        assert!(written(&deployer, seen.clone(), Some(&present)).is_err());

        seen.labels.insert(BACKUP_COMMAND.into(), "new".into());
        let changed = written(&admin, seen.clone(), Some(&present)).unwrap();
        assert_eq!(changed.labels[BACKUP_COMMAND], "new");

        seen.container_mut().args.remove(0);
        let refusal = written(&admin, seen, Some(&present)).unwrap_err();
        assert!(refusal.message().starts_with("word 1 of 1 in Args is"));

        let present: ClusterSpec = serde_json::from_value(settings()).unwrap();
        let mut seen = present.clone();
        cluster(&viewer, &mut seen);
        restore_cluster(&mut seen, present.clone()).unwrap();
        assert_eq!(seen, present);
    }
}
