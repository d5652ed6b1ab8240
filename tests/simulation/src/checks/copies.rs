//! A volume never has two open copies, except for the one that a promotion has replaced while its node was away. After
//! healing it has exactly one, with all acknowledged writes.

use std::collections::BTreeMap;

use shoal_manager_core::store::Store;
use shoal_proto::volume::CopyState;

use super::{Expected, Violation};
use crate::host::Host;

pub(crate) fn check_open_copies(hosts: &[Host]) -> Result<(), Violation> {
    let mut open = BTreeMap::new();
    for host in hosts {
        let volumes = host.containers().volumes();
        let promoted = volumes.ledger.promoted.lock().clone();
        for copy in volumes.copies.lock().iter() {
            let successor = promoted.get(&copy.report.name).map(|one| one.mark);
            if copy.report.state == CopyState::Open
                && let Some(mark) = copy.report.mark
                && successor.is_none_or(|new| new.id != mark.id || new.epoch <= mark.epoch)
                && let Some(other) = open.insert(mark.id, host)
            {
                let text = format!(
                    "{} is open on {} and {}",
                    copy.report.name,
                    other.name(),
                    host.name()
                );
                return Err(Violation::new("copies", text));
            }
        }
    }
    Ok(())
}

/// Returns why the volumes have not reached their final state yet.
pub(super) fn check_settled(store: &Store, nodes: &[Expected]) -> Result<(), String> {
    if let Some(volume) = store.volumes().find(|volume| volume.moving.is_some()) {
        return Err(format!("{} still moves: {:?}", volume.name, volume.moving));
    }

    let Some(any) = nodes.first() else {
        return Ok(());
    };
    let ledger = any.containers.volumes().ledger.acknowledged.lock().clone();
    for (name, acknowledged) in ledger {
        let mut open = Vec::new();
        for host in nodes {
            let copy = host.containers.volumes().visible(&name);
            let known = store.volume_at(&name, host.node);
            // A task that never started may have left an empty namesake.
            if let Some(copy) =
                copy.filter(|one| one.report.state == CopyState::Open && one.writes > 0)
            {
                let is_current = known
                    .is_some_and(|one| one.is_confirmed() && Some(one.mark()) == copy.report.mark);
                open.push((copy.writes, is_current));
            }
        }
        if open != [(acknowledged, true)] {
            return Err(format!(
                "{name} has {acknowledged} writes, but these open copies (writes, is current): {open:?}"
            ));
        }
    }
    Ok(())
}
