//! Encodes tasks for their way between managers and agents, without the fields that have their default.
//!
//! ## Design notes
//! Most fields of a task are empty, and their names would make up most of a message. Every release fills missing fields
//! of these types with their defaults, so the receiver decodes them as usual. The defaults must therefore never change.

use std::sync::LazyLock;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::assignment::{AssignmentItem, AssignmentSet};
use crate::object::{Task, TaskStatus};
use crate::spec::{ContainerSpec, TaskSpec};

#[derive(Debug)]
pub struct Sparse<'a, T: ?Sized>(pub &'a T);

/// Takes all fields of a type; a missing one does not compile. `field => Type` makes the value sparse, too.
macro_rules! sparse {
    ($name:ident: $($field:ident $(=> $inner:ty)?),*) => {
        impl Serialize for Sparse<'_, $name> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                static DEFAULT: LazyLock<$name> = LazyLock::new($name::default);

                let $name { $($field),* } = self.0;
                $(let $field = (*$field != DEFAULT.$field).then_some($field);)*
                let mut map = serializer.serialize_map(Some(0 $(+ usize::from($field.is_some()))*))?;
                $(if let Some(value) = $field {
                    $(let value = &Sparse::<$inner>(value);)?
                    map.serialize_entry(stringify!($field), value)?;
                })*
                map.end()
            }
        }
    };
}

sparse! {
    AssignmentSet:
    complete, sequence, version, put => [AssignmentItem], remove
}
sparse! {
    Task:
    id, meta, service_id, service_name, slot, node_id, spec => TaskSpec, spec_version,
    desired_state, status => TaskStatus, networks, ports, not_before, restart, endpoint_mode,
    by_update, running_since, ended_at, default_log_driver, service_labels, data_left_on, by_move,
    named_resources
}
sparse! {
    TaskStatus:
    state, timestamp, message, error, container, ports, cause, cause_since, has_shared_volumes
}
sparse! {
    TaskSpec:
    container => ContainerSpec, resources, restart, placement, networks, log_driver, force_update,
    runtime
}
sparse! {
    ContainerSpec:
    image, labels, command, args, hostname, env, dir, user, groups, privileges, init, tty,
    open_stdin, read_only, stop_signal, stop_grace_period, mounts, healthcheck, hosts, dns,
    secrets, configs, sysctls, capability_add, capability_drop, ulimits, oom_score_adj,
    registry_auth, host
}

impl Serialize for Sparse<'_, [AssignmentItem]> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        enum Item<'a> {
            Task(Sparse<'a, Task>),
            #[serde(untagged)]
            Other(&'a AssignmentItem),
        }

        serializer.collect_seq(self.0.iter().map(|item| match item {
            AssignmentItem::Task(task) => Item::Task(Sparse(task)),
            other => Item::Other(other),
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::codec::{decode, encode};
    use crate::spec::RegistryAuth;

    #[test]
    fn a_sparse_set_is_shorter_and_decodes_to_the_same() {
        let mut task = Task::default();
        task.status.message = "assigned".to_owned();
        let container = &mut Arc::make_mut(&mut task.spec).container;
        container.image = "web".to_owned();
        container.registry_auth = RegistryAuth::new("login");

        let set = AssignmentSet {
            sequence: 2,
            put: vec![
                AssignmentItem::Task(task.into()),
                AssignmentItem::Config(Arc::default()),
            ],
            ..AssignmentSet::default()
        };
        let sparse = encode(&Sparse(&set));
        assert_eq!(
            encode(&decode::<AssignmentSet>(&sparse).unwrap()),
            encode(&set)
        );
        assert!(sparse.len() < encode(&set).len() / 3);
    }
}
