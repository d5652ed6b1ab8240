//! Checks a machine, installs Shoal there, and starts its daemon.

use std::time::Duration;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use shoal_cli_client::ssh::shell::{Failed, Shell};
use shoal_doctor::{Report, Severity};
use shoal_provision::add::Machine;
use shoal_provision::layout::{GROUP, NEW_PACKAGE, NEW_PROGRAM, SOCKET};
use shoal_provision::probe::Facts;

use crate::board::Row;
use crate::daemon::{Membership, eventually};
use crate::install;
use crate::release::Release;

const START_LIMIT: Duration = Duration::from_secs(90);

/// A machine on its way into the cluster.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) shell: Shell,
    pub(super) row: Row<'a>,
    facts: Facts,
    /// The default value stands for a daemon that is missing or does not answer.
    pub(super) membership: Membership,
}

impl<'a> Candidate<'a> {
    /// Changes nothing.
    pub(super) async fn examine(
        shell: anyhow::Result<Shell>,
        row: Row<'a>,
    ) -> anyhow::Result<Self> {
        row.say("checking");
        let shell = row.settle(shell)?;
        let before = Timestamp::now().as_second();
        let facts = row.settle(install::examine(&shell).await)?;
        let fitness = facts
            .fitness()
            .and_then(|_| facts.check_clock(before, Timestamp::now().as_second()));
        row.settle(fitness.map_err(Into::into))?;

        let membership = match facts.installed {
            Some(_) => Membership::of(&shell.client(None))
                .await
                .unwrap_or_default(),
            None => Membership::default(),
        };
        Ok(Self {
            shell,
            row,
            facts,
            membership,
        })
    }

    pub(super) fn observed(&self) -> Machine {
        Machine {
            login: self.shell.login().to_string(),
            identity: (self.facts.hostname.clone(), self.facts.boot_id.clone()),
            node_id: Some(self.membership.node_id.clone()).filter(|id| !id.is_empty()),
        }
    }

    /// Returns whether another program holds the default port of encrypted networks. A member may hold it itself.
    pub(super) fn lacks_tunnel_port(&self) -> bool {
        self.facts.is_tunnel_port_taken && !self.is_member()
    }

    pub(super) fn is_member(&self) -> bool {
        self.facts.has_membership
            || !matches!(self.membership.local_node_state.as_str(), "" | "inactive")
    }

    /// Returns whether the release has to be installed.
    fn needs(&self, release: &Release) -> anyhow::Result<bool> {
        // Only an upgrade may replace the program of a member.
        if self.is_member() && self.facts.installed.is_some() {
            return Ok(false);
        }
        let program = release.program(self.facts.fitness()?)?;
        let is_installed = self.facts.installed.as_ref() == Some(&program.digest);
        Ok(!(is_installed && self.facts.has_unit && self.membership.is_inactive()))
    }

    /// Changes nothing on the machine.
    pub(super) async fn fetch(&self, release: &Release) -> anyhow::Result<()> {
        if self.row.settle(self.needs(release))? {
            self.row.say("fetching the release");
            self.row.settle(release.fetch(&self.facts).await)?;
        }
        Ok(())
    }

    /// Uploads the program if it has to be installed, and checks the host with it.
    pub(super) async fn stage(&self, release: &Release) -> anyhow::Result<()> {
        if self.row.settle(self.needs(release))? {
            self.row
                .settle(install::stage(&self.shell, &self.facts, release, &self.row).await)?;
            if !self.membership.is_inactive() {
                self.row.settle(self.check_host().await)?;
            }
        }
        Ok(())
    }

    /// Returns the path of the release's program after [`Self::stage`].
    pub(super) fn program(&self, release: &Release) -> anyhow::Result<&str> {
        Ok(match self.needs(release)? {
            true => NEW_PROGRAM,
            false => self.facts.program.as_str(),
        })
    }

    pub(super) async fn prepare(&mut self, release: &Release) -> anyhow::Result<()> {
        self.membership = self.row.settle(self.start(release).await)?;
        Ok(())
    }

    async fn start(&self, release: &Release) -> anyhow::Result<Membership> {
        if self.needs(release)? {
            self.install().await?;
        } else if self.membership.local_node_state.is_empty() {
            let started = self
                .shell
                .text(&["systemctl", "start", "--no-block", "shoal.service"])
                .await;
            started.context("it is a member of a cluster, and its daemon does not start")?;
        }

        let client = self.shell.client(None);
        let has_settled = async || match Membership::of(&client).await? {
            // The join of an interrupted run is still under way.
            membership if membership.local_node_state == "pending" => {
                bail!("it is joining a cluster")
            }
            membership => Ok(membership),
        };
        let membership = match eventually(START_LIMIT, "the daemon is not ready", has_settled).await
        {
            Ok(membership) => membership,
            Err(error) => return Err(install::with_log(&self.shell, error).await),
        };
        match membership.local_node_state.as_str() {
            "locked" => bail!("it is a locked manager: run 'shoal swarm unlock' there"),
            "error" => bail!(
                "its daemon has the files of a cluster, and cannot use them: {}",
                membership.error
            ),
            _ => {}
        }

        self.admit_user().await?;
        self.row.say("installed");
        Ok(membership)
    }

    async fn install(&self) -> anyhow::Result<()> {
        self.row.say("installing");
        let step = [vec!["machine-step", "install"], install::place(&self.facts)].concat();
        install::staged(&self.shell, &step)
            .await
            .context("cannot install Shoal")?;
        self.shell
            .text(&["rm", "-f", NEW_PROGRAM, NEW_PACKAGE])
            .await
            .map(drop)
    }

    /// Fails with the doctor's errors about a host whose daemon does not run.
    async fn check_host(&self) -> anyhow::Result<()> {
        let host = format!("--host=unix://{SOCKET}");
        let command = [
            NEW_PROGRAM,
            &host,
            "doctor",
            "--format=json",
            "--ignore=daemon-down,daemon-silent",
        ];
        let error = match self.shell.run(&command, b"").await {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };

        let output = error.downcast_ref::<Failed>().map(|failed| &failed.output);
        let report = output.and_then(|output| serde_json::from_slice(output).ok());
        let Some(Report { mut findings, .. }) = report else {
            return Err(error.context("cannot check the host"));
        };
        findings.retain(|finding| finding.severity == Severity::Error);
        bail!(
            "Shoal cannot run there\n{}",
            shoal_render::findings::describe(&findings)
        )
    }

    /// Lets the login's user reach the daemon without sudo, as a context has to.
    async fn admit_user(&self) -> anyhow::Result<()> {
        let user = &self.shell.master.user;
        if user == "root" {
            return Ok(());
        }
        // `usermod` refuses the users of a directory service.
        let script = r#"! getent group "$1" >/dev/null || gpasswd --add "$2" "$1""#;
        let added = self
            .shell
            .text(&["sh", "-c", script, "sh", GROUP, user])
            .await;
        added
            .map(drop)
            .with_context(|| format!("cannot add {user} to the group {GROUP}"))
    }
}
