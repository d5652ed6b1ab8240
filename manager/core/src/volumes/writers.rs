//! Keeps a second writer from data, unless a spec asks for one.

use shoal_proto::error::Failure;
use shoal_proto::extension::VOLUME_SHARE;
use shoal_proto::level::Feature;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::{Mount, ServiceSpec, UpdateOrder};

use crate::store::{Data, Place, Store};

/// Refuses a spec that creates a situation in which only a guess could tell what its volumes mean.
pub(crate) fn check(
    store: &Store,
    spec: &ServiceSpec,
    own: Option<&Service>,
) -> Result<(), Failure> {
    if !store.allows(Feature::Data) && spec.autoscale.bounds.is_none() {
        return Ok(());
    }
    let refusal = of_replicas(store, spec, own).or_else(|| of_stacks(store, spec));
    refusal.map_or(Ok(()), |text| Err(Failure::invalid(text)))
}

fn of_replicas(store: &Store, spec: &ServiceSpec, own: Option<&Service>) -> Option<String> {
    let Mount { source, target, .. } = store.unstated_volume(spec)?;
    let is_known = match own {
        Some(own) => own.inherited.is_per_node || store.unstated_volume(&own.spec).is_some(),
        None => false,
    };
    // A service that was removed may return to its volumes.
    let users = store.volumes_named(source).flat_map(|volume| &volume.users);
    let mut slots = users
        .filter(|user| *user.service == *spec.name && user.slot != 0)
        .map(|user| user.slot);
    let first = slots.next();
    let returns = own.is_none() && slots.any(|slot| Some(slot) != first);
    (!is_known && !returns).then(|| {
        format!(
            "several replicas would write the volume {source}, which can split or destroy its data. Keep one \
             replica, as a database needs, or say what you mean:\n\
             - one volume, with all replicas on its node (uploads): --volume-share together, or in \
             deploy.labels `{VOLUME_SHARE}: together`\n\
             - a volume on each node (caches): --volume-share per-node, or in deploy.labels \
             `{VOLUME_SHARE}: per-node`\n\
             - a volume for each replica (clustered stores): --mount \
             'src={source}-{{{{.Task.Slot}}}},dst={target}', or under the volume's key \
             `name: '{source}-{{{{.Task.Slot}}}}'`"
        )
    })
}

fn stack_of(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(NAMESPACE_LABEL)
}

/// Clients label the mounts of a stack's own volumes, and not those of external ones.
fn is_external(mount: &Mount) -> bool {
    !mount.volume_labels.contains_key(NAMESPACE_LABEL)
}

/// Returns the local volumes that a service of a stack writes, unless they are external, or the stack writes them
/// already.
pub fn begun_names<'a>(store: &'a Store, spec: &'a ServiceSpec) -> Vec<&'a str> {
    // The services of a request get the label of their stack only later.
    let is_begun = |mount: &&Mount| {
        let name = &mount.source;
        let stack = stack_of(spec).or(mount.volume_labels.get(NAMESPACE_LABEL));
        let mut others = store.services_mounting(name).map(|service| &service.spec);
        store.allows(Feature::Data)
            && !is_external(mount)
            && !name.contains("{{")
            && !others.any(|other| stack_of(other) == stack && other.writes_volume(name))
    };
    let begun = store.common_names(spec).filter(is_begun);
    begun.map(|mount| mount.source.as_str()).collect()
}

fn of_stacks(store: &Store, spec: &ServiceSpec) -> Option<String> {
    begun_names(store, spec).into_iter().find_map(|name| {
        // A stack may return to a volume that others have borrowed from it.
        let is_owner = name.starts_with(&format!("{}_", stack_of(spec)?));
        let claims = |other: &&ServiceSpec| {
            let mut written = other.task.container.local_volumes();
            written.any(|mount| mount.source == name && !(is_owner && is_external(mount)))
        };
        let others = store.services_mounting(name).map(|service| &service.spec);
        let stack = others.filter(claims).find_map(stack_of)?;
        Some(format!(
            "the stack {stack} writes the volume {name}: for data of its own, remove the volume's `name` from the \
             file, or give it another one; to write to the same data, declare it `external: true`"
        ))
    })
}

fn describe(data: Data<'_>) -> String {
    match data.place {
        Place::Unnamed => format!("the unnamed volume at {}", data.name),
        _ if data.name.starts_with('/') => data.name.to_owned(),
        _ => format!("the volume {}", data.name),
    }
}

/// Returns a warning if a service asks for start-first, and gets stop-first.
pub(crate) fn order_warning(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let mut configs = [&spec.update, &spec.rollback].into_iter().flatten();
    configs.find(|config| config.order == UpdateOrder::StartFirst)?;
    let data = describe(store.exclusive_data(spec)?);
    Some(format!(
        "each task stops before its successor starts, despite start-first, because both would write {data}: if \
         they may, use --volume-share together (label {VOLUME_SHARE}=together)"
    ))
}

/// Returns the reason for users if a task must not start, because an earlier one on a silent node may still write.
pub(crate) fn awaited_release(store: &Store, task: &Task) -> Option<String> {
    let service = store.service(task.service_id)?;
    if service.spec.has_several_replicas() || task.slot == 0 || service.spec.mode.is_job() {
        return None;
    }

    let tasks = || store.tasks_of_service(task.service_id);
    tasks().filter(|old| old.id != task.id).find_map(|old| {
        let data = describe(store.unreleased_share(old)?);
        let node = store.node_name(old.node_id?);
        // A person has released the data once, and the slot has gone on.
        let has_heir = tasks().any(|other| {
            other.meta.created_at > old.meta.created_at && !other.running_since.is_zero()
        });
        (!has_heir).then(|| {
            format!(
                "waiting for {node}, which is silent and may still write {data}: when it is certainly off, run \
                 `shoal node drain {node}`, or remove the node"
            )
        })
    })
}
