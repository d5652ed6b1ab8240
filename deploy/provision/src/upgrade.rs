//! Plans `swarm upgrade`: the order of the nodes, and the verdict on the containers of an upgraded one.

use shoal_api_types::Node;
use shoal_proto::level::{OLDEST_LEVEL, release_of};
use strum::{EnumIter, EnumString, IntoStaticStr};

use crate::name_of;

/// The script that takes an upgrade back on one machine.
pub const GUARD_SCRIPT: &str = include_str!("guard.sh");

/// The cluster is more than one release behind, so its nodes would not work beside an upgraded one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{reason}: first upgrade all nodes to {previous} with the client of that release, including \
     --finish. Or stop all nodes, and upgrade them together. No node was changed"
)]
pub struct TooOld {
    reason: String,
    previous: &'static str,
}

/// Checks that a cluster of this level can be upgraded node by node. A node without a level has had no session yet.
pub fn check_levels(level: u32, nodes: &[Node]) -> Result<(), TooOld> {
    let previous = release_of(OLDEST_LEVEL.into()).unwrap_or("the previous release");
    let is_old = |node: &&Node| node.level.is_some_and(|level| level < OLDEST_LEVEL);
    let names = Vec::from_iter(nodes.iter().filter(is_old).map(name_of)).join(", ");

    let mut reasons = Vec::new();
    if level < OLDEST_LEVEL {
        reasons.push(format!(
            "the cluster has level {level} instead of {OLDEST_LEVEL}"
        ));
    }
    if !names.is_empty() {
        reasons.push(format!("the release on {names} is older than {previous}"));
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let reason = reasons.join(", and ");
    Err(TooOld { reason, previous })
}

/// The state of a machine in an unfinished upgrade. The machine stores it as the name of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter, EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Marker {
    /// The new program is on trial. The guard returns unless a client confirms it.
    Armed,
    Confirmed,
    Returning,
    Returned,
}

impl Marker {
    /// Returns whether the daemon may be broken, because nobody has yet seen it work.
    pub fn is_on_trial(self) -> bool {
        matches!(self, Self::Armed | Self::Returning)
    }

    /// Returns whether the installed program may be the new one, so that only the kept file has the former.
    pub fn has_replaced(self) -> bool {
        self != Self::Returned
    }
}

/// Ordered as the nodes are upgraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Worker,
    Follower,
    Leader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observed {
    pub rank: Rank,
    /// Whether the installed program is that of the release.
    pub has_release: bool,
    pub marker: Option<Marker>,
    /// Whether the node is a manager that the leader does not reach.
    pub is_lost_manager: bool,
}

impl Observed {
    fn is_on_trial(&self) -> bool {
        self.marker.is_some_and(Marker::is_on_trial)
    }

    pub fn is_done(&self) -> bool {
        self.has_release && !self.is_on_trial()
    }

    /// Returns whether an upgrade to another release has yet to be finished or taken back.
    pub fn has_other_release(&self) -> bool {
        !self.has_release && self.marker == Some(Marker::Confirmed)
    }
}

/// Returns the indexes of the nodes to upgrade next, side by side; none if all are done.
///
/// Nodes that an interrupted run has left on trial come first, because their guards are counting. Then follow one
/// worker, the other workers in tenths, and the managers singly.
pub fn next(nodes: &[Observed]) -> Vec<usize> {
    let mut pending = Vec::from_iter((0..nodes.len()).filter(|index| !nodes[*index].is_done()));
    if pending.iter().any(|index| nodes[*index].is_on_trial()) {
        pending.retain(|index| nodes[*index].is_on_trial());
        return pending;
    }

    let Some(rank) = pending.iter().map(|index| nodes[*index].rank).min() else {
        return pending;
    };
    pending.retain(|index| nodes[*index].rank == rank);
    let workers = || nodes.iter().filter(|node| node.rank == Rank::Worker);
    let is_proven = rank == Rank::Worker && workers().any(Observed::is_done);
    pending.truncate(if is_proven {
        workers().count().div_ceil(10)
    } else {
        1
    });
    pending
}

/// Returns the indexes of the nodes that a rollback returns, in groups that go side by side. Nodes that may be
/// broken come first, because the restart of a working manager could cost the majority before they are back.
pub fn way_back(nodes: &[Observed]) -> Vec<Vec<usize>> {
    let replaced =
        (0..nodes.len()).filter(|index| nodes[*index].marker.is_some_and(Marker::has_replaced));
    let (on_trial, mut confirmed): (Vec<_>, Vec<_>) =
        replaced.partition(|index| nodes[*index].is_on_trial() || nodes[*index].is_lost_manager);
    confirmed.sort_by_key(|index| std::cmp::Reverse(nodes[*index].rank));
    let (workers, managers): (Vec<_>, Vec<_>) = confirmed
        .into_iter()
        .partition(|index| nodes[*index].rank == Rank::Worker);

    let mut groups = Vec::from_iter((!on_trial.is_empty()).then_some(on_trial));
    groups.extend(managers.into_iter().map(|index| vec![index]));
    groups.extend(
        workers
            .chunks(nodes.len().div_ceil(10).max(1))
            .map(<[usize]>::to_vec),
    );
    groups
}

/// The end of a container that ran before its node was upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// The program has exited with 0 without a signal, whether or not it runs again.
    Completed,
    Restarted,
    Exited(i64),
    Missing,
}

/// Returns whether the upgrade is to blame for the fate of a container. `task_state` is the state of its task; `None`
/// if the container has none, or the cluster has removed it.
pub fn is_lost(fate: &Fate, is_task: bool, task_state: Option<&str>) -> bool {
    match fate {
        Fate::Completed => false,
        // Jobs end and users deploy during an upgrade, too.
        _ if is_task => !matches!(task_state, None | Some("complete" | "shutdown" | "remove")),
        Fate::Exited(code) => *code != 0,
        Fate::Restarted | Fate::Missing => true,
    }
}

/// The installed program of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program<'a> {
    pub processor: &'a str,
    pub version: String,
    pub digest: &'a str,
}

/// Returns whether programs belong to several releases. Two builds can print the same version, but only the digests
/// of one architecture can be compared.
pub fn releases_differ(programs: &[Program<'_>]) -> bool {
    programs.iter().any(|one| {
        programs.iter().any(|other| {
            one.version != other.version
                || one.processor == other.processor && one.digest != other.digest
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(workers: usize) -> Vec<Observed> {
        let ranks = [Rank::Follower, Rank::Leader, Rank::Follower].into_iter();
        let old = |rank| Observed {
            rank,
            has_release: false,
            marker: None,
            is_lost_manager: false,
        };
        ranks
            .chain(std::iter::repeat_n(Rank::Worker, workers))
            .map(old)
            .collect()
    }

    fn mark(nodes: &mut [Observed], indexes: &[usize], marker: Marker) {
        for index in indexes {
            nodes[*index].has_release = true;
            nodes[*index].marker = Some(marker);
        }
    }

    fn all_groups(nodes: &mut [Observed]) -> Vec<Vec<usize>> {
        let step = || {
            let group = next(nodes);
            mark(nodes, &group, Marker::Confirmed);
            (!group.is_empty()).then_some(group)
        };
        std::iter::from_fn(step).collect()
    }

    /// Returns the refusal of a cluster whose nodes `n0`, `n1` and so on have these levels.
    fn refusal(level: u32, node_levels: &[Option<u32>]) -> Option<String> {
        let node = |(index, level): (usize, &Option<u32>)| Node {
            id: format!("n{index}"),
            level: *level,
            ..Node::default()
        };
        let nodes = Vec::from_iter(node_levels.iter().enumerate().map(node));
        Some(check_levels(level, &nodes).err()?.to_string())
    }

    #[test]
    fn the_previous_release_and_later_ones_can_be_upgraded() {
        let nodes = [Some(OLDEST_LEVEL), Some(OLDEST_LEVEL + 1), None];
        assert_eq!(refusal(OLDEST_LEVEL, &nodes), None);
        assert_eq!(refusal(OLDEST_LEVEL + 1, &nodes), None);
    }

    #[test]
    fn a_low_level_is_refused_with_both_cures() {
        let level = OLDEST_LEVEL - 1;
        let previous = release_of(OLDEST_LEVEL.into()).unwrap();
        let message = refusal(level, &[Some(OLDEST_LEVEL)]).unwrap();
        let start = format!(
            "the cluster has level {level} instead of {OLDEST_LEVEL}: first upgrade all nodes to {previous} "
        );
        assert!(message.starts_with(&start), "{message}");
        assert!(message.contains("upgrade them together"), "{message}");
    }

    #[test]
    fn each_old_node_is_named() {
        let nodes = [Some(1), Some(OLDEST_LEVEL), Some(OLDEST_LEVEL - 1)];
        let message = refusal(OLDEST_LEVEL, &nodes).unwrap();
        assert!(message.starts_with("the release on n0, n2 is"), "{message}");

        let both = refusal(1, &nodes).unwrap();
        assert!(
            both.contains("level 1 ") && both.contains("n0, n2"),
            "{both}"
        );
    }

    #[test]
    fn one_worker_goes_first_and_the_leader_last() {
        assert_eq!(all_groups(&mut cluster(2)), [[3], [4], [0], [2], [1]]);

        let sizes = Vec::from_iter(all_groups(&mut cluster(30)).iter().map(Vec::len));
        assert_eq!(sizes, [1, 3, 3, 3, 3, 3, 3, 3, 3, 3, 2, 1, 1, 1]);
    }

    #[test]
    fn a_node_on_trial_is_settled_before_another_is_touched() {
        let mut nodes = cluster(1);
        mark(&mut nodes, &[1], Marker::Armed);
        assert_eq!(next(&nodes), [1]);
    }

    #[test]
    fn the_way_back_begins_with_the_broken_node_and_ends_with_the_workers() {
        let mut nodes = cluster(3);
        mark(&mut nodes, &[0, 1, 3], Marker::Confirmed);
        mark(&mut nodes, &[2], Marker::Armed);
        mark(&mut nodes, &[4], Marker::Returned);
        assert_eq!(way_back(&nodes), [[2], [1], [0], [3]]);
        nodes[0].is_lost_manager = true;
        assert_eq!(way_back(&nodes), [vec![0, 2], vec![1], vec![3]]);
        assert!(way_back(&cluster(3)).is_empty());
    }

    #[test]
    fn builds_of_one_version_differ_by_their_digests() {
        let program = |processor, version: &str, digest| Program {
            processor,
            version: version.to_owned(),
            digest,
        };
        let differs = |other| releases_differ(&[program("x86_64", "0.5", "a"), other]);
        assert!(!differs(program("x86_64", "0.5", "a")));
        assert!(!differs(program("aarch64", "0.5", "b")));
        assert!(differs(program("x86_64", "0.5", "b")));
        assert!(differs(program("aarch64", "0.4", "b")));
    }

    #[test]
    fn only_unplanned_ends_count_against_a_release() {
        assert!(!is_lost(&Fate::Exited(0), true, Some("complete")));
        assert!(!is_lost(&Fate::Exited(143), true, Some("shutdown")));
        assert!(!is_lost(&Fate::Missing, true, None));
        assert!(!is_lost(&Fate::Completed, true, Some("running")));
        assert!(!is_lost(&Fate::Exited(0), false, None));

        assert!(is_lost(&Fate::Exited(137), true, Some("failed")));
        assert!(is_lost(&Fate::Missing, true, Some("running")));
        assert!(is_lost(&Fate::Restarted, false, None));
        assert!(is_lost(&Fate::Missing, false, None));
    }
}
