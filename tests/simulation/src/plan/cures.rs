//! The decisions about volumes that only an operator can make.

use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::{Reason, wait_of};
use shoal_proto::control::ControlRequest;
use shoal_proto::object::{Standing, Volume};

use super::Disaster;
use super::run::Run;
use crate::volumes::is_guarded;

impl Run {
    /// Makes one decision, and fails if one was necessary. Only a disaster puts guarded data in question.
    pub(super) async fn cure_volumes(&self, store: &Store) -> Result<(), String> {
        let cure = store.volumes().find_map(|volume| self.cure(volume));
        let cure = cure.or_else(|| self.reunite(store));
        let Some(request) = cure.or_else(|| choose_namesake(store)) else {
            return Ok(());
        };
        let text = format!("the operator has to decide: {request:?}");
        self.world.event(&text);
        self.send(vec![request]).await?;
        Err(text)
    }

    /// While the database is removed, nothing connects its volumes, so a move can part them.
    fn reunite(&self, store: &Store) -> Option<ControlRequest> {
        let unplaced = store.tasks().filter(|task| task.node_id.is_none());
        let mut waits = unplaced.filter_map(|task| wait_of(store, task));
        let (id, name) = waits.find_map(|wait| match wait.reason {
            Reason::Apart(name) if wait.volume.moving.is_none() => Some((wait.volume.id, name)),
            _ => None,
        })?;
        let to = store
            .nodes()
            .find(|node| store.node_name(node.id) == name)?
            .id;
        self.workload
            .has_removed_database()
            .then_some(ControlRequest::MoveVolume { id, to })
    }

    fn cure(&self, volume: &Volume) -> Option<ControlRequest> {
        let hosts = self.living();
        let name = volume.name.clone();
        match self.suffered.get()? {
            Disaster::LostHost => {
                let is_lost = hosts
                    .iter()
                    .all(|host| host.status().node_id != Some(volume.node));
                // Until the host is missed, a task can come to a forgotten volume again.
                let is_given_up = volume.standing == Standing::Forgotten && volume.users.is_empty();
                if !is_lost || is_given_up || volume.moving.is_some() {
                    return None;
                }
                self.world.ledger().acknowledged.lock().remove(&name);
                Some(ControlRequest::ForgetVolume(volume.id))
            }
            Disaster::LostMajority | Disaster::Restore if volume.standing == Standing::InDoubt => {
                let newest = volume.copies.iter().max_by_key(|copy| copy.epoch);
                let node = newest.map_or(volume.node, |copy| copy.node);
                Some(ControlRequest::UseVolume { name, node })
            }
            _ => None,
        }
    }
}

/// Services with several replicas leave namesakes, between which a later single replica cannot choose.
fn choose_namesake(store: &Store) -> Option<ControlRequest> {
    let unplaced = store.tasks().filter(|task| task.node_id.is_none());
    let wait = unplaced
        .filter_map(|task| wait_of(store, task))
        .find(|wait| {
            matches!(wait.reason, Reason::Ambiguous(_)) && !is_guarded(&wait.volume.name)
        })?;
    Some(ControlRequest::UseVolume {
        name: wait.volume.name.clone(),
        node: wait.volume.node,
    })
}
