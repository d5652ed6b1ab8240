//! Keeps a stack from becoming the second writer of a volume that a plain container writes.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use shoal_engine::Engine;
use shoal_engine::container::ListOptions;
use shoal_engine::model::ContainerSummary;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::writers::begun_names;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::spec::ServiceSpec;
use shoal_proto::volume::Storage;

use crate::remote::{self, FAN_OUT};

const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// A running plain container, and a volume that it can write.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainWriter {
    container: String,
    volume: String,
}

/// Returns this node's writers of the volumes with these names.
pub async fn look_up_writers(
    engine: &Engine,
    names: Vec<String>,
) -> Result<Vec<PlainWriter>, Failure> {
    let running = engine.containers().list(ListOptions::default()).await?;
    Ok(writers_among(&running, &names))
}

fn writers_among(containers: &[ContainerSummary], names: &[String]) -> Vec<PlainWriter> {
    let mut writers = Vec::new();
    for container in containers
        .iter()
        .filter(|one| !one.labels.contains_key(TASK_LABEL))
    {
        let name = container.names.first().unwrap_or(&container.id);
        let mounts = container.mounts.iter();
        let written = mounts.filter(|mount| mount.rw && names.contains(&mount.name));
        writers.extend(written.map(|mount| PlainWriter {
            container: name.trim_start_matches('/').to_owned(),
            volume: mount.name.clone(),
        }));
    }
    writers
}

/// Fails if a service of a stack begins to write a volume that a plain container writes. A node that is silent, or of
/// release 0.5, blocks nothing.
pub(super) async fn check(manager: &ManagerHandle, specs: &[&ServiceSpec]) -> Result<(), Failure> {
    let (names, nodes) = begun_volumes(&manager.local(), specs);
    let names = &names;
    let ask = |node| async move {
        let answer = remote::post::<Vec<PlainWriter>>(manager, node, "/volumes/writers", names);
        (node, answer.await)
    };

    let mut answers = stream::iter(nodes).map(ask).buffer_unordered(FAN_OUT);
    while let Some((node, answer)) = answers.next().await {
        if let Some(PlainWriter { container, volume }) = answer.iter().flatten().next() {
            return Err(Failure::conflict(format!(
                "the container {container} on {} writes to the volume {volume}, and a second writer could ruin the \
                 data: stop that container, give the volume another name, or share it with `external: true`",
                manager.local().node_name(node)
            )));
        }
    }
    Ok(())
}

/// Returns the names that the specs begin to write, and the responsive nodes with such a volume on their own disks.
fn begun_volumes(store: &Store, specs: &[&ServiceSpec]) -> (BTreeSet<String>, BTreeSet<NodeId>) {
    let mut names = BTreeSet::<String>::new();
    for spec in specs {
        names.extend(begun_names(store, spec).into_iter().map(str::to_owned));
    }

    let volumes = names.iter().flat_map(|name| store.volumes_named(name));
    let nodes = volumes
        .filter(|volume| volume.storage != Storage::Shared)
        .filter_map(|volume| store.node(volume.node))
        .filter(|node| node.status.is_responsive())
        .map(|node| node.id)
        .collect();
    (names, nodes)
}

#[cfg(test)]
mod tests {
    use shoal_engine::model::MountPoint;

    use super::*;

    fn container(name: &str, volume: &str, rw: bool) -> ContainerSummary {
        ContainerSummary {
            names: vec![format!("/{name}")],
            mounts: vec![MountPoint {
                name: volume.to_owned(),
                rw,
                ..MountPoint::default()
            }],
            ..ContainerSummary::default()
        }
    }

    #[test]
    fn tasks_readers_and_writers_of_other_volumes_do_not_count() {
        let mut task = container("task", "rows", true);
        task.labels.insert(TASK_LABEL.to_owned(), "id".to_owned());
        let all = [
            task,
            container("reader", "rows", false),
            container("other", "logs", true),
            container("db", "rows", true),
        ];

        let expected = PlainWriter {
            container: "db".to_owned(),
            volume: "rows".to_owned(),
        };
        assert_eq!(writers_among(&all, &["rows".to_owned()]), [expected]);
    }
}
