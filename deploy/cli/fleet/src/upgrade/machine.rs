//! One machine of an upgrade, and the commands on it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use shoal_api_types::Node;
use shoal_cli_client::ssh::shell::Shell;
use shoal_provision::layout::GUARD;
use shoal_provision::probe::Facts;
use shoal_provision::upgrade::{Marker, Program};
use shoal_provision::{is_manager, is_reachable, name_of};

use crate::board::Row;
use crate::daemon::Membership;
use crate::install;
use crate::release::Release;

#[derive(Debug)]
pub(super) struct Machine<'a> {
    pub(super) node: Node,
    pub(super) shell: Shell,
    pub(super) row: Row<'a>,
    pub(super) facts: Facts,
}

impl Machine<'_> {
    pub(super) fn name(&self) -> &str {
        name_of(&self.node)
    }

    /// Brings the release to the machine, and checks all that can be checked without a restart.
    pub(super) async fn stage(&self, release: &Release) -> anyhow::Result<()> {
        let work = async {
            ensure!(
                self.facts.has_unit && self.facts.installed.is_some(),
                "its daemon does not run as the unit shoal.service: upgrade it by hand"
            );
            // A stale login may lead to a machine that is another node by now. A broken or locked daemon tells no id.
            if self.facts.marker.is_none() {
                let membership = Membership::of(&self.shell.client(None)).await?;
                ensure!(
                    membership.node_id == self.node.id,
                    "{} leads to another node",
                    self.shell.login()
                );
            }

            install::stage(&self.shell, &self.facts, release, &self.row).await?;
            let valid = install::staged(&self.shell, &["daemon", "--validate"]).await;
            valid.context("the new release refuses the daemon's configuration")?;
            self.row.say("waiting for its turn");
            Ok(())
        };
        self.row.settle(work.await)
    }

    /// Arms the guard, replaces the program, and returns when the former daemon has ended.
    pub(super) async fn activate(&self, patience: Duration) -> anyhow::Result<()> {
        let patience = format!("--patience={}", patience.as_secs());
        let step = [
            vec!["machine-step", "activate", &patience],
            install::place(&self.facts),
        ]
        .concat();
        install::staged(&self.shell, &step)
            .await
            .context("cannot install the release")?;
        Ok(())
    }

    pub(super) async fn guard(&self, verb: &str) -> anyhow::Result<()> {
        self.shell.text(&["sh", GUARD, verb]).await.map(drop)
    }

    pub(super) async fn program(&self) -> anyhow::Result<Program<'_>> {
        let command = ["timeout", "60", &self.facts.program, "--version"];
        Ok(Program {
            processor: &self.facts.processor,
            version: self.row.settle(self.shell.text(&command).await)?,
            digest: self.facts.installed.as_deref().unwrap_or_default(),
        })
    }

    pub(super) async fn forget(&self) -> anyhow::Result<()> {
        self.row.settle(install::forget_upgrade(&self.shell).await)
    }

    /// Returns whether the node may be broken already, so that its restart costs no majority.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.facts.marker.is_some_and(Marker::is_on_trial) || self.is_lost_manager()
    }

    pub(super) fn is_lost_manager(&self) -> bool {
        is_manager(&self.node) && !is_reachable(&self.node)
    }
}
