//! The short form in which raft entries carry the changes of tasks.

use serde::{Serialize, Serializer};
use shoal_proto::assignment::sparse::Sparse;
use shoal_proto::codec::SerializeSparse;
use shoal_proto::id::TaskId;
use shoal_proto::sparse_fields;

use super::{Change, NewTask, TaskPatch};

sparse_fields! {
    NewTask:
    id => Sparse, service_id => Sparse, slot, node_id => Sparse, spec_version, desired_state,
    status => Sparse, networks, not_before, restart, by_update, by_move, spec_of, has_proven_spec,
    named_resources
}
sparse_fields! {
    TaskPatch:
    node_id => Sparse, desired_state, standby, status => Sparse, networks, named_resources
}

#[derive(Serialize)]
enum Short<'a> {
    NewTask(Sparse<'a, NewTask>),
    Task {
        id: Sparse<'a, TaskId>,
        patch: Sparse<'a, TaskPatch>,
    },
}

impl SerializeSparse for Change {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let short = match self {
            Self::NewTask(task) => Short::NewTask(Sparse(task)),
            Self::Task { id, patch } => Short::Task {
                id: Sparse(id),
                patch: Sparse(patch),
            },
            other => return other.serialize(serializer),
        };
        short.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::codec::{decode, encode};
    use shoal_proto::object::TaskStatus;

    use super::*;
    use crate::store::change::ObjectKey;

    #[test]
    fn short_changes_decode_to_the_same() {
        let id = TaskId::from_bits(7);
        let patch = Box::new(TaskPatch {
            status: Some(TaskStatus::default()),
            networks: Some(Vec::new()),
            ..TaskPatch::default()
        });
        let changes = vec![
            Change::NewTask(Box::new(NewTask {
                id,
                slot: 3,
                ..NewTask::default()
            })),
            Change::Task { id, patch },
            Change::delete(ObjectKey::Task(id)),
        ];

        let short = encode(&Sparse(&changes));
        assert_eq!(decode::<Vec<Change>>(&short).unwrap(), changes);
        assert!(short.len() < encode(&changes).len() / 2);
    }
}
