//! The command `swarm upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use shoal_cli_client::context::Context;
use shoal_fleet::release::{Own, Release};
use shoal_fleet::upgrade::{self, Goal, Times};
use shoal_render::order::natural;

use crate::commands::machine::LoginFlags;
use crate::parse::duration;

/// Replace Shoal on all nodes, one after the other, through ssh
#[derive(Debug, Args)]
#[command(
    after_help = "Containers keep running. If a node fails with the new release, all nodes return to the former one.
Repeat the command to complete an interrupted run.

Example:
  shoal swarm upgrade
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
    /// HTTPS address or folder of the release (default: that of a released client)
    release: Option<PathBuf>,
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    let nanoseconds = duration::with_days(text).map_err(|error| anyhow!("{error}"))?;
    let time = u64::try_from(nanoseconds).map(Duration::from_nanos).ok();
    time.filter(|time| time.as_secs() >= 1)
        .context("expected at least 1s")
}

impl UpgradeArgs {
    pub(super) async fn run(self, context: &Context, own: Own) -> anyhow::Result<()> {
        let goal = match &self.release {
            Some(release) => Goal::Install(Release::open(release).await?),
            None if self.finish => Goal::Finish,
            None if self.rollback => Goal::RollBack,
            None => Goal::Install(own_release(context, own).await?),
        };
        let times = Times {
            timeout: self.timeout,
            monitor: self.monitor,
        };
        upgrade::run(context, goal, self.logins.into(), times).await
    }
}

async fn own_release(context: &Context, own: Own) -> anyhow::Result<Release> {
    ensure!(
        matches!(own, Own::Published { .. }),
        "name the HTTPS address or the folder of a release: only a released client has one of its own"
    );
    // A colleague with an older client must not take the cluster back by mistake.
    let version = context.client.fetch("/version").await?;
    let theirs = version["Platform"]["Name"].as_str().unwrap_or_default();
    ensure!(
        !is_newer(theirs, env!("CARGO_PKG_VERSION")),
        "the cluster runs {theirs}, which is newer than this client: install the newer client first"
    );
    Release::own(own)
}

fn is_newer(platform: &str, version: &str) -> bool {
    natural(platform.trim_start_matches("Shoal ")) > natural(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        assert!(is_newer("Shoal 0.10.0", "0.9.1"));
        assert!(!is_newer("Shoal 0.5.0", "0.5.0") && !is_newer("Shoal 0.4.0", "0.5.0"));
    }
}
