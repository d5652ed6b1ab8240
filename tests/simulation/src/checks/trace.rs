//! Prints the changes of one service and its tasks, with those of all nodes and volumes. No log shows them.

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;

/// Variable with the name of the service.
const SERVICE: &str = "SHOAL_TRACE";

#[derive(Debug, Default)]
pub(super) struct Trace {
    seen: u64,
}

impl Trace {
    pub(super) fn print(&mut self, store: &Store) {
        let Ok(name) = std::env::var(SERVICE) else {
            return;
        };

        let seen = std::mem::replace(&mut self.seen, store.version());
        for event in store.changes_since(seen).into_iter().flatten() {
            let [before, after] =
                [&event.before, &event.after].map(|one| describe(store, &name, one.as_ref()?));
            match (before, after) {
                (before, Some(after)) if before.as_ref() != Some(&after) => {
                    println!("  @{} {after}", store.version());
                }
                (Some(before), None) => println!("  @{} gone: {before}", store.version()),
                _ => {}
            }
        }
    }
}

fn describe(store: &Store, name: &str, object: &Object) -> Option<String> {
    let flag = |is_set, word| if is_set { word } else { "" };
    Some(match object {
        Object::Task(task) if *task.service_name == *name => format!(
            "task {} v{} on {:?}: {}, desired {}{}{}{} {}",
            task.name(),
            task.spec_version,
            task.node_id.map(|node| store.node_name(node)),
            task.status.state,
            task.desired_state,
            flag(task.by_update, ", by update"),
            flag(task.by_move.is_some(), ", by move"),
            flag(task.is_on_standby, ", on standby"),
            task.status.error
        ),
        Object::Service(service) if service.spec.name == name => format!(
            "service v{} {:?}, {:?}, {:?}, update {:?}",
            service.spec_version,
            service.spec.mode,
            service
                .spec
                .update
                .as_ref()
                .map(|one| (one.order, one.parallelism)),
            store.volume_affinity(&service.spec),
            service.update_status.as_ref().map(|status| &status.message)
        ),
        Object::Node(node) => format!(
            "node {}: {:?}, {:?}{}",
            store.node_name(node.id),
            node.status.state,
            node.spec.availability,
            flag(node.status.silent, ", silent")
        ),
        Object::Volume(volume) if volume.users.iter().any(|user| *user.service == *name) => {
            format!(
                "volume {} on {}: {:?}, moving {:?}, {:?}",
                volume.name,
                volume.node_name,
                volume.standing,
                volume
                    .moving
                    .as_ref()
                    .map(|one| (store.node_name(one.to), one.phase)),
                Vec::from_iter(volume.users.iter().map(|user| (
                    &user.service,
                    user.slot,
                    user.usage
                )))
            )
        }
        _ => return None,
    })
}
