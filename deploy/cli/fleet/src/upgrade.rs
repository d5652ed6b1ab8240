//! Replaces Shoal on all nodes of a cluster.
//!
//! ## Design notes
//! - Nothing is drained: containers survive a restart of their daemon, and a failed upgrade leaves no node closed.
//! - The state of an upgrade lies on the machines: the digest of the program, and the marker of the guard
//!   (`deploy/provision/src/guard.sh`). The cluster only has the hold on its level.

mod cluster;
mod containers;
mod lock;
mod machine;
mod trial;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::LocalBoxFuture;
use shoal_api_types::{Service, Task};
use shoal_cli_client::context::Context;
use shoal_proto::level::{FIRST_LEVEL, Feature};
use shoal_provision::layout::{BACKUP, GUARD};
use shoal_provision::upgrade::{self, Marker};
use shoal_provision::waiting;
use shoal_render::output;

use crate::board::{Board, all_of, side_by_side};
use crate::members;
use crate::members::NodeLogins;
use crate::release::Release;
use cluster::Cluster;
use lock::Locks;

/// The step of an upgrade that the user asks for.
#[derive(Debug)]
pub enum Goal {
    Install(Release),
    Finish,
    RollBack,
}

/// The times of a node's trial.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    pub timeout: Duration,
    pub monitor: Duration,
}

impl Times {
    /// Returns the time after which the guard returns by itself. A living client has decided by then.
    fn patience(self) -> Duration {
        2 * (self.timeout + self.monitor)
    }
}

pub fn run(
    context: &Context,
    goal: Goal,
    logins: NodeLogins,
    times: Times,
) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move { reach(context, &goal, &logins, times).await })
}

async fn reach(
    context: &Context,
    goal: &Goal,
    logins: &NodeLogins,
    times: Times,
) -> anyhow::Result<()> {
    // The way back is open to every cluster, and must not depend on further answers of its managers.
    if !matches!(goal, Goal::RollBack) {
        let level = check_levels(context).await?;
        if matches!(goal, Goal::Install(_)) && !Feature::Data.is_in(level) {
            name_waiting_services(context).await?;
        }
    }

    let members = match members::open(&context.client, logins).await {
        Err(error) if matches!(goal, Goal::RollBack) => bail!(
            "{error:#}\nIf the new release has broken the managers, run 'sh {GUARD} return' as root on each of them, \
             and repeat the command."
        ),
        members => members?,
    };
    let board = Board::new();
    let unlock_key = context.unlock_key().await?;
    let mut cluster = Cluster::new(context, members, &board, times, unlock_key)?;

    let mut locks = Locks::take(cluster.managers()).await?;
    let work = async {
        cluster.examine().await?;
        match goal {
            Goal::Install(release) => upgrade(&mut cluster, release).await,
            Goal::Finish => finish(&cluster).await,
            Goal::RollBack => roll_back(&mut cluster).await,
        }
    };
    locks.keep_during(work).await
}

/// Returns the level of the cluster.
async fn check_levels(context: &Context) -> anyhow::Result<u32> {
    let nodes = context.nodes().await?;
    let level = context.client.fetch("/info").await?["Swarm"]["Level"].as_u64();
    let level = level.map_or(Ok(FIRST_LEVEL), u32::try_from)?;
    upgrade::check_levels(level, &nodes)?;
    Ok(level)
}

async fn name_waiting_services(context: &Context) -> anyhow::Result<()> {
    let services: Vec<Service> = context.client.get("/services").list().await?;
    let tasks: Vec<Task> = context.client.get("/tasks").list().await?;
    let swarm = context.swarm().await?;

    let names = waiting::after_upgrade(&services, &tasks, &swarm.info.spec.labels);
    if !names.is_empty() {
        output::note(format!(
            "After --finish, these services will wait for a lost node that has their data: {}; {}.",
            Vec::from_iter(names).join(", "),
            waiting::WAY_BACK
        ));
    }
    Ok(())
}

async fn upgrade(cluster: &mut Cluster<'_>, release: &Release) -> anyhow::Result<()> {
    cluster.require_managers()?;
    let observed = cluster.observed(Some(release))?;
    let mut machines = cluster.machines.iter().zip(&observed);
    if let Some((machine, _)) = machines.find(|(_, one)| one.has_other_release()) {
        bail!(
            "{} has the release of an unfinished upgrade: run 'shoal swarm upgrade' with --finish or --rollback first",
            machine.name()
        );
    }

    let pending = cluster
        .machines
        .iter()
        .zip(&observed)
        .filter(|(_, one)| !one.is_done());
    for (machine, _) in pending.clone() {
        machine.row.say("fetching the release");
        let fetched = machine.row.settle(release.fetch(&machine.facts).await);
        fetched.context("no node was changed")?;
    }
    let staged = side_by_side(pending.map(|(machine, _)| machine.stage(release))).await;
    if !all_of(staged).context("no node was changed")?.is_empty() {
        cluster.store_logins().await?;
        if !cluster.is_under_way() {
            cluster.back_up().await?;
        }
        cluster.hold_level(true).await?;
    }

    while let group = upgrade::next(&cluster.observed(Some(release))?)
        && !group.is_empty()
    {
        cluster.await_managers(&group).await?;
        let trials = group
            .iter()
            .map(|index| trial::run(cluster, &cluster.machines[*index]));
        if let Err(failure) = all_of(side_by_side(trials).await) {
            let outcome = match return_all(cluster).await {
                Ok(()) => "The upgrade has failed, and all nodes have their former release again."
                    .to_owned(),
                Err(error) => format!(
                    "{error:#}\nThe way back has failed, too: run 'shoal swarm upgrade --rollback'."
                ),
            };
            bail!("{failure:#}\n{outcome}");
        }
        cluster.examine_some(&group).await?;
    }

    cluster.name_absent("Repeat the command when they are back.");
    if !cluster.is_under_way() {
        return output::line("The nodes have this release already.");
    }
    output::line(format!(
        "The nodes run the new release. The state from before is in {BACKUP} on each manager.\n\
         Once you trust it, run 'shoal swarm upgrade --finish'. Until then, --rollback returns to the former one."
    ))
}

async fn roll_back(cluster: &mut Cluster<'_>) -> anyhow::Result<()> {
    ensure!(
        cluster.is_under_way(),
        "there is no unfinished upgrade to take back"
    );
    ensure!(
        cluster.holds_level().await?,
        "the hold on the cluster's level has been lifted, so the former release may not open the data. If \
         'shoal info' still shows the former level, run 'shoal swarm update --hold-level' and repeat the command"
    );
    return_all(cluster).await?;
    cluster.name_absent("Repeat the command when they are back.");
    output::line("The nodes run their former release again. The level of the cluster stays held.")?;

    // A machine that was added during the upgrade has no former release.
    let all = Vec::from_iter(0..cluster.machines.len());
    cluster.examine_some(&all).await?;
    if let Some(versions) = unequal_releases(cluster).await? {
        output::note(format!(
            "WARNING: the releases of the nodes differ:\n{versions}"
        ));
    }
    Ok(())
}

/// Returns a line with the version and the digest of each machine's program; `None` if all have one release.
async fn unequal_releases(cluster: &Cluster<'_>) -> anyhow::Result<Option<String>> {
    let programs = cluster.machines.iter().map(|machine| machine.program());
    let programs = all_of(side_by_side(programs).await)?;
    let nodes = cluster.machines.iter().zip(&programs);
    let lines = nodes.map(|(machine, program)| {
        let name = machine.name();
        format!(
            "  {name}: {}, digest {:.12}",
            program.version, program.digest
        )
    });
    Ok(upgrade::releases_differ(&programs).then(|| Vec::from_iter(lines).join("\n")))
}

async fn return_all(cluster: &mut Cluster<'_>) -> anyhow::Result<()> {
    // A machine that is gone must not keep the others on a bad release.
    let mut results = vec![cluster.examine().await];
    for group in upgrade::way_back(&cluster.observed(None)?) {
        if let Err(error) = cluster.await_managers(&group).await {
            results.push(Err(error));
            continue;
        }
        let returns = group
            .iter()
            .map(|index| trial::take_back(cluster, &cluster.machines[*index]));
        results.extend(side_by_side(returns).await);
    }
    all_of(results).map(drop)
}

async fn finish(cluster: &Cluster<'_>) -> anyhow::Result<()> {
    cluster.require_managers()?;
    let versions = unequal_releases(cluster).await?;
    let has_trial = cluster
        .machines
        .iter()
        .any(|machine| machine.facts.marker.is_some_and(Marker::is_on_trial));
    if has_trial || (cluster.is_under_way() && versions.is_some()) {
        bail!(
            "the upgrade is not complete: repeat it, or take it back with --rollback\n{}",
            versions.unwrap_or_default()
        );
    }

    // No guard may be left when the level rises.
    all_of(side_by_side(cluster.machines.iter().map(|machine| machine.forget())).await)?;
    cluster.hold_level(false).await?;
    cluster.name_absent("Upgrade them when they are back.");
    output::line("The upgrade is finished.")
}
