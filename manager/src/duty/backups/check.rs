//! Checks a target, and repairs it on request.

use futures::FutureExt;
use shoal_manager_core::data::backups::soundness;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::check::{Extent, Finding, PARTS};
use shoal_proto::object::backup::order::{Order, Outcome};

use super::{Ended, Nodes, Reporter, repository, snapshot, snapshots, target_in};

/// Stores the damage that an order has found while it read this extent. Returns the result of the order.
pub(super) async fn judged<'a>(
    nodes: &Nodes,
    repository_id: &str,
    extent: Extent,
    ended: &'a Ended,
) -> Result<&'a Outcome, Failure> {
    if let (Err(failure), true) = (&ended.result, ended.has_found_damage) {
        let reason = failure.message.clone();
        nodes
            .note(repository_id, Finding::Damaged { extent, reason })
            .await?;
    }
    ended.outcome()
}

/// Checks a target, and stores the result. The inner error is a finding; the outer one says that the check could not run.
pub async fn check(
    nodes: &Nodes,
    store: &Store,
    name: &str,
    extent: Extent,
    reporter: &Reporter,
) -> Result<Result<(), Failure>, Failure> {
    let target = target_in(store, name)?;
    let runner = nodes.runner(target, None);
    let id = nodes.open(name, target, runner, reporter).await?;
    let part = match extent {
        Extent::Part(number) => Some((number, PARTS)),
        Extent::Structure | Extent::All => None,
    };

    let order = Order::Check {
        repository: repository(target),
        reads_data: extent == Extent::All,
        part,
    };
    let ended = nodes
        .while_target(name, nodes.order(runner, order, reporter).map(Ok))
        .await?;
    match judged(nodes, &id, extent, &ended).await {
        Ok(_) => {
            nodes.note(&id, Finding::Passed(extent)).await?;
            compare(nodes, name, reporter).await
        }
        Err(failure) if ended.has_found_damage => Ok(Err(Failure {
            message: format!("{failure}; see `shoal backup repair {name}`"),
            ..failure
        })),
        Err(failure) => Err(failure),
    }
}

/// Compares the snapshots of a target with the last runs. Restic's check passes although snapshots were deleted.
/// The inner error is a finding.
pub async fn compare(
    nodes: &Nodes,
    name: &str,
    reporter: &Reporter,
) -> Result<Result<(), Failure>, Failure> {
    // A run that ends after this moment is not among the compared ones.
    let store = nodes.manager.read().await?;
    let target = target_in(&store, name)?;
    if !soundness::lacks_backups(&store, name, &snapshots(nodes, target, reporter).await?) {
        return Ok(Ok(()));
    }

    nodes.note(&target.repository_id, Finding::Lacking).await?;
    Ok(Err(Failure::conflict(format!(
        "{name} has lost the last backup of a service, or of the state"
    ))))
}

/// Names the backups that lose data in a repair. Unless `is_dry_run`, it also repairs, and new backups become due.
pub async fn repair(
    nodes: &Nodes,
    store: &Store,
    name: &str,
    is_dry_run: bool,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let target = target_in(store, name)?;
    let runner = nodes.runner(target, None);

    let id = nodes.open(name, target, runner, reporter).await?;
    if !is_dry_run {
        // A repair that breaks off leaves the target in doubt, and no prune may run beside it.
        let begun = Finding::Damaged {
            extent: Extent::All,
            reason: "a repair has not ended".to_owned(),
        };
        nodes.note(&id, begun).await?;
    }
    let order = Order::Repair {
        repository: repository(target),
        is_dry_run,
    };
    let dropped = nodes
        .while_target(name, nodes.order(runner, order, reporter).map(Ok))
        .await?
        .result?;

    let verb = if is_dry_run { "would lose" } else { "has lost" };
    for one in dropped.snapshots.iter().filter_map(snapshot) {
        let of = match one.service.as_str() {
            "" => "the cluster's state".to_owned(),
            service => format!("{service}.{}", one.part),
        };
        let at = one.at.whole_seconds();
        reporter.tell(format!(
            "the backup {:.8} of {of} from {at} {verb} the damaged parts of its files",
            one.id
        ));
    }
    dropped.gaps.iter().for_each(|gap| reporter.tell(gap));
    if dropped.snapshots.is_empty() && dropped.gaps.is_empty() {
        reporter.tell(format!("no backup {verb} data"));
    }
    if is_dry_run {
        return Ok(());
    }

    nodes.note(&id, Finding::Passed(Extent::All)).await?;
    reporter.tell("repaired; new backups begin now");
    Ok(())
}
