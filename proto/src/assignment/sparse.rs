//! Encodes tasks for sessions, raft entries and snapshots, without the fields that have their default.
//!
//! ## Design notes
//! Most fields of a task are empty, and their names would make up most of a message. Every release fills missing fields
//! of these types with their defaults, so the receiver decodes them as usual. The defaults must therefore never change.
//! Every release also reads an id from a string of bytes, which is faster than its usual array.

use std::any::Any;
use std::sync::Arc;

use serde::{Serialize, Serializer};

use crate::assignment::{AssignmentItem, AssignmentSet};
use crate::codec::SerializeSparse;
use crate::object::{ContainerStatus, Task, TaskStatus};
use crate::spec::{ContainerSpec, TaskSpec};

#[derive(Debug)]
pub struct Sparse<'a, T>(pub &'a T);

impl<T: SerializeSparse> Serialize for Sparse<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize_sparse(serializer)
    }
}

impl<T: SerializeSparse> SerializeSparse for Option<T> {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(Sparse).serialize(serializer)
    }
}

impl<T: SerializeSparse> SerializeSparse for Vec<T> {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(Sparse))
    }
}

impl<T: SerializeSparse> SerializeSparse for Arc<T> {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize_sparse(self, serializer)
    }
}

/// Returns `value != default`. Empty strings point to no memory, and the C library compares such pointers so slowly
/// that a manager would spend 3 % of a large deployment on it.
#[inline]
pub fn differs<T: PartialEq + 'static>(value: &T, default: &T) -> bool {
    let is_empty = |any: &dyn Any| any.downcast_ref().is_some_and(String::is_empty);
    !(is_empty(value) && is_empty(default)) && value != default
}

/// Takes all fields of a type; a missing one does not compile. `field => Sparse` makes the value sparse, too.
#[macro_export]
macro_rules! sparse_fields {
    ($name:ident: $($field:ident $(=> $wrapper:ident)?),*) => {
        impl $crate::codec::SerializeSparse for $name {
            fn serialize_sparse<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                use std::sync::LazyLock;

                static DEFAULT: LazyLock<$name> = LazyLock::new($name::default);

                let $name { $($field),* } = self;
                $(let $field = $crate::assignment::sparse::differs($field, &DEFAULT.$field).then_some($field);)*
                let mut map = serializer.serialize_map(Some(0 $(+ usize::from($field.is_some()))*))?;
                $(if let Some(value) = $field {
                    $(let value = &$wrapper(value);)?
                    map.serialize_entry(stringify!($field), value)?;
                })*
                map.end()
            }
        }
    };
}

sparse_fields! {
    AssignmentSet:
    complete, sequence, version, put => Sparse, remove
}
sparse_fields! {
    Task:
    id => Sparse, meta, service_id => Sparse, service_name, slot, node_id => Sparse,
    spec => Sparse, spec_version, awaits_port, stop_delay_ms, has_new_image,
    desired_state, status => Sparse, networks, ports, not_before, restart, endpoint_mode,
    by_update, running_since, ended_at, default_log_driver, service_labels, data_left_on, by_move,
    named_resources, is_on_standby, restraint, slot_volumes
}
sparse_fields! {
    TaskStatus:
    state, timestamp, message, error, container => Sparse, ports, listens, cause, cause_since,
    has_shared_volumes, shared_mounts, is_interrupted, is_imported, restarts, first_run, is_out_of_service,
    is_shortage, is_starving, found, halt, is_paused
}
sparse_fields! {
    ContainerStatus:
    container_id, pid, exit_code, check_time
}
sparse_fields! {
    TaskSpec:
    container => Sparse, resources, restart, placement, networks, log_driver, force_update,
    runtime
}
sparse_fields! {
    ContainerSpec:
    image, labels, command, args, hostname, env, dir, user, groups, privileges, init, tty,
    open_stdin, read_only, stop_signal, stop_grace_period, mounts, healthcheck, hosts, dns,
    secrets, configs, sysctls, capability_add, capability_drop, ulimits, oom_score_adj,
    registry_auth, host
}

impl AssignmentSet {
    /// Not generic, so that the sparse encoder of specs is compiled only in this crate.
    #[inline(never)]
    pub fn encode_sparse(&self) -> Vec<u8> {
        crate::codec::encode(&Sparse(self))
    }
}

impl SerializeSparse for AssignmentItem {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        enum Item<'a> {
            Task(Sparse<'a, Task>),
        }

        match self {
            Self::Task(task) => Item::Task(Sparse(task)).serialize(serializer),
            other => other.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use crate::spec::RegistryAuth;

    #[test]
    fn released_programs_read_a_sparse_id_as_their_array() {
        let id = crate::id::TaskId::from_bits(u128::MAX / 7);
        let sparse = encode(&Sparse(&id));
        assert_eq!(
            decode::<[u8; 16]>(&sparse).unwrap(),
            id.bits().to_be_bytes()
        );
        assert_eq!(id, decode(&sparse).unwrap());
    }

    #[test]
    fn an_empty_string_differs_only_from_a_default_with_text() {
        let (empty, text) = (String::new(), "any".to_owned());
        assert!(!differs(&empty, &empty) && !differs(&text, &text));
        assert!(differs(&empty, &text) && differs(&text, &empty));
    }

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
        let sparse = set.encode_sparse();
        assert_eq!(
            encode(&decode::<AssignmentSet>(&sparse).unwrap()),
            encode(&set)
        );
        assert!(sparse.len() < encode(&set).len() / 3);
    }
}
