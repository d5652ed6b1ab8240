//! Asks nodes for their volumes. The store lacks options, which may contain passwords, the volumes of plugins, and
//! those that were created a moment ago.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use shoal_engine::Engine;
use shoal_engine::model::Volume;
use shoal_manager::ManagerHandle;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;

use crate::remote::{self, FAN_OUT};

#[derive(Default)]
pub(super) struct Survey {
    pub(super) answers: BTreeMap<NodeId, Vec<Volume>>,
    /// `None` if all nodes that should answer have done so.
    pub(super) failure: Option<Failure>,
}

/// Returns this node's volumes with these names.
pub async fn look_up_volumes(engine: &Engine, names: Vec<String>) -> Result<Vec<Volume>, Failure> {
    let mut volumes = Vec::new();
    for name in names {
        match engine.volumes().inspect(&name).await {
            Err(failure) if failure.kind == ErrorKind::NotFound => {}
            found => volumes.push(found?),
        }
    }
    Ok(volumes)
}

impl Survey {
    /// Asks at most `limit` nodes, and first those that are known to have one of the volumes.
    pub(super) async fn take(
        manager: &ManagerHandle,
        names: &BTreeSet<&str>,
        limit: usize,
    ) -> Self {
        let mut survey = Self::default();
        if names.is_empty() {
            return survey;
        }

        let store = manager.local();
        let responsive = store.nodes().filter(|node| node.status.is_responsive());
        let mut nodes = Vec::from_iter(responsive.map(|node| node.id));
        let holders = BTreeSet::from_iter(
            names
                .iter()
                .flat_map(|name| store.volumes_named(name))
                .map(|one| one.node),
        );
        nodes.sort_by_key(|node| !holders.contains(node));
        nodes.truncate(limit);

        let ask = |node| async move {
            (
                node,
                remote::post(manager, node, "/volumes/lookup", names).await,
            )
        };
        let mut answers = stream::iter(nodes).map(ask).buffer_unordered(FAN_OUT);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(volumes) => drop(survey.answers.insert(node, volumes)),
                Err(failure) => survey.failure = Some(failure),
            }
        }
        survey
    }

    pub(super) fn named(&self, name: &str) -> BTreeMap<NodeId, &Volume> {
        let answers = self.answers.iter();
        answers
            .filter_map(|(node, all)| Some((*node, all.iter().find(|one| one.name == name)?)))
            .collect()
    }
}

/// Lists the first few names.
pub(super) fn some_of(names: &[String]) -> String {
    match names.split_at_checked(3) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
