//! Splits a plan into raft entries.

use shoal_proto::codec;

use crate::store::change::Change;

/// Largest number of changes in one entry. Swarm limits its transactions to 200.
const MAX_CHANGES: usize = 2_000;
/// Largest size of one entry in bytes.
const MAX_BYTES: usize = 3 << 19;

/// Returns the size of a change in the log in bytes: exact for whole objects, and a generous
/// estimate for other changes.
fn size(change: &Change) -> usize {
    match change {
        Change::NewTask(task) if task.named_resources.is_some() => codec::encode(change).len(),
        Change::Task { patch, .. } if patch.named_resources.is_some() => {
            codec::encode(change).len()
        }
        Change::NewTask(task) => {
            let is_older = task.spec_of.is_some() || task.has_proven_spec;
            let origin = 150 * usize::from(task.by_move.is_some() || is_older);
            450 + origin
                + task.status.message.len()
                + task.status.error.len()
                + 80 * task.networks.len()
        }
        Change::Task { patch, .. } => {
            let status = patch
                .status
                .as_ref()
                .map_or(0, |status| 300 + status.message.len() + status.error.len());
            120 + status
                + patch
                    .networks
                    .as_ref()
                    .map_or(0, |networks| 80 * networks.len())
        }
        Change::Delete { .. } => 60,
        Change::Put { .. }
        | Change::Service { .. }
        | Change::Node { .. }
        | Change::Stack { .. } => codec::encode(change).len(),
    }
}

/// Splits the changes, in order, into batches of limited size. A single change above the limit
/// becomes a batch of its own.
pub(super) fn cut(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let size = size(&change);
        if !batch.is_empty() && (batch.len() >= MAX_CHANGES || bytes + size > MAX_BYTES) {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }

        bytes += size;
        batch.push(change);
    }

    if !batch.is_empty() {
        batches.push(batch);
    }

    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::change::{NewTask, ObjectKey, TaskPatch};
    use shoal_proto::id::{NetworkId, TaskId};
    use shoal_proto::object::{Config, NetworkAttachment, TaskState, TaskStatus};
    use shoal_proto::spec::ConfigSpec;

    #[test]
    fn batches_are_bounded_and_keep_the_order() {
        let delete = |bits| Change::delete(ObjectKey::Task(TaskId::from_bits(bits)));
        let changes: Vec<Change> = (0..4_001).map(delete).collect();
        let batches = cut(changes.clone());
        assert_eq!(
            batches.iter().map(Vec::len).collect::<Vec<_>>(),
            [2_000, 2_000, 1]
        );
        assert_eq!(batches.concat(), changes);
        assert!(cut(Vec::new()).is_empty());
    }

    #[test]
    fn large_objects_go_alone() {
        let config = |bits| {
            let spec = ConfigSpec {
                data: vec![7; 1_000 << 10],
                ..ConfigSpec::default()
            };
            Change::create(Config {
                id: shoal_proto::id::ConfigId::from_bits(bits),
                spec,
                ..Config::default()
            })
        };
        assert_eq!(cut(vec![config(1), config(2), config(3)]).len(), 3);
    }

    #[test]
    fn small_changes_are_not_larger_than_guessed() {
        let attachment = NetworkAttachment {
            network: NetworkId::from_bits(u128::MAX),
            addr: "10.255.255.254/24".parse().ok(),
            aliases: Vec::new(),
        };
        let status = TaskStatus {
            state: TaskState::Assigned,
            timestamp: shoal_proto::time::Timestamp(i64::MAX),
            message: "x".repeat(200),
            error: "y".repeat(200),
            ..TaskStatus::default()
        };
        let networks = vec![attachment; 3];
        let new = NewTask {
            status: status.clone(),
            networks: networks.clone(),
            slot: u64::MAX,
            ..NewTask::default()
        };
        let patch = TaskPatch {
            node_id: Some(shoal_proto::id::NodeId::from_bits(u128::MAX)),
            desired_state: Some(TaskState::Shutdown),
            standby: Some(crate::store::change::Standby::GiveUp),
            status: Some(status),
            networks: Some(networks),
            named_resources: None,
        };
        let patch = Change::Task {
            id: TaskId::from_bits(1),
            patch: Box::new(patch),
        };
        for change in [Change::NewTask(Box::new(new)), patch] {
            let real = codec::encode(&change).len();
            let guess = size(&change);
            assert!(real <= guess, "{real} bytes, guessed {guess}");
        }
    }
}
