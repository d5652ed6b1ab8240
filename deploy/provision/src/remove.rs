//! Decides whether the cluster can do without a node.

use shoal_api_types::{
    BackupTarget, ClusterVolume, DataKind, DrainedVolume, NeededImage, Node, VolumeState,
};

use crate::{is_manager, is_reachable, name_of};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it is the only manager: first promote another node with 'shoal node promote'")]
    OnlyManager,
    #[error(
        "the other managers would have no majority: first bring back or remove {}", .0.join(", ")
    )]
    Majority(Vec<String>),
    #[error(
        "it has the only copy of {}. Move volumes with 'shoal volume move' or remove them, push images to a \
         registry, and replace backup targets; --abandon-data gives them up", .0.join(", ")
    )]
    OnlyCopy(Vec<String>),
}

/// Checks that the managers other than `node` have a majority among themselves.
pub fn check_majority(node: &Node, nodes: &[Node]) -> Result<(), Refusal> {
    if !is_manager(node) {
        return Ok(());
    }

    let others = nodes
        .iter()
        .filter(|other| other.id != node.id && is_manager(other));
    let (present, absent): (Vec<_>, Vec<_>) = others.partition(|other| is_reachable(other));
    match (present.len(), absent.len()) {
        (0, 0) => Err(Refusal::OnlyManager),
        (present, absent) if present > absent => Ok(()),
        _ => Err(Refusal::Majority(
            absent
                .iter()
                .map(|other| name_of(other).to_owned())
                .collect(),
        )),
    }
}

/// Checks that no data stays behind on a node. `volumes` are all of the cluster, and `drained` those that a drain of
/// the node would still look after. One refusal names volumes and targets, because one flag gives up both.
pub fn check_data(
    node: &Node,
    volumes: &[ClusterVolume],
    drained: &[DrainedVolume],
    targets: &[BackupTarget],
) -> Result<(), Refusal> {
    let will_move = |volume: &ClusterVolume| {
        drained
            .iter()
            .any(|one| one.volume.id == volume.id && one.obstacle.is_empty())
    };
    let stays = |volume: &&ClusterVolume| match volume.node_id == node.id {
        true => !is_outdated(volume) && !will_move(volume),
        // The standby copy of a volume whose own node is lost may be the last one.
        false => {
            volume.state == VolumeState::Unavailable
                && volume
                    .standbys
                    .iter()
                    .any(|copy| copy.node == name_of(node))
        }
    };
    let volumes = volumes.iter().filter(stays);
    let volumes = volumes.map(describe);

    let targets = targets.iter().filter(|target| has_folder(node, target));
    let targets = targets.map(|target| format!("the backups in the target {}", target.name));
    only_copies(volumes.chain(targets))
}

/// Returns whether the node would delete the volume by itself.
fn is_outdated(volume: &ClusterVolume) -> bool {
    volume.state == VolumeState::Copy || volume.kind == DataKind::Unnamed && !volume.is_needed
}

/// Adds the name that commands take, or the cure that the refusal lacks.
fn describe(volume: &ClusterVolume) -> String {
    let title = volume.title();
    match volume.kind {
        DataKind::Named => format!("the {title}"),
        DataKind::Unnamed => format!("the {title} ({})", volume.name),
        DataKind::Bind => format!(
            "the {title} (which cannot move: if it holds no data, mount it with :ro, or set --volume-affinity none)"
        ),
    }
}

/// Returns whether a target is a folder on this node.
pub fn has_folder(node: &Node, target: &BackupTarget) -> bool {
    target.node_id == node.id
}

/// Checks that each needed image that is in no registry has a copy on another node.
pub fn check_images(node: &Node, images: &[NeededImage]) -> Result<(), Refusal> {
    let only_here = images.iter().filter(|image| image.nodes == [name_of(node)]);
    only_copies(only_here.map(|image| format!("the image {}", image.image)))
}

fn only_copies(names: impl Iterator<Item = String>) -> Result<(), Refusal> {
    let names = Vec::from_iter(names);
    match names.is_empty() {
        true => Ok(()),
        false => Err(Refusal::OnlyCopy(names)),
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::{ManagerStatus, VolumeStandby};

    use super::*;

    /// `M` is a reachable manager, `m` an unreachable one, and `w` a worker. The first node is removed.
    fn removal(kinds: &str) -> Result<(), Refusal> {
        let node = |(number, kind): (usize, char)| Node {
            id: number.to_string(),
            manager_status: (kind != 'w').then(|| ManagerStatus {
                reachability: if kind == 'M' {
                    "reachable"
                } else {
                    "unreachable"
                }
                .to_owned(),
                ..ManagerStatus::default()
            }),
            ..Node::default()
        };
        let nodes = Vec::from_iter(kinds.chars().enumerate().map(node));
        check_majority(&nodes[0], &nodes)
    }

    #[test]
    fn the_majority_stays() {
        for kinds in ["wM", "MM", "MMM", "mMM", "MMMMm", "wMMm"] {
            assert_eq!(removal(kinds), Ok(()), "{kinds}");
        }
        assert_eq!(removal("Mww"), Err(Refusal::OnlyManager));
        assert_eq!(removal("MMm"), Err(Refusal::Majority(vec!["2".to_owned()])));
        assert!(removal("MMMmm").is_err());
    }

    #[test]
    fn only_volumes_that_move_and_outdated_copies_may_be_there() {
        let volume = |name: &str, state| ClusterVolume {
            id: name.to_owned(),
            name: name.to_owned(),
            state,
            ..ClusterVolume::default()
        };
        let volumes = [
            volume("moves", VolumeState::InUse),
            volume("pinned", VolumeState::InUse),
            volume("unused", VolumeState::Unused),
            volume("copy", VolumeState::Copy),
        ];
        let drained = [(0, ""), (1, "has no other node")].map(|(index, obstacle)| DrainedVolume {
            volume: volumes[index].clone(),
            obstacle: obstacle.to_owned(),
        });

        let staying = ["the volume pinned", "the volume unused"].map(str::to_owned);
        assert_eq!(
            check_data(&Node::default(), &volumes, &drained, &[]),
            Err(Refusal::OnlyCopy(staying.into()))
        );
        assert_eq!(
            check_data(&Node::default(), &volumes[..1], &drained, &[]),
            Ok(())
        );
        assert!(check_data(&Node::default(), &volumes[..1], &[], &[]).is_err());
    }

    #[test]
    fn a_bind_holds_its_node_and_a_renewed_volume_does_not() {
        let removal = |kind, is_needed| {
            let volume = ClusterVolume {
                kind,
                is_needed,
                ..ClusterVolume::default()
            };
            check_data(&Node::default(), &[volume], &[], &[])
        };
        assert_eq!(removal(DataKind::Unnamed, false), Ok(()));
        assert!(removal(DataKind::Unnamed, true).is_err());
        let refusal = removal(DataKind::Bind, true).unwrap_err();
        assert!(refusal.to_string().contains(":ro"));
    }

    #[test]
    fn a_standby_copy_counts_while_the_original_is_lost() {
        let node = Node {
            id: "w2".to_owned(),
            ..Node::default()
        };
        let removal = |state| {
            let standbys = vec![VolumeStandby {
                node: "w2".to_owned(),
                ..VolumeStandby::default()
            }];
            check_data(
                &node,
                &[ClusterVolume {
                    state,
                    standbys,
                    ..ClusterVolume::default()
                }],
                &[],
                &[],
            )
        };
        assert_eq!(removal(VolumeState::InUse), Ok(()));
        assert!(removal(VolumeState::Unavailable).is_err());
    }

    #[test]
    fn the_folder_of_a_target_holds_its_node() {
        let mut node = Node {
            id: "id2".to_owned(),
            ..Node::default()
        };
        node.description.hostname = "w2".to_owned();
        let removal = |name: &str, id: &str| {
            let target = BackupTarget {
                name: "shelf".to_owned(),
                node: name.to_owned(),
                node_id: id.to_owned(),
                ..BackupTarget::default()
            };
            check_data(&node, &[], &[], &[target])
        };

        let refused = Err(Refusal::OnlyCopy(vec![
            "the backups in the target shelf".to_owned(),
        ]));
        assert_eq!(removal("w2", "id2"), refused);
        assert_eq!(removal("w2", "namesake"), Ok(()));
        assert_eq!(removal("", ""), Ok(()));
    }

    #[test]
    fn an_image_needs_a_second_keeper() {
        let node = Node {
            id: "a".to_owned(),
            ..Node::default()
        };
        let kept_by = |nodes: &[&str]| {
            let nodes = nodes.iter().map(|name| (*name).to_owned()).collect();
            check_images(
                &node,
                &[NeededImage {
                    nodes,
                    ..NeededImage::default()
                }],
            )
        };
        assert!(kept_by(&["a"]).is_err());
        assert_eq!(kept_by(&["a", "b"]), Ok(()));
        assert_eq!(kept_by(&["b"]), Ok(()));
    }
}
