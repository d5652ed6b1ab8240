//! The volumes and bound paths on the disks of a cluster's nodes. They are not Docker's cluster volumes (CSI).

use serde::{Deserialize, Serialize};
use strum::{EnumIter, IntoEnumIterator, IntoStaticStr};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterVolume {
    /// Stays the same in a move. Namesakes on other nodes have other ids.
    #[serde(rename = "ID")]
    pub id: String,
    /// For a bind, the path on its node.
    pub name: String,
    pub kind: DataKind,
    /// The path of an unnamed volume in its container; empty for other kinds.
    pub path: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Name of the node, which may have been removed.
    pub node: String,
    pub state: VolumeState,
    /// `bad`, `warn`, `busy`, `idle` or `good`; empty for a copy.
    pub urgency: String,
    /// The step of a move, or a problem and its cure; empty if there is neither.
    pub message: String,
    /// Names of the services that use the volume.
    pub services: Vec<String>,
    /// Whether a service needs the volume or has left data in it.
    pub is_needed: bool,
    /// Whether the node has reported that it has the data.
    pub is_confirmed: bool,
    /// `None` if the size was not requested, or the node has not told it in time.
    pub size_bytes: Option<u64>,
    /// `None` unless a move runs.
    #[serde(rename = "Move")]
    pub moving: Option<VolumeMove>,
    /// The reason why the last move has failed, or a necessary one cannot begin; empty if there is none.
    pub move_error: String,
    /// The replicas that should run with the volume, and do not.
    pub awaited_tasks: Vec<AwaitedTask>,
    pub standbys: Vec<VolumeStandby>,
    /// Time of the last backup; empty if the cluster knows of none.
    pub backed_up_at: String,
}

impl ClusterVolume {
    /// Returns the words for the volume in a message, such as `volume rows`.
    pub fn title(&self) -> String {
        match self.kind {
            DataKind::Named => format!("volume {}", self.name),
            DataKind::Unnamed => format!("unnamed volume at {}", self.path),
            DataKind::Bind => format!("bound path {}", self.name),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum DataKind {
    Unnamed,
    Bind,
    /// Also a kind of a newer daemon.
    #[default]
    #[serde(other)]
    Named,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeStandby {
    pub node: String,
    /// Empty until the first copy is whole.
    pub copied_at: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumIter, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum VolumeState {
    #[serde(rename = "in use")]
    #[strum(serialize = "in use")]
    InUse,
    Unused,
    Moving,
    #[serde(rename = "left behind")]
    #[strum(serialize = "left behind")]
    LeftBehind,
    Ambiguous,
    Unavailable,
    /// The entry is no volume, but the outdated or unfinished copy of one.
    Copy,
    /// A state of a newer daemon.
    #[default]
    #[serde(other)]
    Unknown,
}

impl VolumeState {
    pub fn known() -> impl Iterator<Item = Self> {
        Self::iter().filter(|state| *state != Self::Unknown)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeMove {
    /// The target.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub node: String,
    pub done_bytes: u64,
    /// Size of the running pass; 0 between passes, or if the target does not answer.
    pub total_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AwaitedTask {
    /// Name of the service, with the number of the slot.
    pub name: String,
    /// The task's error, or else its state.
    pub message: String,
    /// Whether the last try on the volume's node has failed.
    pub has_failed: bool,
}

/// The effect that the drain of its node has on a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DrainedVolume {
    pub volume: ClusterVolume,
    /// The reason why the volume stays, and the consequence for its tasks; empty if it moves.
    pub obstacle: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_has_one_name_and_a_newer_one_is_readable() {
        for state in VolumeState::known() {
            assert_eq!(serde_json::json!(state), state.into_str());
        }
        let volume: ClusterVolume = crate::from_slice(br#"{"State":"frozen"}"#).unwrap();
        assert_eq!(volume.state, VolumeState::Unknown);
    }
}
