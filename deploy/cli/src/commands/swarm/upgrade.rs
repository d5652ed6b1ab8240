//! The command `swarm upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use shoal_client::context::Context;
use shoal_fleet::release::Release;
use shoal_fleet::upgrade::{self, Goal, Times};

use crate::commands::machine::LoginFlags;
use crate::parse::duration;

/// Replace Shoal on all nodes, one after the other, through ssh
#[derive(Debug, Args)]
#[command(
    after_help = "Containers keep running. If a node fails with the new release, all nodes return to the former one.
Repeat the command to complete an interrupted run.

Example:
  shoal swarm upgrade target/package
  shoal swarm upgrade --login m1=root@192.0.2.1 target/package
  shoal swarm upgrade --finish"
)]
pub(super) struct UpgradeArgs {
    /// Return all nodes to the release from before the unfinished upgrade
    #[arg(long, conflicts_with_all = ["finish", "release"])]
    rollback: bool,
    /// Give up the way back, and let the cluster use the features of the new release
    #[arg(long, conflicts_with = "release")]
    finish: bool,
    /// Time for which each node must work before the next one follows
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = seconds)]
    monitor: Duration,
    /// Time in which a restarted node must be ready
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = seconds)]
    timeout: Duration,
    #[command(flatten)]
    logins: LoginFlags,
    /// Folder that 'deploy/package' has written
    #[arg(required_unless_present_any = ["rollback", "finish"])]
    release: Option<PathBuf>,
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    let nanoseconds = duration::with_days(text).map_err(|error| anyhow!("{error}"))?;
    let time = u64::try_from(nanoseconds).map(Duration::from_nanos).ok();
    time.filter(|time| time.as_secs() >= 1)
        .context("expected at least 1s")
}

impl UpgradeArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let goal = match &self.release {
            Some(release) => Goal::Install(Release::open(release)?),
            None if self.finish => Goal::Finish,
            None => Goal::RollBack,
        };
        let times = Times {
            timeout: self.timeout,
            monitor: self.monitor,
        };
        upgrade::run(context, goal, self.logins.into(), times).await
    }
}
