//! The decisions about volumes that only an operator can make.

use std::sync::Arc;

use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::{Reason, wait_of};
use shoal_proto::control::ControlRequest;
use shoal_proto::object::{Standing, Usage, Volume, VolumeKind};

use super::Disaster;
use super::run::{Run, SERVES_WITHIN};
use crate::volumes::is_guarded;
use crate::workload::data::{self, is_data_service};

impl Run {
    /// Makes one decision, and fails if one was necessary. Only a disaster puts guarded data in question.
    pub(super) async fn cure_volumes(&self, store: &Store) -> Result<(), String> {
        let cure = store.volumes().find_map(|volume| self.cure(volume));
        let cure = cure.or_else(|| self.reunite(store));
        let Some(request) = cure.or_else(|| choose_namesake(store)) else {
            return Ok(());
        };
        self.decide(store, request).await
    }

    /// Returns to some of the data that the faults have left, and gives the rest up, as the problems advise. A
    /// cluster that has just been upgraded gets its services with data now.
    pub(super) async fn settle_data(&self) -> Result<(), String> {
        let create = || async { self.send(data::create(&self.store()?)).await };
        self.expect("create its data", SERVES_WITHIN, create)
            .await?;

        let returns = self.world.random("left data").random_bool(0.5);
        let choose = || async {
            let store = self.store()?;
            let Some(volume) = left_data(&store).filter(|_| returns) else {
                return Ok(());
            };
            let request = ControlRequest::UseVolume {
                name: volume.name.clone(),
                node: volume.node,
            };
            self.note_decision(&store, &request);
            self.send(vec![request]).await
        };
        self.expect("return to its data", SERVES_WITHIN, choose)
            .await?;
        self.heal("the return to its data").await?;

        let forget = || async {
            let store = self.store()?;
            match left_data(&store).map(|volume| volume.id) {
                Some(id) => self.decide(&store, ControlRequest::ForgetVolume(id)).await,
                None => Ok(()),
            }
        };
        self.expect("give up its left data", SERVES_WITHIN, forget)
            .await?;
        self.heal("the end of its left data").await
    }

    /// Tells the checks which data the operator gives up.
    fn note_decision(&self, store: &Store, request: &ControlRequest) {
        let mut checked = self.world.ledger().data.lock();
        match request {
            ControlRequest::UseVolume { name, node } => checked.choose(name, *node),
            ControlRequest::ForgetVolume(id) => {
                if let Some(volume) = store.volume(*id) {
                    checked.forget(&volume.name);
                }
            }
            _ => {}
        }
    }

    /// Sends a decision, and fails so that the caller looks again.
    async fn decide(&self, store: &Store, request: ControlRequest) -> Result<(), String> {
        self.note_decision(store, &request);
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
                // The slot of an unnamed volume goes on by itself.
                let holds = !matches!(volume.kind, VolumeKind::Unnamed(_));
                if !is_lost || is_given_up || !holds || volume.moving.is_some() {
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

/// Returns a volume or a bind that a service with default settings has left.
fn left_data(store: &Store) -> Option<&Arc<Volume>> {
    store.volumes().find(|volume| {
        let mut users = volume.users.iter();
        users.any(|user| user.usage == Usage::Left && is_data_service(&user.service))
    })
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
