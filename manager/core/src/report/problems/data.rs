//! The problems of volumes, backups and standby copies.

use shoal_proto::problem::{Kind, Problem};

use super::{is_plain, risk};
use crate::report::health::{BackupFault, BackupTrouble, DataFault, DataTrouble};
use crate::store::Store;

pub(super) fn problems(store: &Store) -> impl Iterator<Item = Problem> {
    let of_volumes = DataTrouble::all(store).into_iter().map(of_volume);
    of_volumes.chain(BackupTrouble::all(store).into_iter().map(of_backup))
}

fn of_volume(trouble: DataTrouble<'_>) -> Problem {
    let name = &trouble.volume.name;
    let (kind, fact) = match trouble.fault {
        DataFault::Awaited => (Kind::DataAwaited, "is out of reach for its task"),
        DataFault::Left => (Kind::DataLeft, "has data that its service does not see"),
        DataFault::Unmoved => (Kind::Move, "could not move"),
    };
    let summary = format!("the volume {name} {fact}");
    // The command may have the name of a node, which the node has chosen.
    let next = match trouble.command.split(' ').all(is_plain) {
        true => &trouble.command,
        false => "shoal volume ls --cluster",
    };
    Problem {
        is_bad: kind == Kind::DataAwaited,
        detail: trouble.message,
        ..risk(kind, name, summary, next)
    }
}

fn of_backup(trouble: BackupTrouble) -> Problem {
    let owner = match trouble.service.as_str() {
        "" => "the cluster",
        service => service,
    };
    let (kind, fact) = match trouble.fault {
        BackupFault::Failed => (Kind::Backup, "has a backup that fails"),
        BackupFault::Late => (Kind::Backup, "has a backup that is late"),
        BackupFault::OnOwnNode => (Kind::BackupNode, "keeps its backups beside its data"),
        BackupFault::Standby => (Kind::Standby, "lacks a fresh standby copy"),
        BackupFault::Unconfirmed => (Kind::Unconfirmed, "waits for a confirmation"),
    };
    let summary = format!("{owner} {fact}");
    Problem {
        is_bad: kind == Kind::Backup,
        detail: trouble.message,
        ..risk(kind, &trouble.service, summary, trouble.command)
    }
}
