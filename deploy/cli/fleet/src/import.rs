//! Takes over the stacks of a Docker swarm on the same machines.
//!
//! ## Design notes
//! - `shoal_provision::import` decides. These modules observe, and carry the plan out.
//! - `prepare.rs` leaves Docker's services running, and needs no record. `cutover.rs` stores each
//!   phase in the journal before it acts.
//! - Volumes and images stay on their machine, where `shoal import-step` copies them.

mod cutover;
pub mod images;
mod prepare;
mod secrets;
mod start;
mod swarms;

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::LocalBoxFuture;
use shoal_cli_client::context::Context;
use shoal_provision::import::{Error, Group, Options, Phase, Plan, Record, Survey, plan};
use shoal_render::exit::fail;
use shoal_render::output;

use self::swarms::Swarms;
use crate::members::NodeLogins;

/// Number of times that a group is prepared while Docker keeps changing it.
const PREPARATIONS: usize = 3;

/// The user's choices for an import.
#[derive(Debug)]
pub struct Import {
    /// Stacks, or services outside stacks. An empty list selects all.
    pub stacks: Vec<String>,
    pub logins: NodeLogins,
    pub docker_socket: String,
    /// Time for which tasks may stop or start.
    pub timeout: Duration,
    pub discard_anonymous_volumes: bool,
    pub dry_run: bool,
    pub secrets: bool,
    pub undo: bool,
    pub with_registry_auth: bool,
    /// Whether the plan needs no confirmation.
    pub yes: bool,
}

impl Import {
    pub fn run(self, context: &Context) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move { self.carry_out(context).await })
    }

    async fn carry_out(&self, context: &Context) -> anyhow::Result<()> {
        let mut swarms = Swarms::open(context, self).await?;
        let survey = swarms.survey().await?;
        if self.undo {
            Box::pin(self.undo(&mut swarms, &survey)).await
        } else {
            swarms.journal.drop_unbegun(&survey.docker);
            Box::pin(self.import(&mut swarms, &survey)).await
        }
    }

    fn options(&self, stacks: &[String]) -> Options {
        Options {
            stacks: stacks.to_vec(),
            reads_secrets: self.secrets,
            discards_anonymous_volumes: self.discard_anonymous_volumes,
        }
    }

    fn selected_records(&self, swarms: &Swarms<'_>) -> Vec<Record> {
        let is_selected = |record: &&Record| {
            self.stacks.is_empty() || self.stacks.iter().any(|one| record.cutover.has_stack(one))
        };
        let records = swarms.journal.records.iter();
        records.filter(is_selected).cloned().collect()
    }

    fn confirm(&self, warning: &str) -> anyhow::Result<()> {
        if self.yes {
            output::note(format!("WARNING: {warning}"));
        } else if !shoal_render::prompt::confirm(warning)? {
            return Err(fail(1, "Nothing was changed."));
        }
        Ok(())
    }

    async fn import(&self, swarms: &mut Swarms<'_>, survey: &Survey) -> anyhow::Result<()> {
        let mut plan = plan(survey, &swarms.journal, &self.options(&self.stacks))?;
        for group in &mut plan.groups {
            prepare::rehearse(&swarms.context.client, group).await?;
        }
        let mut records = self.selected_records(swarms);
        print_plan(&plan, &records)?;

        records.retain(|record| matches!(record.phase, Phase::Stopping | Phase::Starting));
        let groups = plan.groups.into_iter();
        let (ready, blocked): (Vec<_>, Vec<_>) = groups.partition(|one| one.obstacles.is_empty());
        if !self.dry_run && ready.len() + records.len() > 0 {
            self.confirm(
                "Each stack that is not blocked stops in Docker, and then starts in Shoal.",
            )?;
            for record in records {
                cutover::finish(swarms, record).await?;
            }
            prepare::label_nodes(swarms.context, &plan.labels).await?;
            for group in ready {
                self.import_group(swarms, group).await?;
            }
        }

        let titles = Vec::from_iter(blocked.iter().map(|group| group.cutover.title()));
        if !titles.is_empty() {
            bail!("cannot import {}: see BLOCKED above", titles.join(", "));
        }
        Ok(())
    }

    async fn import_group(&self, swarms: &mut Swarms<'_>, mut group: Group) -> anyhow::Result<()> {
        let title = group.cutover.title();
        for _ in 0..PREPARATIONS {
            let copied_images = prepare::run(swarms, &group).await?;

            // The first copy of a volume can take hours, in which tasks may move.
            let mut fresh = self.plan_again(swarms, &group).await?;
            if fresh.is_prepared_by(&group) {
                images::rename(&mut fresh.cutover, &copied_images)?;
                let record = Record {
                    id: swarms.context.now().to_string(),
                    phase: Phase::Stopping,
                    cutover: fresh.cutover,
                };
                swarms.store(&record).await?;
                return cutover::finish(swarms, record).await;
            }
            group = fresh;
        }
        bail!("{title} keeps changing in Docker, where it still runs: try again later")
    }

    async fn plan_again(&self, swarms: &Swarms<'_>, group: &Group) -> anyhow::Result<Group> {
        let stacks = &group.cutover.stacks;
        let survey = swarms.survey().await?;
        let mut groups = match plan(&survey, &swarms.journal, &self.options(stacks)) {
            Err(Error::UnknownStack(_)) => Vec::new(),
            other => other?.groups,
        };
        let title = group.cutover.title();
        let Some(mut fresh) = groups.pop().filter(|one| one.cutover.stacks == *stacks) else {
            bail!("{title} has changed in Docker: run the command again for a new plan");
        };

        prepare::rehearse(&swarms.context.client, &mut fresh).await?;
        if !fresh.obstacles.is_empty() {
            output::line(fresh.to_string())?;
            bail!("cannot import {title}, which still runs in Docker: see BLOCKED above");
        }
        Ok(fresh)
    }

    async fn undo(&self, swarms: &mut Swarms<'_>, survey: &Survey) -> anyhow::Result<()> {
        if let Some(name) = self
            .stacks
            .iter()
            .find(|one| !swarms.journal.has_stack(one))
        {
            bail!("cannot undo the import of {name}: no such stack was imported");
        }
        let records = self.selected_records(swarms);
        if records.is_empty() {
            return output::line("There is no import to undo.");
        }

        for Record { cutover, .. } in &records {
            let missing = cutover.missing_in_docker(survey)?;
            if !missing.is_empty() {
                let title = cutover.title();
                let missing = missing.join(", ");
                bail!("cannot undo the import of {title}: Docker no longer has {missing}");
            }
            output::line(format!("{}:", cutover.title()))?;
            for service in cutover.services_in(&survey.shoal) {
                output::line(format!("  remove from Shoal  {}", service.spec.name))?;
            }
            for service in cutover.services.iter().filter(|one| !one.stays_in_docker) {
                output::line(format!("  start in Docker    {}", service.name))?;
                if !service.ended.is_empty() {
                    output::note(format!(
                        "WARNING: Docker also runs the tasks of {} again that had ended",
                        service.name
                    ));
                }
            }
        }
        if self.dry_run {
            return Ok(());
        }

        self.confirm(
            "Docker's volumes lack all that was written since the import. Shoal keeps its volumes, but \
             `shoal volume prune --all` then deletes them.",
        )?;
        for Record { cutover, .. } in &records {
            let given = images::give_back(swarms, cutover).await;
            given.with_context(|| format!("cannot undo the import of {}", cutover.title()))?;
        }
        for record in records {
            cutover::undo(swarms, record).await?;
        }
        Ok(())
    }
}

fn print_plan(plan: &Plan, records: &[Record]) -> anyhow::Result<()> {
    for record in records {
        let state = match record.phase {
            Phase::Done => "imported",
            Phase::Stopping | Phase::Starting => "the interrupted import will be completed",
            Phase::Undoing => "the undo was interrupted: complete it with --undo",
        };
        output::line(format!("{}: {state}", record.cutover.title()))?;
    }
    if plan.groups.is_empty() && records.is_empty() {
        output::line("Docker's swarm has no services.")?;
    }
    if plan.groups.is_empty() {
        return Ok(());
    }

    if !plan.labels.is_empty() || !plan.notes.is_empty() {
        output::line("Nodes:")?;
    }
    for (node, labels) in &plan.labels {
        for (key, value) in labels {
            output::line(format!("  label    {key}={value} on {}", node.hostname))?;
        }
    }
    for note in &plan.notes {
        output::line(format!("  note     {note}"))?;
    }
    let mut groups = plan.groups.iter();
    groups.try_for_each(|group| output::line(group.to_string()))
}
