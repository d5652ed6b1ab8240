//! Asks nodes for the sizes of their volumes and the progress of their moves. Both stay out of raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use shoal_api_types::{ClusterVolume, VolumeState};
use shoal_engine::volume::CopyUsage;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Volume, VolumeKind};
use shoal_proto::volume::CopyState;

use crate::remote::{FAN_OUT, fetch};

/// Time for all answers. A node measures for at most a second, and goes on for the next question.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// The nodes that are asked besides the targets of moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sizes {
    None,
    OfVolumes,
    OfAllNodes,
}

/// The copies of each name on each node. A node that fails to answer is absent, so its sizes show as unknown.
#[derive(Debug, Default)]
pub struct Measurements(BTreeMap<(NodeId, String), Vec<CopyUsage>>);

impl Measurements {
    pub async fn take(manager: &ManagerHandle, volumes: &[Arc<Volume>], sizes: Sizes) -> Self {
        let store = manager.local();
        let mut nodes = BTreeSet::from_iter(
            volumes
                .iter()
                .filter_map(|one| Some(one.moving.as_ref()?.to)),
        );
        match sizes {
            Sizes::None => {}
            Sizes::OfVolumes => {
                let measurable = volumes.iter().filter(|one| one.kind != VolumeKind::Bind);
                nodes.extend(measurable.map(|one| one.node));
            }
            Sizes::OfAllNodes => nodes.extend(store.nodes().map(|node| node.id)),
        }
        nodes.retain(|id| {
            store
                .node(*id)
                .is_some_and(|node| node.status.is_responsive())
        });

        // Measuring a copy that is still growing would only slow its move down.
        let path = match sizes {
            Sizes::None => "/volumes/usage?progress=1",
            Sizes::OfVolumes | Sizes::OfAllNodes => "/volumes/usage",
        };
        let ask = |node| async move { (node, fetch(manager, node, path).await) };
        let answers = stream::iter(nodes).map(ask).buffer_unordered(FAN_OUT);
        let answers: Vec<_> = answers
            .take_until(tokio::time::sleep(TIME_LIMIT))
            .collect()
            .await;

        let mut measurements = Self::default();
        for (node, answer) in answers {
            match answer {
                Ok(copies) => measurements.add(node, copies),
                Err(error) => tracing::debug!("cannot get the sizes of volumes: {error}"),
            }
        }
        measurements
    }

    fn add(&mut self, node: NodeId, copies: Vec<CopyUsage>) {
        for copy in copies {
            self.0
                .entry((node, copy.name.clone()))
                .or_default()
                .push(copy);
        }
    }

    fn copies(&self, volume: &Volume, node: NodeId) -> impl Iterator<Item = &CopyUsage> {
        let namesakes = self
            .0
            .get(&(node, volume.name.clone()))
            .into_iter()
            .flatten();
        namesakes.filter(|copy| copy.mark.is_none_or(|mark| mark.id == volume.id))
    }

    pub fn show(&self, store: &Store, volume: &Volume) -> ClusterVolume {
        let mut shown = super::shown(store, volume);
        let current = self
            .copies(volume, volume.node)
            .find(|copy| is_visible(copy));
        shown.size_bytes = current.and_then(|copy| copy.bytes);

        if let (Some(stored), Some(pass)) = (&volume.moving, &mut shown.moving)
            && let Some(progress) = self
                .copies(volume, stored.to)
                .find_map(|copy| copy.progress.filter(|pass| pass.total_bytes > 0))
        {
            pass.done_bytes = progress.done_bytes;
            pass.total_bytes = progress.total_bytes;
        }
        shown
    }

    pub fn show_all(&self, store: &Store, volumes: &[Arc<Volume>]) -> Vec<ClusterVolume> {
        volumes.iter().map(|one| self.show(store, one)).collect()
    }

    /// Returns the copies that take space, and are not the current one of any volume.
    pub fn other_copies(&self, store: &Store) -> Vec<ClusterVolume> {
        let mut shown = Vec::new();
        for ((node, name), copies) in &self.0 {
            let has_volume = store.volume_at(name, *node).is_some();
            let is_other = |copy: &&CopyUsage| {
                !is_visible(copy) || copy.state == CopyState::Closed && !has_volume
            };
            shown.extend(
                copies
                    .iter()
                    .filter(is_other)
                    .map(|copy| other_copy(store, *node, copy)),
            );
        }
        shown
    }
}

const fn is_visible(copy: &CopyUsage) -> bool {
    matches!(copy.state, CopyState::Open | CopyState::Closed)
}

fn other_copy(store: &Store, node: NodeId, copy: &CopyUsage) -> ClusterVolume {
    let kind = match copy.state {
        _ if copy.is_shadow => "shadow".to_owned(),
        CopyState::Retired => "outdated".to_owned(),
        CopyState::Closed => "closed".to_owned(),
        CopyState::Standby { at } => format!("standby of {}", at.whole_seconds()),
        CopyState::Restored { .. } => "restored, but not in use".to_owned(),
        _ => "unfinished".to_owned(),
    };
    ClusterVolume {
        id: copy
            .mark
            .map(|mark| mark.id.to_string())
            .unwrap_or_default(),
        name: copy.name.clone(),
        node_id: node.to_string(),
        node: store.node_name(node),
        state: VolumeState::Copy,
        message: match copy.expires_at {
            Some(end) => format!("{kind}, kept until {end}"),
            None => kind,
        },
        size_bytes: copy.bytes,
        ..ClusterVolume::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_that_of_the_current_copy_and_old_ones_are_listed_apart() {
        let store = Store::new();
        let volume = Volume::default();
        let copy = |state, bytes| CopyUsage {
            is_shadow: false,
            name: volume.name.clone(),
            mark: Some(volume.mark()),
            state,
            bytes: Some(bytes),
            expires_at: None,
            progress: None,
        };

        let mut measured = Measurements::default();
        measured.add(NodeId::from_bits(7), vec![copy(CopyState::Open, 1)]);
        measured.add(volume.node, vec![copy(CopyState::Retired, 2)]);
        assert_eq!(measured.show(&store, &volume).size_bytes, None);

        measured.add(volume.node, vec![copy(CopyState::Open, 3)]);
        assert_eq!(measured.show(&store, &volume).size_bytes, Some(3));
        let others = measured.other_copies(&store).into_iter();
        assert_eq!(
            Vec::from_iter(others.map(|copy| copy.size_bytes)),
            [Some(2)]
        );
    }
}
