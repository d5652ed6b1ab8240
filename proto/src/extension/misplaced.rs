//! Warns of labels that have no effect where a user has written them.

use super::row::{Extended, Flag};
use crate::spec::{ClusterSpec, Labels, ServiceSpec};

/// Returns the label of each setting among the `labels` of a container, and a warning with the cure.
pub fn misplaced(labels: &Labels) -> impl Iterator<Item = (&'static str, String)> {
    const FOR_SERVICE: &str = "make it a label of the service (deploy.labels in a stack file)";
    const FOR_CLUSTER: &str = "set it for the cluster with `shoal swarm update`";

    let of_service = ServiceSpec::extensions().map(|row| (row.label, FOR_SERVICE));
    let of_cluster = ClusterSpec::extensions()
        .filter(|row| ServiceSpec::extensions().all(|own| own.label != row.label))
        .map(|row| (row.label, FOR_CLUSTER));
    of_service
        .chain(of_cluster)
        .filter(|(label, _)| labels.contains_key(*label))
        .map(|(label, cure)| {
            (
                label,
                format!("{label} has no effect on a container: {cure}"),
            )
        })
}

/// Returns the warning for a key that a list of labels has more than once.
pub fn repeated(label: &str) -> String {
    let row = ServiceSpec::extensions().find(|row| row.label == label);
    let cure = match row.map(|row| row.flag) {
        Some(Flag::List(_) | Flag::Commas(_)) => {
            "write all values in one entry, with commas between them"
        }
        _ => "keep one entry",
    };
    format!("the label {label} is repeated, and only its last value counts: {cure}")
}
