//! Simulated disks, and the agents that carry out the records of volumes on them.

use std::collections::BTreeMap;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::volume::{
    CopyReport, CopyState, Duty, Found, FoundKind, Mark, Origin, Outcome, Storage, Transfer,
    TransferReport, VolumeRecord, VolumeReport,
};

use crate::store::Store;
use crate::volumes::records;

#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskCopy {
    pub(crate) mark: Mark,
    pub(crate) state: CopyState,
    /// Stands for the data.
    pub(crate) rows: u64,
}

/// The behaviour of all transfers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Link {
    #[default]
    Works,
    Slow,
    Fails,
    FailsInLastPass,
}

#[derive(Default)]
pub(crate) struct Disks {
    pub(crate) copies: BTreeMap<(NodeId, String), DiskCopy>,
    pub(crate) link: Link,
    pub(crate) storage: Storage,
}

/// Returns what a node finds in a task that has started. `/mnt` is on NFS. The name of an unnamed volume begins with the
/// major version of the images that have its files, such as 1 for `web:1` and `web:1.1`.
pub(super) fn found(task: &Task) -> Box<[Found]> {
    let container = &task.spec.container;
    let binds = container.mounts.iter().filter(|one| one.is_written_bind());
    let mut all = Vec::from_iter(binds.map(|mount| Found {
        kind: match mount.source.starts_with("/mnt") {
            true => FoundKind::SharedBind,
            false => FoundKind::Bind,
        },
        source: mount.source.clone(),
        target: mount.target.clone(),
    }));
    for offer in &task.slot_volumes {
        let mut mounts = container.mounts.iter();
        let is_taken = mounts.any(|mount| mount.target == offer.target)
            || all
                .iter()
                .any(|one| one.kind == FoundKind::Unnamed && one.target == offer.target);
        let kind = match container
            .image
            .contains(&format!(":{}", &offer.source[..1]))
        {
            true => FoundKind::Unnamed,
            false => FoundKind::Renewed,
        };
        all.extend((!is_taken).then(|| Found {
            kind,
            ..offer.clone()
        }));
    }
    all.into()
}

impl Disks {
    /// Carries out the records of a node, and returns its report.
    pub(super) fn step(&mut self, store: &Store, node: NodeId) -> VolumeReport {
        let mut transfers = Vec::new();
        for record in records(store, node) {
            if let Duty::Receive(transfer) = record.duty {
                let outcome = self.receive(node, &record, transfer);
                transfers.extend(outcome.map(|outcome| TransferReport {
                    id: record.mark.id,
                    attempt: transfer.attempt,
                    outcome,
                }));
            } else {
                self.create(store, node, &record);
                self.obey(node, record);
            }
        }

        let own = self
            .copies
            .iter()
            .filter(|((holder, _), _)| *holder == node);
        let copies = own.map(|((_, name), copy)| CopyReport {
            name: name.clone(),
            mark: Some(copy.mark),
            state: copy.state,
            storage: self.storage,
        });
        VolumeReport {
            seen_version: store.version(),
            copies: copies.collect(),
            transfers,
        }
    }

    /// Returns whether the node of a task has all its volumes open.
    pub(super) fn allow(&self, store: &Store, task: &Task, node: NodeId) -> bool {
        let names = store.volume_names(task, node);
        let mut needed = records(store, node)
            .filter(|record| record.duty != Duty::Keep)
            .filter(|record| names.iter().any(|(name, _)| *name == record.name));
        needed.all(|record| {
            self.copies
                .get(&(node, record.name))
                .is_some_and(|copy| copy.state == CopyState::Open)
        })
    }

    fn create(&mut self, store: &Store, node: NodeId, record: &VolumeRecord) {
        let Duty::Hold { origin, .. } = record.duty else {
            return;
        };
        let volume = store.volume(record.mark.id).expect("the volume");
        let is_mounted = store
            .tasks_of_volume(volume)
            .any(|task| task.desired_state <= TaskState::Running);
        let is_arriving = records(store, node)
            .any(|other| other.name == record.name && matches!(other.duty, Duty::Receive(_)));
        if origin == Origin::Unmarked || origin == Origin::New && is_mounted && !is_arriving {
            let copy = DiskCopy {
                mark: record.mark,
                state: CopyState::Open,
                rows: 0,
            };
            self.copies.insert((node, record.name.clone()), copy);
        }
    }

    fn obey(&mut self, node: NodeId, record: VolumeRecord) {
        let found = self.copies.get_mut(&(node, record.name));
        let Some(copy) =
            found.filter(|copy| copy.mark.id == record.mark.id && copy.state != CopyState::Partial)
        else {
            return;
        };
        copy.state = match record.duty {
            Duty::Hold {
                origin: Origin::Copy { epoch },
                ..
            } if epoch == copy.mark.epoch => {
                copy.mark = record.mark;
                CopyState::Open
            }
            Duty::Send(transfer) if !transfer.is_last_pass => CopyState::Open,
            Duty::Send(_) | Duty::Close | Duty::SetAside => CopyState::Closed,
            Duty::Retire => CopyState::Retired,
            Duty::Hold { .. } | Duty::Receive(_) | Duty::Keep | Duty::Report => copy.state,
        };
    }

    fn receive(
        &mut self,
        node: NodeId,
        record: &VolumeRecord,
        transfer: Transfer,
    ) -> Option<Outcome> {
        let source = *self.copies.get(&(transfer.peer, record.name.clone()))?;
        let state = match (self.link, transfer.is_last_pass) {
            (Link::Slow, _) => return None,
            (Link::Fails, _) | (Link::FailsInLastPass, true) => {
                return Some(Outcome::Failed("the disk is full".to_owned()));
            }
            (_, true) if source.state == CopyState::Closed => CopyState::Verified {
                attempt: transfer.attempt,
            },
            _ => CopyState::Partial,
        };
        self.copies
            .insert((node, record.name.clone()), DiskCopy { state, ..source });
        Some(Outcome::CaughtUp)
    }
}
