//! Writes and reads the tags of restic's snapshots. They say whose a backup is, so the store needs no list of backups.

use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::data::backups::{Data, Subject};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::Target;
use shoal_proto::object::backup::order::{Item, Order, Saved};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::time::Timestamp;

use super::{Nodes, Reporter};

pub(super) fn tags(
    nodes: &Nodes,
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
        format!("version={}", store.version()),
    ];
    tags.extend((!is_complete).then(|| "lacks=images".to_owned()));
    if let Some(service) = &subject.service {
        tags.push(format!("service={}", service.spec.name));
        // Restic parts a tag at each comma.
        let stack = service.spec.labels.get(NAMESPACE_LABEL);
        let stack = stack.filter(|stack| !stack.contains(','));
        tags.extend(stack.map(|stack| format!("stack={stack}")));
        if let Data::Output(task) = &subject.data {
            let is_confined =
                stack.is_some_and(|stack| nodes.outside.is_confined(store, stack, task));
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
pub fn output_name(service: &str, part: &str) -> String {
    format!("{service}.{part}.dump")
}

/// Returns `None` for a snapshot that Shoal has not made.
pub fn snapshot(saved: &Saved) -> Option<Snapshot> {
    let mut snapshot = Snapshot {
        id: saved.id.clone(),
        at: Timestamp::parse(&saved.time).ok()?,
        bytes: saved.summary.total_bytes_processed,
        is_repaired: saved.tags.iter().any(|tag| tag == "repaired"),
        ..Snapshot::default()
    };
    for (key, value) in saved.tags.iter().filter_map(|tag| tag.split_once('=')) {
        match key {
            "cluster" => value.clone_into(&mut snapshot.cluster),
            "service" => value.clone_into(&mut snapshot.service),
            "part" => value.clone_into(&mut snapshot.part),
            "stack" => value.clone_into(&mut snapshot.stack),
            "confined" => snapshot.is_confined = Some(value == "true"),
            "version" => snapshot.version = value.parse().ok()?,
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

pub async fn snapshots(
    nodes: &Nodes,
    target: &Target,
    reporter: &Reporter,
) -> Result<Vec<Snapshot>, Failure> {
    let runner = nodes.runner(target, None);
    let listed = nodes.read(target, runner, Order::List, reporter).await?;
    Ok(listed.snapshots.iter().filter_map(snapshot).collect())
}
