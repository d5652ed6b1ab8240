//! Chooses the named resources of a task.
//!
//! ## Design notes
//! The choice of the node only counts resources. No task has more names than it reserves, so a node with room has
//! enough names. A task keeps its names until it has terminated.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::Task;
use shoal_proto::spec::NamedResources;

use crate::slot::predecessor;
use crate::store::Store;

/// Returns the names for a task that fits on the node; `None` if it reserves no kind that has names there.
pub(super) fn choose(store: &Store, task: &Task, node: NodeId) -> Option<Arc<NamedResources>> {
    let mut chosen = NamedResources::new();
    for (kind, amount) in &task.spec.resources.reservations.generic {
        let description = store.node(node)?.description.as_ref()?;
        let Some(offered) = description.named_resources.get(kind) else {
            continue;
        };

        let old = predecessor(store, task).map(|old| old.id);
        let mut held = BTreeSet::new();
        let mut inherited = BTreeSet::new();
        for other in store
            .tasks_of_node(node)
            .filter(|other| !other.status.state.is_terminal())
        {
            let names = if Some(other.id) == old {
                &mut inherited
            } else {
                &mut held
            };
            names.extend(other.resource_names());
        }

        // A prepared task starts after its predecessor has stopped. So it gets those names if no others are free.
        let mut free = Vec::from_iter(offered.iter().filter(|name| !held.contains(&(kind, *name))));
        free.sort_by_key(|name| inherited.contains(&(kind, *name)));
        free.truncate(usize::try_from(*amount).unwrap_or(0));
        chosen.insert(kind.clone(), free.into_iter().cloned().collect());
    }
    (!chosen.is_empty()).then(|| Arc::new(chosen))
}
