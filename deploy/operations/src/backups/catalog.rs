//! The backups in the targets. Restic's tags say whose they are, so the store needs no list of them.

use futures::future::try_join_all;
use shoal_api_types::Backup;
use shoal_backup::{Item, Order, Saved};
use shoal_manager::ManagerHandle;
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::data::backups::{Data, Subject};
use shoal_manager_core::store::Store;
use shoal_proto::backup::Target;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::Backups;
use super::call::{Nodes, Reporter, repository, target_in};
use crate::rights::Caller;
use crate::rights::confinement::is_confined;
use crate::rights::ownership::{deploys, stack_of};

/// Empty texts select all.
#[derive(Debug, Default)]
pub struct Selection {
    pub target: String,
    /// A service or a volume.
    pub name: String,
}

pub(super) fn tags(
    store: &Store,
    subject: &Subject,
    items: &[Item],
    is_complete: bool,
) -> Vec<String> {
    let cluster = store
        .cluster()
        .map(|cluster| cluster.id)
        .unwrap_or_default();
    let mut tags = vec![
        format!("cluster={cluster}"),
        format!("part={}", subject.part),
    ];
    tags.extend((!is_complete).then(|| "lacks=images".to_owned()));
    if let Some(service) = &subject.service {
        tags.push(format!("service={}", service.spec.name));
        // Restic parts a tag at each comma.
        let stack = stack_of(&service.spec.labels).filter(|stack| !stack.contains(','));
        tags.extend(stack.map(|stack| format!("stack={stack}")));
        if let Data::Output(task) = &subject.data {
            let is_confined = stack.is_some_and(|stack| is_confined(store, stack, task));
            tags.push(format!("confined={is_confined}"));
        }
    }
    tags.extend(
        items
            .iter()
            .map(|item| format!("volume={}={}", item.name, item.mark.id)),
    );
    tags
}

/// Returns the name of the folder with the output of a command.
pub(super) fn output_name(service: &str, part: &str) -> String {
    format!("{service}.{part}.dump")
}

/// Returns `None` for a snapshot that Shoal has not made.
pub(super) fn snapshot(saved: &Saved) -> Option<Snapshot> {
    let mut snapshot = Snapshot {
        id: saved.id.clone(),
        at: Timestamp::parse(&saved.time).ok()?,
        bytes: saved.summary.total_bytes_processed,
        ..Snapshot::default()
    };
    for (key, value) in saved.tags.iter().filter_map(|tag| tag.split_once('=')) {
        match key {
            "cluster" => value.clone_into(&mut snapshot.cluster),
            "service" => value.clone_into(&mut snapshot.service),
            "part" => value.clone_into(&mut snapshot.part),
            "stack" => value.clone_into(&mut snapshot.stack),
            "confined" => snapshot.is_confined = Some(value == "true"),
            "lacks" => snapshot.is_incomplete = true,
            "volume" => {
                let (name, id) = value.split_once('=')?;
                snapshot.volumes.insert(name.to_owned(), id.parse().ok()?);
            }
            _ => {}
        }
    }
    // The id becomes an argument of restic.
    let is_id = !snapshot.id.is_empty() && snapshot.id.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_id && !snapshot.cluster.is_empty()).then_some(snapshot)
}

pub(super) async fn snapshots(
    nodes: &Nodes,
    target: &Target,
    reporter: &Reporter,
) -> Result<Vec<Snapshot>, Failure> {
    let order = Order::List(repository(target));
    let listed = nodes
        .order(nodes.runner(target, None), order, reporter)
        .await
        .result?;
    Ok(listed.snapshots.iter().filter_map(snapshot).collect())
}

/// A stack of the same name in another cluster is not the deployer's.
pub(super) fn is_visible(caller: &Caller, store: &Store, snapshot: &Snapshot) -> bool {
    let is_own = || {
        store
            .cluster()
            .is_some_and(|cluster| cluster.id.to_string() == snapshot.cluster)
    };
    caller
        .limits()
        .is_none_or(|user| deploys(user, &snapshot.stack) && is_own())
}

impl Backups {
    pub(super) fn nodes(&self, manager: &ManagerHandle) -> Nodes {
        Nodes {
            manager: manager.clone(),
            worker: std::sync::Arc::clone(&self.worker),
        }
    }

    /// Returns the backups that the caller may see, the oldest first.
    pub async fn list(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        selection: &Selection,
    ) -> Result<Vec<Backup>, Failure> {
        let store = &manager.local();
        let nodes = &self.nodes(manager);
        let names = match selection.target.as_str() {
            "" => ready_targets(store),
            name => vec![name.to_owned()],
        };
        let list = async |name: String| {
            let all = snapshots(nodes, target_in(store, &name)?, &Reporter::default()).await;
            let all = all.map_err(|failure| Failure {
                message: format!("cannot list {name}; --target selects another target: {failure}"),
                ..failure
            })?;
            Ok::<_, Failure>(Vec::from_iter(
                all.into_iter().map(|one| (name.clone(), one)),
            ))
        };

        let mut all = try_join_all(names.into_iter().map(list)).await?.concat();
        let name = &selection.name;
        all.retain(|(_, one)| {
            name.is_empty() || one.service == *name || one.volumes.contains_key(name)
        });
        all.retain(|(_, one)| is_visible(caller, store, one));
        all.sort_by_key(|(_, one)| one.at);
        Ok(all
            .into_iter()
            .map(|(target, one)| shown(target, one))
            .collect())
    }
}

pub(super) fn ready_targets(store: &Store) -> Vec<String> {
    let ready = store
        .backup_targets()
        .filter(|(_, target)| target.node_key.is_some());
    ready.map(|(name, _)| name.clone()).collect()
}

fn shown(target: String, snapshot: Snapshot) -> Backup {
    let is_state = snapshot.service.is_empty();
    Backup {
        id: snapshot.id,
        target,
        created_at: snapshot.at.to_string(),
        service: snapshot.service,
        slot: if is_state {
            String::new()
        } else {
            snapshot.part
        },
        volumes: snapshot.volumes.into_keys().filter(|_| !is_state).collect(),
        size_bytes: snapshot.bytes,
    }
}
